package eligibility

// ProberHealth tracks one prober's latest results. If most of its targets fail at once, the prober
// itself is probably broken or partitioned.
type ProberHealth struct {
	interval int64                   // probe interval in seconds; older results expire
	latest   map[uint32]targetResult // keyed by numeric instance ID
	failed   int                     // failures in latest
	prunedAt int64                   // tick at which expired results were last removed
}

type targetResult struct {
	at     int64 // tick of the target's latest probe
	failed bool
}

// minSuspectTargets is the fewest targets that a prober needs before it can be suspected of being
// faulty.
const minSuspectTargets = 5

// NewProberHealth returns a tracker for a prober with the given probe interval in seconds.
func NewProberHealth(interval int) *ProberHealth {
	return &ProberHealth{interval: int64(interval), latest: map[uint32]targetResult{}}
}

// Observe records a probe result. Record all results of a tick before calling Suspect, so that
// simultaneous failures are considered together.
func (h *ProberHealth) Observe(instanceID uint32, r ProbeResult, nowTick int64) {
	if h.failed > 0 && h.latest[instanceID].failed {
		h.failed--
	}
	g := targetResult{nowTick, r != Good}
	h.latest[instanceID] = g
	if g.failed {
		h.failed++
	}
}

// Suspect reports whether the prober itself appears faulty: it has at least five targets, and most of
// them failed within the last probe interval.
func (h *ProberHealth) Suspect(nowTick int64) bool {
	if 2*h.failed <= minSuspectTargets && nowTick-h.prunedAt < h.interval {
		return false // too few failures, whichever results have expired
	}
	failed, total := h.Counts(nowTick)
	return total >= minSuspectTargets && 2*failed > total
}

// Counts returns the numbers of failed and total targets in the probe interval that ends at nowTick.
func (h *ProberHealth) Counts(nowTick int64) (failed, total int) {
	if nowTick == h.prunedAt {
		return h.failed, len(h.latest)
	}
	h.prunedAt = nowTick
	for i, g := range h.latest {
		if nowTick-g.at > h.interval {
			if g.failed {
				h.failed--
			}
			delete(h.latest, i)
		}
	}
	return h.failed, len(h.latest)
}
