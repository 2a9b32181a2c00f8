package routestream

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// helloTimeout limits the wait for a stream's first message.
const helloTimeout = 5 * time.Second

// gatewayStream is one gateway's stream, shared by the handler, a reader and a sender goroutine. Once
// the sender starts, only it may send.
type gatewayStream struct {
	s      *Server
	stream pb.RouteService_WatchRoutesServer
	name   string
	ctx    context.Context // canceled when the stream closes or is replaced
	cancel context.CancelFunc
	in     chan *pb.WatchRoutesRequest // closed by the reader

	once      sync.Once
	rejection *pb.StreamRejection // set by abort before cancel
	readErr   error               // written before in is closed
}

// WatchRoutes serves one gateway until either side ends it.
func (s *Server) WatchRoutes(stream pb.RouteService_WatchRoutesServer) error {
	name, err := s.cfg.PeerName(stream.Context())
	if err != nil {
		return status.Errorf(codes.Unauthenticated, "cannot authenticate the gateway: %v", err)
	}
	if err := stream.SendHeader(nil); err != nil { // shows the client that the server is reachable
		return err
	}
	f := &gatewayStream{s: s, stream: stream, name: name, in: make(chan *pb.WatchRoutesRequest)}
	f.ctx, f.cancel = context.WithCancel(stream.Context())
	defer f.cancel()
	go f.read()
	hello, err := f.hello()
	if err != nil {
		return err
	}
	s.replace(f)
	defer s.disconnect(f)
	g := stateFromHello(hello)
	epoch, err := s.cfg.Admit(f.ctx, g)
	if err != nil {
		return f.reject(err)
	}
	if !s.addMember(f, g, epoch) {
		return f.finalStatus(nil)
	}
	return f.serve(epoch, hello.GetServing())
}

// read receives messages until the stream closes. It updates the last-seen time even while the
// handler is busy.
func (f *gatewayStream) read() {
	defer close(f.in)
	for {
		m, err := f.stream.Recv()
		if err != nil {
			f.readErr = err
			return
		}
		f.s.markSeen(f)
		select {
		case f.in <- m:
		case <-f.ctx.Done():
			f.readErr = f.ctx.Err()
			return
		}
	}
}

func (f *gatewayStream) hello() (*pb.RouteHello, error) {
	timer := time.NewTimer(helloTimeout)
	defer timer.Stop()
	select {
	case m, ok := <-f.in:
		if !ok {
			return nil, f.finalStatus(f.readErr)
		}
		hello := m.GetHello()
		if hello == nil {
			return nil, status.Error(codes.InvalidArgument, "the first message must be hello")
		}
		if hello.GetName() != f.name {
			return nil, status.Errorf(codes.PermissionDenied, "the certificate is for gateway %q, but the hello message names %q", f.name, hello.GetName())
		}
		return hello, nil
	case <-timer.C:
		return nil, status.Errorf(codes.DeadlineExceeded, "no hello message received within %s", helloTimeout)
	}
}

func stateFromHello(h *pb.RouteHello) routing.GatewayState {
	return routing.GatewayState{
		Name: h.GetName(), Session: h.GetSession(), HostAddress: h.GetCreditAddress(), PublicAddress: h.GetPublicAddress(),
		Library:   h.GetLibrary(),
		Connected: true,
		Serving:   wire.Version(h.GetServing().GetVersion()), ServingDigest: h.GetServing().GetDigest(),
		Persisted: wire.Version(h.GetPersisted().GetVersion()), Epoch: wire.Epoch(h.GetEpoch()),
	}
}

func (f *gatewayStream) reject(err error) error {
	if f.ctx.Err() != nil {
		return f.finalStatus(nil)
	}
	r := &pb.StreamRejection{Reason: err.Error()}
	var other interface{ Leader() string }
	if errors.As(err, &other) {
		r.Leader = other.Leader()
	}
	return f.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Rejection{Rejection: r}})
}

// stuckTimeout limits the wait for the sender to exit. Returning from the handler unblocks a stalled
// one.
const stuckTimeout = 200 * time.Millisecond

// serve runs until the gateway deregisters or the stream fails or is aborted.
func (f *gatewayStream) serve(epoch view.Epoch, cached *pb.SnapshotRef) error {
	sent := make(chan error, 1)
	go func() { sent <- f.send(epoch, cached) }()
	err, failed := f.listen(epoch, sent)
	f.cancel()
	if !failed {
		timer := time.NewTimer(stuckTimeout)
		defer timer.Stop()
		select {
		case <-sent:
		case <-timer.C:
		}
	}
	return err
}

// listen handles the gateway's messages. failed reports whether the sender has already exited.
func (f *gatewayStream) listen(epoch view.Epoch, sent <-chan error) (err error, failed bool) {
	for {
		select {
		case m, ok := <-f.in:
			if !ok {
				return f.finalStatus(f.readErr), false
			}
			if leaves, err := f.handle(m, epoch); leaves || err != nil {
				return err, false
			}
		case err := <-sent:
			if f.ctx.Err() != nil {
				err = f.finalStatus(nil)
			}
			return err, true
		case <-f.ctx.Done():
			return f.finalStatus(nil), false
		}
	}
}

func (f *gatewayStream) handle(m *pb.WatchRoutesRequest, epoch view.Epoch) (leaves bool, err error) {
	switch m := m.GetMessage().(type) {
	case *pb.WatchRoutesRequest_Ack:
		f.s.acknowledge(f, m.Ack, epoch)
	case *pb.WatchRoutesRequest_Heartbeat:
		f.s.handleHeartbeat(f, m.Heartbeat)
	case *pb.WatchRoutesRequest_Goodbye:
		if f.s.cfg.Deregister != nil {
			if err := f.s.cfg.Deregister(f.ctx, f.name); err != nil {
				return false, status.Errorf(codes.Unavailable, "cannot remove the gateway from the cluster: %v", err)
			}
		}
		f.s.removeMember(f)
		return true, nil
	case *pb.WatchRoutesRequest_Hello:
		return false, status.Error(codes.InvalidArgument, "duplicate hello message")
	}
	return false, nil
}

// abort cancels the stream without waiting. The sender delivers r unless it is stalled.
func (f *gatewayStream) abort(r *pb.StreamRejection) {
	f.once.Do(func() {
		f.rejection = r
		f.cancel()
	})
}

// finalStatus returns the gRPC status with which the stream closes.
func (f *gatewayStream) finalStatus(readErr error) error {
	f.once.Do(func() {}) // prevents later writes to rejection
	switch {
	case f.rejection != nil:
		return status.Error(codes.Aborted, f.rejection.GetReason())
	case status.Code(readErr) == codes.InvalidArgument:
		return readErr
	case errors.Is(readErr, io.EOF):
		return nil
	default:
		return status.Error(codes.Canceled, "stream closed")
	}
}
