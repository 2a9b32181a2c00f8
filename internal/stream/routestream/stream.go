package routestream

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// helloTimeout limits the wait for a stream's first message.
const helloTimeout = 5 * time.Second

// gatewayStream is one gateway's stream, shared by the handler, a reader and a sender goroutine. Once
// the sender starts, only it may send.
type gatewayStream struct {
	s        *Server
	stream   pb.RouteService_WatchRoutesServer
	name     string
	ctx      context.Context // canceled when the stream closes or is replaced
	cancel   context.CancelFunc
	incoming chan *pb.WatchRoutesRequest // closed by the reader
	early    *pb.Heartbeat               // read before the admission

	// Guarded by Server.mu. They are reported only while Server.gateways has this stream.
	state    routing.GatewayState
	lastSeen time.Time

	abortOnce sync.Once
	rejection *pb.StreamRejection // set by abort before cancel
	readErr   error               // written before incoming is closed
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
	f := &gatewayStream{s: s, stream: stream, name: name, incoming: make(chan *pb.WatchRoutesRequest)}
	f.ctx, f.cancel = context.WithCancel(stream.Context())
	defer f.cancel()
	go f.read()
	hello, err := f.awaitHello()
	if err != nil {
		return err
	}
	s.replaceStream(f)
	defer s.markDisconnected(f)
	g := stateFromHello(hello)
	g.PeerIP = peerIP(stream.Context())
	if s.cfg.Inspect != nil {
		if err := s.cfg.Inspect(f.ctx, g, func() ([]routing.Route, error) { return f.servedRoutes(hello) }); err != nil {
			return f.denyAdmission(err)
		}
	}
	epoch, err := s.cfg.Admit(f.ctx, g)
	if err != nil {
		return f.denyAdmission(err)
	}
	if !s.addGateway(f, g, epoch) {
		return f.finalStatus(nil)
	}
	if f.early != nil {
		s.handleHeartbeat(f, f.early)
	}
	return f.serve(epoch, hello.GetServing())
}

// read receives messages until the stream closes. It updates the last-seen time even while the
// handler is busy.
func (gs *gatewayStream) read() {
	defer close(gs.incoming)
	for {
		m, err := gs.stream.Recv()
		if err != nil {
			gs.readErr = err
			return
		}
		gs.s.markSeen(gs)
		select {
		case gs.incoming <- m:
		case <-gs.ctx.Done():
			gs.readErr = gs.ctx.Err()
			return
		}
	}
}

func (gs *gatewayStream) awaitHello() (*pb.RouteHello, error) {
	select {
	case m, ok := <-gs.incoming:
		if !ok {
			return nil, gs.finalStatus(gs.readErr)
		}
		hello := m.GetHello()
		if hello == nil {
			return nil, status.Error(codes.InvalidArgument, "the first message must be hello")
		}
		if hello.GetName() != gs.name {
			return nil, status.Errorf(codes.PermissionDenied, "the certificate is for gateway %q, but the hello message names %q", gs.name, hello.GetName())
		}
		return hello, nil
	case <-time.After(helloTimeout):
		return nil, status.Errorf(codes.DeadlineExceeded, "no hello message received within %s", helloTimeout)
	}
}

func stateFromHello(h *pb.RouteHello) routing.GatewayState {
	return routing.GatewayState{
		Name: h.GetName(), Session: h.GetSession(), HostAddress: h.GetCreditAddress(), PublicAddress: h.GetPublicAddress(),
		InternalAddress: h.GetInternalAddress(), LoopbackNames: h.GetLoopbackNames(), PeerAddress: h.GetPeerAddress(), Library: h.GetLibrary(),
		Connected: true,
		Serving:   wire.Version(h.GetServing().GetVersion()), ServingDigest: h.GetServing().GetDigest(),
		Persisted: wire.Version(h.GetPersisted().GetVersion()), Epoch: wire.Epoch(h.GetEpoch()),
	}
}

// peerIP returns the IP address of a stream's client, or "" if it has none.
func peerIP(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		if addr, ok := p.Addr.(*net.TCPAddr); ok {
			return addr.IP.String()
		}
	}
	return ""
}

// denyAdmission sends err to the gateway as the reason it cannot join, and returns the RPC's result.
func (gs *gatewayStream) denyAdmission(err error) error {
	if gs.ctx.Err() != nil {
		return gs.finalStatus(nil)
	}
	r := &pb.StreamRejection{Reason: err.Error()}
	var other interface{ Leader() string }
	if errors.As(err, &other) {
		r.Leader = other.Leader()
	}
	return gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Rejection{Rejection: r}})
}

// senderExitTimeout limits how long a closing stream waits for its sending goroutine to exit. The gRPC
// handler then returns, which unblocks a stalled Send.
const senderExitTimeout = 200 * time.Millisecond

// serve runs until the gateway deregisters or the stream fails or is aborted.
func (gs *gatewayStream) serve(epoch view.Epoch, gatewayTable *pb.SnapshotRef) error {
	sendResult := make(chan error, 1) // closed when the sender has exited
	go func() {
		defer close(sendResult)
		sendResult <- gs.sendLoop(epoch, gatewayTable)
	}()
	defer func() {
		gs.cancel()
		select {
		case <-sendResult:
		case <-time.After(senderExitTimeout):
		}
	}()
	for {
		select {
		case m, ok := <-gs.incoming:
			if !ok {
				return gs.finalStatus(gs.readErr)
			}
			if leaves, err := gs.handleMessage(m, epoch); leaves || err != nil {
				return err
			}
		case err := <-sendResult:
			if gs.ctx.Err() != nil {
				return gs.finalStatus(nil)
			}
			return err
		case <-gs.ctx.Done():
			return gs.finalStatus(nil)
		}
	}
}

// handleMessage processes one message, and reports whether the gateway deregistered.
func (gs *gatewayStream) handleMessage(m *pb.WatchRoutesRequest, epoch view.Epoch) (deregistered bool, err error) {
	switch m := m.GetMessage().(type) {
	case *pb.WatchRoutesRequest_Ack:
		gs.s.recordAck(gs, m.Ack, epoch)
	case *pb.WatchRoutesRequest_Heartbeat:
		gs.s.handleHeartbeat(gs, m.Heartbeat)
	case *pb.WatchRoutesRequest_Goodbye:
		if gs.s.cfg.Deregister != nil {
			if err := gs.s.cfg.Deregister(gs.ctx, gs.name); err != nil {
				return false, status.Errorf(codes.Unavailable, "cannot remove the gateway from the cluster: %v", err)
			}
		}
		gs.s.removeGateway(gs)
		return true, nil
	case *pb.WatchRoutesRequest_Hello:
		return false, status.Error(codes.InvalidArgument, "duplicate hello message")
	}
	return false, nil
}

// abort cancels the stream without waiting. The gateway is sent r unless sending is stalled.
func (gs *gatewayStream) abort(r *pb.StreamRejection) {
	gs.abortOnce.Do(func() {
		gs.rejection = r
		gs.cancel()
	})
}

// finalStatus returns the gRPC status with which the stream closes.
func (gs *gatewayStream) finalStatus(readErr error) error {
	gs.abortOnce.Do(func() {}) // prevents later writes to rejection
	switch {
	case gs.rejection != nil:
		return status.Error(codes.Aborted, gs.rejection.GetReason())
	case status.Code(readErr) == codes.InvalidArgument:
		return readErr
	case errors.Is(readErr, io.EOF):
		return nil
	default:
		return status.Error(codes.Canceled, "stream closed")
	}
}
