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
	// gone is how long the last goodbyes may take to arrive.
	gone = 2 * time.Second
	// atOnce is over how long subscribers are said goodbye to at least.
	atOnce = time.Second
)

// Drain sends every subscriber elsewhere, no faster than the other doors admit
// them, within the time that ctx leaves. Nobody else is served here from then on.
func (r *Relay) Drain(ctx context.Context) {
	r.mu.Lock()
	r.draining = true
	r.mu.Unlock()
	notify.Signal(r.say) // control names this relay to nobody any more
	d := r.server.Admission.Doors()
	others := slices.DeleteFunc(slices.Clone(d.Relays), func(a string) bool { return a == r.cfg.Address })
	n := r.server.Connected()
	over := drainTime(n, d.Share, len(others), left(ctx))
	r.cfg.Log.Info("subscribers are sent elsewhere", "subscribers", n, "over", over, "others", others)
	r.server.Drain(ctx, over, others)
	for end := time.Now().Add(gone); !r.server.Left() && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
}

// drainTime is over how long so many go. The other doors, at least one, can let
// them in as they come: at half of what these let in at most, where there is so
// much time, since who finds a door full waits without a stream.
func drainTime(n, share, others int, within time.Duration) time.Duration {
	each := cmp.Or(share, admission.DefaultFloor) * max(1, others)
	least := time.Duration(n) * admission.Window / time.Duration(each)
	return max(atOnce, least, min(2*least, within))
}

// left is how much time a context leaves.
func left(ctx context.Context) time.Duration {
	if end, bounded := ctx.Deadline(); bounded {
		return time.Until(end)
	}
	return math.MaxInt64
}
