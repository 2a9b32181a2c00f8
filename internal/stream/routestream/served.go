package routestream

import (
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// Limits of a gateway's answer to a request for its routes.
const (
	servedTimeout  = 20 * time.Second
	maxServedBytes = 64 << 20
)

// servedRoutes asks a gateway that is not admitted yet for the routes that it serves.
func (gs *gatewayStream) servedRoutes(hello *pb.RouteHello) (routes []routing.Route, _ error) {
	if !hello.GetReportsRoutes() {
		return nil, nil
	}
	request := &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_ServedWanted{ServedWanted: &pb.ServedRoutesWanted{}}}
	if err := gs.stream.Send(request); err != nil {
		return nil, err
	}
	timeout := time.After(servedTimeout)
	for size := 0; size <= maxServedBytes; {
		select {
		case <-timeout:
			return nil, errors.New("the gateway did not report its routes in time")
		case m, open := <-gs.incoming:
			if !open {
				return nil, gs.readErr
			}
			if m.GetHeartbeat().GetHttps() != nil { // other messages are repeated, but this one is not
				gs.early = m.GetHeartbeat()
			}
			size += proto.Size(m)
			routes = append(routes, wire.MapSlice(m.GetServed().GetRoutes(), wire.Route)...)
			if m.GetServed().GetLast() {
				return routes, nil
			}
		}
	}
	return nil, errors.New("the gateway's routes are too large to report")
}
