package routeclient

import (
	"context"
	"encoding/binary"
	"io"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// scripted is a stream that replays fuzz input as protobuf messages with two-byte length prefixes.
type scripted struct {
	grpc.ClientStream
	ctx context.Context
	in  []byte
}

func (s *scripted) Context() context.Context          { return s.ctx }
func (s *scripted) Header() (metadata.MD, error)      { return nil, nil }
func (s *scripted) Send(*pb.WatchRoutesRequest) error { return nil }
func (s *scripted) Recv() (*pb.WatchRoutesResponse, error) {
	if len(s.in) < 2 {
		return nil, io.EOF
	}
	n := min(int(binary.BigEndian.Uint16(s.in)), len(s.in)-2)
	m := &pb.WatchRoutesResponse{}
	err := proto.Unmarshal(s.in[2:2+n], m)
	s.in = s.in[2+n:]
	return m, err
}

func script(f *testing.F, messages ...*pb.WatchRoutesResponse) []byte {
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

// FuzzServerMessages checks that no server message crashes the client, empties its table or lowers
// its version.
func FuzzServerMessages(f *testing.F) {
	e := view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}
	next := func(counter uint64, routes ...routing.Route) *routing.Table {
		return routing.NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: counter}, e, routes)
	}
	welcome := &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Welcome{Welcome: &pb.RouteWelcome{Epoch: wire.EpochProto(e)}}}
	routes := func(d routing.Delta) *pb.WatchRoutesResponse {
		return &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Routes{Routes: wire.DeltaProto(d)}}
	}
	cache := newTestCache(f, 7)
	f.Add(script(f, welcome, routes(next(8).FullDelta())), true)
	f.Add(script(f, welcome, routes(next(9, routing.Route{Service: "a", Sequence: 9, Hosts: []string{"A"}}).DeltaFrom(cache.Received()))), true)
	f.Add(script(f, welcome, welcome), false)
	f.Add(script(f, routes(next(8).FullDelta())), false)
	f.Add(script(f, &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Rejection{Rejection: &pb.StreamRejection{Leader: "x"}}}), false)
	f.Add(script(f, &pb.WatchRoutesResponse{}, welcome, &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Routes{}}), true)
	f.Fuzz(func(t *testing.T, in []byte, authenticated bool) {
		c, err := Open(Config{
			Name: "g", Path: filepath.Join(t.TempDir(), "routes"), Servers: []string{"127.0.0.1:1"},
			Authenticated: func(*peer.Peer) bool { return authenticated },
		})
		if err != nil {
			t.Fatal(err)
		}
		c.latest, c.persistErr = cache, io.ErrShortWrite // after a write error the session does not wait for the disk
		c.table.Store(cache.Serving())
		ctx := peer.NewContext(t.Context(), &peer.Peer{})
		s := &session{client: c, stream: &scripted{ctx: ctx, in: in}, idleTimer: time.NewTimer(time.Hour), accepted: make(chan struct{})}
		if err := s.receiveLoop(ctx); err == nil {
			t.Fatal("receive returned no error")
		}
		received := c.latest.Received()
		if received.Version.Compare(cache.Received().Version) == view.Older {
			t.Fatalf("the version decreased to %s", received.Version)
		}
		if _, ok := c.Table().Route("a"); !ok {
			t.Fatalf("service a is missing: %+v", c.Table().Routes())
		}
		c.hello()
		c.ackMessage()
		c.State()
	})
}
