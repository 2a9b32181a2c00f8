package resolver

import (
	"context"
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeServer is an in-memory control plane for use with synctest.
type fakeServer struct {
	mu      sync.Mutex
	dialErr error // if set, new streams fail with it
	epoch   view.Epoch
	region  string
	views   map[string]*view.Service
	open    map[*fakeStream]struct{}
	dials   int
	// applied is the latest acknowledgement.
	applied []*pb.AppliedView
	// rejection, if set, is the response to every subscription.
	rejection *pb.ServiceRejection
	// maxBackoff limits the client's reconnect delay. Zero means the default.
	maxBackoff time.Duration

	panicOnDial atomic.Bool
}

func newFakeServer() *fakeServer {
	return &fakeServer{epoch: view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}, views: map[string]*view.Service{}, open: map[*fakeStream]struct{}{}}
}

// config returns a client configuration that connects to p.
func (p *fakeServer) config() viewclient.Config {
	return viewclient.Config{Name: "g", MaxBackoff: p.maxBackoff, Connect: func(string, func()) (viewclient.Conn, error) {
		if p.panicOnDial.Load() {
			panic("the dialer is broken")
		}
		return fakeConn{p}, nil
	}, Authenticated: func(*peer.Peer) bool { return true }}
}

// stop closes all streams and fails new ones until restart is called.
func (p *fakeServer) stop(reason error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialErr = reason
	for s := range p.open {
		s.cancel()
	}
}

func (p *fakeServer) restart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialErr = nil
}

// publish sends v, without validation, to current and future subscribers.
func (p *fakeServer) publish(v *view.Service) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.views[v.Name] = v
	for s := range p.open {
		s.send(v)
	}
}

// reject sets the response to future subscriptions. Nil accepts them.
func (p *fakeServer) reject(rejection *pb.ServiceRejection) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rejection = rejection
}

func (p *fakeServer) dialCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dials
}

type fakeConn struct{ p *fakeServer }

func (l fakeConn) Close() error { return nil }
func (l fakeConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return status.Error(codes.Unimplemented, "unary calls are not supported")
}

func (l fakeConn) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	if method != pb.SubscriptionService_Subscribe_FullMethodName {
		return nil, status.Error(codes.Unimplemented, "reports are not supported")
	}
	p := l.p
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dials++
	if p.dialErr != nil {
		return nil, p.dialErr
	}
	s := &fakeStream{p: p, out: make(chan *pb.SubscribeResponse, 1000)}
	s.ctx, s.cancel = context.WithCancel(peer.NewContext(ctx, &peer.Peer{}))
	p.open[s] = struct{}{}
	context.AfterFunc(s.ctx, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.open, s)
	})
	return s, nil
}

// fakeStream is a Subscribe stream to a fakeServer.
type fakeStream struct {
	p      *fakeServer
	ctx    context.Context
	cancel context.CancelFunc
	out    chan *pb.SubscribeResponse
}

func (s *fakeStream) Context() context.Context     { return s.ctx }
func (s *fakeStream) Header() (metadata.MD, error) { return nil, s.ctx.Err() }
func (s *fakeStream) Trailer() metadata.MD         { return nil }
func (s *fakeStream) CloseSend() error             { s.cancel(); return nil }

func (s *fakeStream) send(v *view.Service) {
	s.out <- &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Change{Change: wire.ChangeProto(viewdiff.NewChange(nil, v), v.Epoch)}}
}

func (s *fakeStream) SendMsg(m any) error {
	if s.ctx.Err() != nil {
		return io.EOF
	}
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	request, _ := m.(*pb.SubscribeRequest)
	if request.GetHello() != nil {
		s.out <- &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: &pb.SubscribeWelcome{Epoch: wire.EpochProto(s.p.epoch), Region: s.p.region}}}
	}
	if a := request.GetApplied(); a != nil {
		s.p.applied = a.GetViews()
	}
	for _, sub := range request.GetEdit().GetAdd() {
		if rejection := s.p.rejection; rejection != nil {
			rejection = &pb.ServiceRejection{Service: sub.GetService(), Reason: rejection.GetReason(), Retry: rejection.GetRetry()}
			s.out <- &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Rejected{Rejected: &pb.SubscriptionsRejected{Services: []*pb.ServiceRejection{rejection}}}}
			continue
		}
		v := s.p.views[sub.GetService()]
		pending := wire.Version(sub.GetCached().GetVersion())
		if v != nil && (pending.Incarnation != v.Version.Incarnation || pending.Epoch != v.Version.Epoch || pending.Counter != v.Version.Counter) {
			s.send(v)
		}
	}
	return nil
}

// RecvMsg returns the next queued message, or a heartbeat after one second.
func (s *fakeStream) RecvMsg(into any) error {
	heartbeat := time.NewTimer(time.Second)
	defer heartbeat.Stop()
	response, _ := into.(*pb.SubscribeResponse)
	select {
	case m := <-s.out:
		response.Message = m.GetMessage()
	case <-heartbeat.C:
		response.Message = &pb.SubscribeResponse_Heartbeat{Heartbeat: &pb.Heartbeat{}}
	case <-s.ctx.Done():
		return status.Error(codes.Unavailable, "the server stopped")
	}
	return nil
}

func heapInUse() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
