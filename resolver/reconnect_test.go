//go:build slow

package resolver

import (
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// closingServer closes each stream right after the welcome message. The first stream also gets a
// view.
type closingServer struct {
	pb.UnimplementedSubscriptionServiceServer
	view        *view.Service
	streams     atomic.Int64
	checkpoints [2]int64           // stream counts at which the server pauses
	done        [2]chan struct{}   // closed at each checkpoint
	hold        [2]<-chan struct{} // closed by the test to resume
}

func (p *closingServer) Subscribe(s pb.SubscriptionService_SubscribeServer) error {
	if _, err := s.Recv(); err != nil {
		return err
	}
	if err := s.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: &pb.SubscribeWelcome{Epoch: wire.EpochProto(p.view.Epoch)}}}); err != nil {
		return err
	}
	if p.streams.Load() == 0 {
		if err := s.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Change{Change: wire.ChangeProto(viewdiff.NewChange(nil, p.view), p.view.Epoch)}}); err != nil {
			return err
		}
	}
	n := p.streams.Add(1)
	for i, mark := range p.checkpoints {
		if n == mark {
			close(p.done[i])
			select {
			case <-p.hold[i]:
			case <-s.Context().Done():
			}
		}
	}
	return status.Error(codes.Unavailable, "closing the stream")
}

func TestReconnect_DoesNotLeakOverTCP(t *testing.T) {
	const warm, n = 500, reconnections
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	first, second := make(chan struct{}), make(chan struct{})
	e := view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}
	p := &closingServer{
		view: payments(e, 1, manyEndpoints(100)...), checkpoints: [2]int64{warm, warm + n},
		done: [2]chan struct{}{make(chan struct{}), make(chan struct{})}, hold: [2]<-chan struct{}{first, second},
	}
	server := grpc.NewServer()
	pb.RegisterSubscriptionServiceServer(server, p)
	serving := make(chan error, 1)
	go func() { serving <- server.Serve(listener) }()
	defer func() {
		server.Stop()
		if err := <-serving; err != nil {
			t.Error(err)
		}
	}()
	cfg := Config{StateDir: t.TempDir(), Services: []string{"payments"}, Servers: []string{listener.Addr().String()}, Name: "g", IdentityDir: "none"}
	cfg.setDefaults()
	r, err := open(t.Context(), cfg, viewclient.Config{
		Name: "g", Dial: []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())},
		Authenticated: func(*peer.Peer) bool { return true }, Jitter: func() float64 { return 0 }, // reconnect immediately
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer mustClose(t, r)
	await := func(done chan struct{}) (inUse uint64, goroutines int) {
		t.Helper()
		select {
		case <-done:
		case <-time.After(5 * time.Minute):
			t.Fatalf("the client stopped reconnecting after %d streams: %+v", p.streams.Load(), r.Status())
		}
		return heapInUse(), runtime.NumGoroutine()
	}
	before, ran := await(p.done[0])
	close(first)
	after, runs := await(p.done[1])
	if after > before+before/4+1<<20 || runs > ran+10 {
		t.Errorf("%d KiB and %d goroutines before, %d KiB and %d after", before>>10, ran, after>>10, runs)
	}
	t.Logf("%d KiB and %d goroutines before, %d KiB and %d after", before>>10, ran, after>>10, runs)
	if pick, err := r.Pick("payments"); err != nil {
		t.Error(err)
	} else {
		pick.Done(Good)
	}
	close(second)
}
