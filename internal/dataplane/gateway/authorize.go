package gateway

import (
	"fmt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// acceptOffer adds an offered instance if its slot was assigned to the host. Otherwise it refuses
// the credits, which makes the host offer again later. The caller holds h.mu.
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

// maxPendingRefusals bounds the memory used for a host that does not read its stream.
const maxPendingRefusals = 4096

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
	if inSlot >= workload.MaxProcessesPerSlot {
		return fmt.Errorf("the slot already has %d instances", inSlot)
	}
	return workload.TokenVerifier(verify).Authorize(o.GetAssignmentToken(), workload.Instance{
		ID: o.GetInstance(), Host: h.name, Address: o.GetAddress(),
		Service: o.GetService(), Revision: o.GetRevision(), RevisionUID: o.GetRevisionUid(), Slot: o.GetSlot(),
	})
}
