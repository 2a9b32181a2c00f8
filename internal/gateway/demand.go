package gateway

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// demandPausePerHost spaces the rounds of demand reports, in which every host receives a message. It
// limits the gateway to 10,000 such deliveries a second for each request group.
const demandPausePerHost = 100 * time.Microsecond

// demandReports holds the queue lengths that have yet to be sent to hosts. A request only updates one
// entry, however many hosts there are. It is safe for concurrent use.
type demandReports struct {
	wake chan struct{} // capacity 1

	mu      sync.Mutex
	pending map[string]int32 // by request group
}

func (d *demandReports) set(group string, queueLength int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pending == nil {
		d.pending = map[string]int32{}
	}
	d.pending[group] = int32(queueLength)
	notify.Signal(d.wake)
}

func (d *demandReports) take() (pending map[string]int32) {
	d.mu.Lock()
	defer d.mu.Unlock()
	pending, d.pending = d.pending, nil
	return pending
}

// broadcastDemand sends changes in queue lengths to every connected host until ctx is done. The first
// change goes out at once, and those that follow closely are merged.
func (rt *requestRouter) broadcastDemand(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-rt.demand.wake:
		}
		pending := rt.demand.take()
		if len(pending) == 0 {
			continue
		}
		boxes := *rt.outboxes.Load()
		for _, box := range boxes {
			box.update(func() { maps.Copy(box.demand, pending) })
		}
		retry.Sleep(ctx, time.Duration(len(boxes))*demandPausePerHost)
	}
}
