package planner

import (
	"fmt"
)

// planRenumberSlots plans to make room for a restored revision beside a later one with the same name.
// It precedes all work that assigns slots.
func (p planner) planRenumberSlots() Work {
	for _, doc := range p.snapshot.Revisions {
		if _, changed := doc.Value.RenumberSlots(p.cluster); changed {
			return Work{Kind: WorkRenumberSlots, Revision: doc.Value.Name, Reason: "instances that are newer than the backup use the name " + doc.Value.Name}
		}
	}
	return Work{}
}

// planOldVolume blocks all work except a deploy that chooses a volume, while the latest revision must not
// start. It records the move first, because the deploy stops the instance that reveals it.
func (p planner) planOldVolume() (work Work, blocking bool) {
	s := p.snapshot
	if !s.Restoration().UsesOldVolume(s.Catalog.Value.Latest, p.cluster) {
		return Work{}, false
	}
	switch m := s.Restoration().VolumeMove(p.cluster); {
	case m != s.Catalog.Value.VolumeMove:
		work = Work{Kind: WorkNeedsOperator, Reason: "the service has moved to another volume"}
	case !m.Forbids(s.Desired.Value):
		work = p.planDeployAfterCleanup()
	}
	work.NeedsOperator = s.Restoration().VolumeMove(p.cluster).Advice(s.Service)
	return work, true
}

// planFollowVolumes plans to move slots whose volumes or instances turn out to be elsewhere, as they may after a restore.
func (p planner) planFollowVolumes() Work {
	for i := range p.snapshot.Revisions {
		if r := &p.snapshot.Revisions[i].Value; len(r.Slots) > 0 && p.snapshot.Catalog.Value.KeepsRunning(r.Name) {
			if _, host := r.FollowVolumes(p.cluster); host != "" {
				return Work{Kind: WorkFollowVolumes, Revision: r.Name, Reason: fmt.Sprintf("the data or an instance of %s is on host %s", r.Name, host)}
			}
		}
	}
	return Work{}
}
