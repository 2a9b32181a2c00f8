package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// creditStreamWindow is the flow-control window of a host's stream, in bytes.
const creditStreamWindow = 256 << 10

// creditServer serves the streams on which hosts announce their instances and grant credits.
type creditServer struct {
	pb.UnimplementedCreditServiceServer
	g *Gateway
}

// Exchange serves one host's credit stream until sending or receiving fails.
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
	h, box := g.router.attachHost(hello.GetHost(), hello.GetSession(), &pb.CreditWelcome{Gateway: g.cfg.Name, Session: g.cfg.Session, Process: thisProcess()})
	if box == nil {
		return status.Errorf(codes.AlreadyExists, "another process is connected as host %s; stop the copy, and delete its data directory", h.name)
	}
	defer g.router.detachHost(h, box)
	log := g.log.With("host", h.name)
	log.Info("host connected", "session", hello.GetSession())
	received := make(chan error, 1)
	go func() { received <- s.receiveHostMessages(stream, h, box) }()
	err = s.sendToHost(stream, box, received)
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

// sendToHost sends the messages in box until the stream closes or recvErr fires. It sends no
// heartbeats, because both sides detect a dead connection by gRPC keepalives.
func (s *creditServer) sendToHost(stream grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse], box *outbox, recvErr <-chan error) error {
	for {
		select {
		case err := <-recvErr:
			return err
		case <-s.g.stopping:
			return status.Error(codes.Unavailable, "the gateway is shutting down")
		case <-box.replaced:
			return status.Error(codes.Aborted, "connection closed: the host opened a newer connection, or its access was revoked")
		case <-box.wake:
			for _, m := range box.flush() {
				if err := stream.Send(m); err != nil {
					return err
				}
			}
		}
	}
}

func (s *creditServer) receiveHostMessages(stream grpc.BidiStreamingServer[pb.ExchangeRequest, pb.ExchangeResponse], h *host, box *outbox) error {
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if !s.handleMessage(h, box, m) {
			return status.Error(codes.Aborted, "connection closed: the host opened a newer connection, or its access was revoked")
		}
	}
}

// handleMessage applies a host's message. It returns false if the stream that owns box is obsolete.
func (s *creditServer) handleMessage(h *host, box *outbox, m *pb.ExchangeRequest) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.outbox.Load() != box {
		return false
	}
	rt := s.g.router
	switch m := m.GetMessage().(type) {
	case *pb.ExchangeRequest_Offer:
		s.handleOffer(h, box, m.Offer)
	case *pb.ExchangeRequest_Terminating:
		rt.withdrawInstance(h, m.Terminating.GetInstance(), m.Terminating.GetHandover())
	case *pb.ExchangeRequest_Exited:
		s.removeInstance(h, m.Exited.GetInstance())
	case *pb.ExchangeRequest_Recall:
		rt.returnCredits(h, m.Recall.GetInstance(), int(m.Recall.GetCredits()))
	case *pb.ExchangeRequest_LeaderContact:
		h.lostLeader.Store(m.LeaderContact.GetLost())
	case *pb.ExchangeRequest_Synced:
		for id, announced := range h.instances {
			if !announced {
				s.g.log.Info("removing an instance that its host no longer reports", "host", h.name, "instance", id)
				s.removeInstance(h, id)
			}
		}
	}
	return true
}

// removeInstance closes the connections to an exited instance and then notifies its host.
func (s *creditServer) removeInstance(h *host, id string) {
	delete(h.instances, id)
	done := s.g.router.removeInstance(h, id)
	if done == nil {
		h.send(dispatch.Close, id, 0)
		return
	}
	s.g.closing.Go(func() {
		<-done
		h.send(dispatch.Close, id, 0)
	})
}

// handleOffer registers the instance and credits that a host offers. An invalid or unauthorized offer
// is refused, and the host tries again later. The caller holds h.mu.
func (s *creditServer) handleOffer(h *host, box *outbox, o *pb.InstanceOffer) {
	id := o.GetInstance()
	err := s.authorizeOffer(h, o)
	if err == nil {
		err = s.g.router.applyOffer(h, o)
	}
	if err == nil {
		h.instances[id], h.offered = true, true
		return
	}
	s.g.metrics.rejectedOffers.WithLabelValues(h.name).Inc()
	if !h.rejectionLogged {
		h.rejectionLogged = true
		s.g.log.Error("rejected an instance announced by a host", "host", h.name, "slot", fmt.Sprintf("%.100s", o.GetSlot()), "error", err)
	}
	box.update(func() {
		if len(id) <= naming.InstanceIDLength && len(box.discardedCredits) < maxPendingRefusals {
			box.discardedCredits[id] += o.GetGrant()
		}
	})
}

// maxPendingRefusals limits the unsent messages that notify a host that the gateway rejected one of
// its instances. They accumulate if the host does not read its stream.
const maxPendingRefusals = 4096

// authorizeOffer checks that the control plane assigned a host the instance that it announces.
func (s *creditServer) authorizeOffer(h *host, o *pb.InstanceOffer) error {
	verify := s.g.cfg.VerifyAssignment
	if verify == nil || s.g.router.backend(h, o.GetInstance()) != nil {
		return nil // requestRouter.applyOffer rejects any change to a known instance
	}
	inSlot := 0
	for id := range h.instances {
		if naming.SameSlot(id, o.GetInstance()) {
			inSlot++
		}
	}
	if inSlot >= fleet.MaxProcessesPerSlot {
		return fmt.Errorf("the slot (replica position) has reached its limit of %d instances", inSlot)
	}
	return fleet.TokenVerifier(verify).Authorize(o.GetAssignmentToken(), fleet.Instance{
		ID: o.GetInstance(), Host: h.name, Address: o.GetAddress(),
		Service: o.GetService(), Revision: o.GetRevision(), RevisionUID: o.GetRevisionUid(), Slot: o.GetSlot(),
	})
}

// thisProcess identifies the gateway process, so that a host on the same machine can reliably detect
// its exit. It returns nil if /proc is unavailable.
func thisProcess() *pb.GatewayProcess {
	boot, bootErr := os.ReadFile("/proc/sys/kernel/random/boot_id")
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if bootErr != nil || err != nil {
		return nil
	}
	return &pb.GatewayProcess{Boot: strings.TrimSpace(string(boot)), Namespace: namespace, Pid: int32(os.Getpid())}
}
