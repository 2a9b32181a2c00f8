package eligibility

import "iter"

// ProberHealth tracks one prober's latest results. If most of its targets fail at once, the prober
// itself is probably broken or partitioned.
type ProberHealth struct {
	interval int64                    // probe interval in seconds; older results expire
	probedAt map[uint32]int64         // the tick of each target's latest probe, by numeric instance ID
	failures map[uint32]targetFailure // the targets that this probe did not reach
	failed   int                      // unexplained failures
	prunedAt int64                    // tick at which expired results were last removed
	cutOff   bool                     // it has been suspect, and has reached no target since
}

type targetFailure struct {
	outcome TargetOutcome
	service string
}

// TargetOutcome is what a probe says about the prober that sent it.
type TargetOutcome uint8

const (
	TargetReached     TargetOutcome = iota // the target responded, even if with a failing status
	TargetUnreachable                      // it did not, although nothing else suggests that it is down
	TargetDown                             // it did not, and its source or its clients confirm why
)

// minSuspectTargets is the fewest targets that a prober needs before the failures of one service can
// make it suspect. A bad release can close fewer ports, but not those of several services.
const minSuspectTargets = 5

// NewProberHealth returns a tracker for a prober with the given probe interval in seconds.
func NewProberHealth(interval int) *ProberHealth {
	return &ProberHealth{interval: int64(interval), probedAt: map[uint32]int64{}, failures: map[uint32]targetFailure{}}
}

// Observe records a probe result. Record all results of a tick before calling Suspect, so that
// simultaneous failures are considered together.
func (h *ProberHealth) Observe(instanceID uint32, service string, o TargetOutcome, nowTick int64) {
	h.probedAt[instanceID] = nowTick
	h.forgetFailure(instanceID)
	if o != TargetReached {
		h.failures[instanceID] = targetFailure{o, service}
	} else {
		h.cutOff = false
	}
	if o == TargetUnreachable {
		h.failed++
	}
}

func (h *ProberHealth) forgetFailure(instanceID uint32) {
	if h.failures[instanceID].outcome == TargetUnreachable {
		h.failed--
	}
	delete(h.failures, instanceID)
}

// excused returns the number of failures that another signal confirms.
func (h *ProberHealth) excused() int { return len(h.failures) - h.failed }

// Suspect reports whether the prober itself appears faulty: in the last probe interval it could not reach
// most of the targets that are not known to be down, and at least three. If it has fewer than five targets,
// those must belong to several services. It then stays suspect until it reaches one, because its network has not
// recovered just because some of its targets have really failed.
func (h *ProberHealth) Suspect(nowTick int64) bool {
	h.cutOff = h.failsMostTargets(nowTick) || h.cutOff && h.ReachesNone(nowTick)
	return h.cutOff
}

func (h *ProberHealth) failsMostTargets(nowTick int64) bool {
	if 2*h.failed <= minSuspectTargets && nowTick-h.prunedAt < h.interval {
		return false // too few failures, whichever results have expired
	}
	failed, total := h.Counts(nowTick)
	return 2*failed > max(total-h.excused(), minSuspectTargets) && (total >= minSuspectTargets || h.severalServicesFail())
}

// ReachesNone reports whether the prober could reach none of the targets that are not known to be down, and has any.
func (h *ProberHealth) ReachesNone(nowTick int64) bool {
	if h.failed == 0 {
		return false
	}
	failed, total := h.Counts(nowTick)
	return failed > 0 && failed == total-h.excused()
}

// Targets iterates over the numeric IDs of the targets whose latest probe had outcome o, as of the last call to Counts.
func (h *ProberHealth) Targets(o TargetOutcome) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for id := range h.probedAt {
			if h.failures[id].outcome == o && !yield(id) {
				return
			}
		}
	}
}

func (h *ProberHealth) severalServicesFail() bool {
	services := map[string]bool{}
	for _, r := range h.failures {
		if r.outcome == TargetUnreachable {
			services[r.service] = true
		}
	}
	return len(services) > 1
}

// Counts returns the numbers of unreachable and total targets in the probe interval that ends at nowTick.
func (h *ProberHealth) Counts(nowTick int64) (failed, total int) {
	if nowTick == h.prunedAt {
		return h.failed, len(h.probedAt)
	}
	h.prunedAt = nowTick
	for id, at := range h.probedAt {
		if nowTick-at > h.interval {
			h.forgetFailure(id)
			delete(h.probedAt, id)
		}
	}
	return h.failed, len(h.probedAt)
}
