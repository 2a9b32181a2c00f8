package eligibility

import "iter"

// ProberHealth tracks one prober's latest results. If most of its targets fail at once, the prober
// itself is probably broken or partitioned.
type ProberHealth struct {
	interval int64                   // probe interval in seconds; older results expire
	latest   map[uint32]targetResult // keyed by numeric instance ID
	failed   int                     // unexplained failures in latest
	excused  int                     // failures in latest that another signal confirms
	prunedAt int64                   // tick at which expired results were last removed
}

type targetResult struct {
	at      int64 // tick of the target's latest probe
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
	return &ProberHealth{interval: int64(interval), latest: map[uint32]targetResult{}}
}

// Observe records a probe result. Record all results of a tick before calling Suspect, so that
// simultaneous failures are considered together.
func (h *ProberHealth) Observe(instanceID uint32, service string, o TargetOutcome, nowTick int64) {
	if h.failed+h.excused > 0 {
		h.count(h.latest[instanceID].outcome, -1)
	}
	h.latest[instanceID] = targetResult{nowTick, o, service}
	h.count(o, 1)
}

func (h *ProberHealth) count(o TargetOutcome, n int) {
	switch o {
	case TargetUnreachable:
		h.failed += n
	case TargetDown:
		h.excused += n
	}
}

// Suspect reports whether the prober itself appears faulty: in the last probe interval it could not reach
// most of the targets that are not known to be down, and at least three. If it has fewer than five targets,
// those must belong to several services.
func (h *ProberHealth) Suspect(nowTick int64) bool {
	if 2*h.failed <= minSuspectTargets && nowTick-h.prunedAt < h.interval {
		return false // too few failures, whichever results have expired
	}
	failed, total := h.Counts(nowTick)
	return 2*failed > max(total-h.excused, minSuspectTargets) && (total >= minSuspectTargets || h.severalServicesFail())
}

// ReachesNone reports whether the prober could reach none of the targets that are not known to be down, and has any.
func (h *ProberHealth) ReachesNone(nowTick int64) bool {
	if h.failed == 0 {
		return false
	}
	failed, total := h.Counts(nowTick)
	return failed > 0 && failed == total-h.excused
}

// Targets iterates over the numeric IDs of the targets whose latest probe had outcome o, as of the last call to Counts.
func (h *ProberHealth) Targets(o TargetOutcome) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for id, r := range h.latest {
			if r.outcome == o && !yield(id) {
				return
			}
		}
	}
}

func (h *ProberHealth) severalServicesFail() bool {
	services := map[string]bool{}
	for _, r := range h.latest {
		if r.outcome == TargetUnreachable {
			services[r.service] = true
		}
	}
	return len(services) > 1
}

// Counts returns the numbers of unreachable and total targets in the probe interval that ends at nowTick.
func (h *ProberHealth) Counts(nowTick int64) (failed, total int) {
	if nowTick == h.prunedAt {
		return h.failed, len(h.latest)
	}
	h.prunedAt = nowTick
	for i, g := range h.latest {
		if nowTick-g.at > h.interval {
			h.count(g.outcome, -1)
			delete(h.latest, i)
		}
	}
	return h.failed, len(h.latest)
}
