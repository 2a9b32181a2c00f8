package controller

import "github.com/fairlead-platform/fairlead/internal/deploy/service"

// hasCapacity reports whether share.Revision has enough live instances to take its traffic.
func (rd *readiness) hasCapacity(share service.TrafficShare) bool {
	s := rd.op.snapshot()
	rev := s.Revision(share.Revision).Value
	n := rd.op.countForTraffic(rev, share.Percent)
	if n == 0 || share.Percent == 0 && share.Tag == "" {
		return true
	}
	switch s.Scaling().CapacityFor(rev, share.Percent, n, rd.op.clusterState()) {
	case service.NeedsNone:
		return true
	case service.NeedsOne:
		return rd.countLive(rev) > 0
	case service.NeedsAll:
		return rd.countLive(rev) >= n
	}
	return false
}

// alreadyAnswers reports whether the named revision runs, and gets the requests of a convicted one.
func (rd *readiness) alreadyAnswers(revision string) bool {
	s := rd.op.snapshot()
	return s.Catalog.Value.Rollout.FallsBackOn(revision) && rd.countLive(s.Revision(revision).Value) > 0
}

func (rd *readiness) countLive(rev service.Revision) int {
	cs := rd.op.clusterState()
	live, _ := rd.newReadyTracker(0, rev, 0).countReady(rev.In(cs).WorkingSlots(), cs)
	return live
}
