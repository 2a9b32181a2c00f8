package relay

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

const (
	// drainGrace is how long Drain waits for the last streams to close.
	drainGrace   = 2 * time.Second
	minDrainTime = time.Second
)

// Drain stops accepting subscribers and redirects the connected ones, at a rate that the other
// servers can admit, within ctx's deadline.
func (r *Relay) Drain(ctx context.Context) {
	r.mu.Lock()
	r.draining = true
	r.mu.Unlock()
	notify.Signal(r.sendReady) // so that the control plane stops advertising this relay
	d := r.server.Admission.Params()
	others := slices.DeleteFunc(slices.Clone(d.Relays), func(a string) bool { return a == r.cfg.Address })
	n := r.server.Connected()
	period := drainTime(n, d.Share, len(others), timeLeft(ctx))
	r.cfg.Log.Info("disconnecting clients before the relay shuts down", "subscribers", n, "period", period, "alternatives", others)
	r.server.Drain(ctx, period, others)
	for end := time.Now().Add(drainGrace); !r.server.Drained() && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
}

// drainTime returns how long to spend redirecting n subscribers. others is the number of remaining
// servers, each of which admits share subscribers per admission.Window. To avoid rejections, it plans
// for as little as half that rate, as far as within, the time available, allows.
func drainTime(n, share, others int, within time.Duration) time.Duration {
	rate := cmp.Or(share, admission.DefaultFloor) * max(1, others)
	shortest := admission.TimeToAdmit(n, rate)
	return max(minDrainTime, shortest, min(2*shortest, within))
}

// timeLeft returns the time until ctx's deadline, or the maximum duration if it has none.
func timeLeft(ctx context.Context) time.Duration {
	if end, bounded := ctx.Deadline(); bounded {
		return time.Until(end)
	}
	return math.MaxInt64
}
