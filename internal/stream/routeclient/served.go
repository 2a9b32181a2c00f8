package routeclient

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// servedBatchBytes is the size at which a message of served routes is complete.
const servedBatchBytes = 256 << 10

// sendServedRoutes answers the server's request for the routes that the gateway serves.
func (s *session) sendServedRoutes() error {
	s.client.mu.Lock()
	routes := s.client.applied.Serving().Routes()
	s.client.mu.Unlock()
	batch, size := &pb.ServedRoutes{}, 0
	send := func() error {
		return s.stream.Send(&pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Served{Served: batch}})
	}
	for _, r := range routes {
		m := wire.RouteProto(r)
		m.Splits, m.Limits, m.Revoked = nil, nil, nil
		batch.Routes = append(batch.Routes, m)
		size += proto.Size(m)
		if size < servedBatchBytes {
			continue
		}
		if err := send(); err != nil {
			return err
		}
		batch, size = &pb.ServedRoutes{}, 0
	}
	batch.Last = true
	return send()
}
