package gateway

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

const heartbeatInterval = time.Second

// creditServer serves the streams on which hosts announce their instances and grant credits. Each
// credit lets this gateway send one concurrent request to an instance.
type creditServer struct {
	pb.UnimplementedCreditServiceServer
	g *Gateway
}

// Exchange serves the stream on which one host announces its instances and their request capacity. It
// sends and receives in separate goroutines and returns when either fails.
func (s *creditServer) Exchange(stream grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := first.GetHello()
	if hello.GetHost() == "" {
		return status.Error(codes.InvalidArgument, "the first message must be a hello that names its host")
	}
	if err := s.authenticate(stream.Context(), hello); err != nil {
		return err
	}
	g := s.g
	h, box := g.router.attach(hello.GetHost(), &pb.CreditWelcome{Gateway: g.cfg.Name, Session: g.cfg.Session, Process: thisProcess()})
	defer g.router.detach(h, box)
	log := g.log.With("host", h.name)
	log.Info("host connected", "session", hello.GetSession())
	received := make(chan error, 1)
	go func() { received <- s.receiveHostMessages(stream, h, box) }()
	err = s.send(stream, box, received)
	log.Info("host disconnected", "error", err)
	return err
}

func (s *creditServer) authenticate(ctx context.Context, hello *pb.CreditHello) error {
	if s.g.cfg.PeerName == nil {
		return nil
	}
	name, err := s.g.cfg.PeerName(ctx)
	if err != nil {
		return status.Errorf(codes.Unauthenticated, "cannot authenticate host: %v", err)
	}
	if name != hello.GetHost() {
		return status.Errorf(codes.PermissionDenied, "host %q is not authorized to connect as host %q", name, hello.GetHost())
	}
	return nil
}

// send writes box's messages and heartbeats to the host until the stream closes. received delivers
// the receiving goroutine's error.
func (s *creditServer) send(stream grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse], box *outbox, received <-chan error) error {
	heartbeat := time.NewTicker(heartbeatInterval)
	defer heartbeat.Stop()
	for {
		select {
		case err := <-received:
			return err
		case <-s.g.stopping:
			return status.Error(codes.Unavailable, "the gateway is shutting down")
		case <-box.replaced:
			return status.Error(codes.Aborted, "connection closed: the host reconnected or was revoked")
		case <-box.wake:
			for _, m := range box.flush() {
				if err := stream.Send(m); err != nil {
					return err
				}
			}
		case <-heartbeat.C:
			if err := stream.Send(&pb.ExchangeResponse{Message: &pb.ExchangeResponse_Heartbeat{Heartbeat: &pb.CreditHeartbeat{}}}); err != nil {
				return err
			}
		}
	}
}

func (s *creditServer) receiveHostMessages(stream grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse], h *host, box *outbox) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if !s.handle(h, box, m) {
			return status.Error(codes.Aborted, "connection closed: the host reconnected or was revoked")
		}
	}
}

// handle applies a message from host h. It returns false if box's stream is no longer current.
func (s *creditServer) handle(h *host, box *outbox, m *pb.ExchangeRequest) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.box.Load() != box {
		return false
	}
	rt := s.g.router
	switch m := m.GetMessage().(type) {
	case *pb.ExchangeRequest_Offer:
		s.acceptOffer(h, box, m.Offer)
	case *pb.ExchangeRequest_Terminating:
		rt.withdraw(h, m.Terminating.GetInstance())
	case *pb.ExchangeRequest_Exited:
		s.removeInstance(h, m.Exited.GetInstance())
	case *pb.ExchangeRequest_Recall:
		rt.recall(h, m.Recall.GetInstance(), int(m.Recall.GetCredits()))
	case *pb.ExchangeRequest_Synced:
		for _, id := range rt.instancesOf(h, h.offered) {
			s.g.log.Info("removing an instance that its host no longer reports", "host", h.name, "instance", id)
			s.removeInstance(h, id)
		}
	}
	return true
}

// removeInstance closes the connections to an exited instance and then notifies its host.
func (s *creditServer) removeInstance(h *host, id string) {
	delete(h.offered, id)
	delete(h.instances, id)
	done := s.g.router.removeInstance(h, id)
	s.g.closing.Go(func() {
		<-done
		if box := h.box.Load(); box != nil {
			box.update(func() { box.ended[id] = struct{}{} })
		}
	})
}

// acceptOffer adds the instance that a host announces in o, if the control plane assigned it to that
// host. Otherwise it sends a refusal, and the host tries again later. The caller holds h.mu.
func (s *creditServer) acceptOffer(h *host, box *outbox, o *pb.InstanceOffer) {
	id := o.GetInstance()
	err := s.authorize(h, o)
	if err == nil {
		err = s.g.router.offer(h, o)
	}
	if err == nil {
		h.offered[id], h.instances[id] = true, true
		return
	}
	s.g.metrics.rejectedOffers.WithLabelValues(h.name).Inc()
	if !h.rejectionLogged {
		h.rejectionLogged = true
		s.g.log.Error("rejected an instance announced by a host", "host", h.name, "slot", fmt.Sprintf("%.100s", o.GetSlot()), "error", err)
	}
	box.update(func() {
		if len(id) <= naming.InstanceIDLength && len(box.refused) < maxPendingRefusals {
			box.refused[id] += o.GetGrant()
		}
	})
}

// maxPendingRefusals limits the refusal messages queued for a host that does not read its stream.
const maxPendingRefusals = 4096

// authorize checks that the control plane assigned the instance announced in o to host h.
func (s *creditServer) authorize(h *host, o *pb.InstanceOffer) error {
	verify := s.g.cfg.VerifyAssignment
	if verify == nil || s.g.router.backend(h, o.GetInstance()) != nil {
		return nil // router.offer rejects any change to a known instance
	}
	inSlot := 0
	for id := range h.instances {
		if naming.SameSlot(id, o.GetInstance()) {
			inSlot++
		}
	}
	if inSlot >= fleet.MaxProcessesPerSlot {
		return fmt.Errorf("the slot already has %d instances", inSlot)
	}
	return fleet.TokenVerifier(verify).Authorize(o.GetAssignmentToken(), fleet.Instance{
		ID: o.GetInstance(), Host: h.name, Address: o.GetAddress(),
		Service: o.GetService(), Revision: o.GetRevision(), RevisionUID: o.GetRevisionUid(), Slot: o.GetSlot(),
	})
}

// thisProcess identifies the gateway process, so that a host on the same machine can reliably detect
// its exit. It returns nil if /proc is unavailable.
func thisProcess() *pb.GatewayProcess {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil
	}
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return nil
	}
	return &pb.GatewayProcess{Boot: strings.TrimSpace(string(boot)), Namespace: namespace, Pid: int32(os.Getpid())}
}
