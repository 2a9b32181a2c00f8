package routestream_test

import (
	"context"
	"encoding/binary"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
)

// scripted is a stream that replays fuzz input as protobuf messages with two-byte length prefixes.
type scripted struct {
	grpc.ServerStream
	ctx context.Context
	in  []byte
}

func (s *scripted) Context() context.Context           { return s.ctx }
func (s *scripted) SendHeader(metadata.MD) error       { return nil }
func (s *scripted) Send(*pb.WatchRoutesResponse) error { return nil }
func (s *scripted) SendMsg(any) error                  { return nil }
func (s *scripted) Recv() (*pb.WatchRoutesRequest, error) {
	if len(s.in) < 2 {
		return nil, io.EOF
	}
	n := min(int(binary.BigEndian.Uint16(s.in)), len(s.in)-2)
	m := &pb.WatchRoutesRequest{}
	err := proto.Unmarshal(s.in[2:2+n], m)
	s.in = s.in[2+n:]
	return m, err
}

func script(f *testing.F, messages ...*pb.WatchRoutesRequest) []byte {
	var out []byte
	for _, m := range messages {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(b))), b...)
	}
	return out
}

// FuzzGatewayMessages checks that no gateway message crashes the server or registers another name.
func FuzzGatewayMessages(f *testing.F) {
	hello := &pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Hello{Hello: &pb.RouteHello{Name: "g", Session: "s"}}}
	cached := &pb.SnapshotRef{Version: &pb.Version{Incarnation: "i", Epoch: 1, Counter: 2}, Digest: "x"}
	f.Add(script(f, hello))
	f.Add(script(f, hello, &pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Ack{Ack: &pb.RouteAck{
		Serving: cached, Persisted: cached, Rejected: []*pb.ServiceRejection{{Service: "a", Reason: "b"}}, PersistError: "full",
	}}}))
	f.Add(script(f, hello, &pb.WatchRoutesRequest{Message: &pb.WatchRoutesRequest_Goodbye{}}))
	f.Add(script(f, hello, &pb.WatchRoutesRequest{}, hello))
	f.Fuzz(func(t *testing.T, in []byte) {
		s := routestream.New(routestream.Config{Admit: admitAll, PeerName: nameInMetadata})
		ctx, cancel := context.WithCancel(metadata.NewIncomingContext(t.Context(), metadata.Pairs("name", "g")))
		defer cancel()
		if err := s.WatchRoutes(&scripted{ctx: ctx, in: in}); err == nil && len(in) < 2 {
			// Closing the stream before hello is not an error.
			return
		}
		for _, g := range s.States() {
			if g.Name != "g" || g.Connected {
				t.Fatalf("unexpected state after the stream closed: %+v", g)
			}
		}
	})
}
