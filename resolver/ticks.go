package resolver

import (
	"context"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	tickInterval = time.Second
	// batchQueueSize limits unsent outcome batches. It is small because old outcomes have little value.
	batchQueueSize = 3
	maxBatchRows   = 20_000
)

func (r *Resolver) sinceOpen() time.Duration { return time.Since(r.startedAt) }

// requestRebuild asks runTicker to rebuild the load-balancing tables without the ejected endpoints.
func (r *Resolver) requestRebuild() { notify.Signal(r.rebuild) }

func (r *Resolver) applyView(v *view.Service) {
	if p := (*r.pools.Load())[v.Name]; p != nil {
		p.setView(v)
	}
}

// runTicker queues request outcomes every second, and rebuilds load-balancing tables on demand.
func (r *Resolver) runTicker(ctx context.Context) {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for {
		select {
		case <-r.rebuild:
			for _, p := range *r.pools.Load() {
				p.rebuild()
			}
		case <-tick.C:
			r.enqueueOutcomes(r.tick())
		case <-ctx.Done():
			return
		}
	}
}

// tick runs each service's once-a-second upkeep, and returns that second's results per instance.
func (r *Resolver) tick() (rows []*pb.InstanceOutcomes) {
	now := r.sinceOpen()
	for _, p := range *r.pools.Load() {
		rows = append(rows, p.tick(now)...)
	}
	return rows
}

// enqueueOutcomes queues per-endpoint request summaries for the control plane without blocking. Those
// that do not fit in the queue are dropped and counted.
func (r *Resolver) enqueueOutcomes(rows []*pb.InstanceOutcomes) {
	for batch := range slices.Chunk(rows, maxBatchRows) {
		select {
		case r.batches <- &pb.ReportOutcomesRequest{Rows: batch, Zone: r.cfg.Zone, Revision: r.cfg.Revision}:
		default:
			r.countDropped(len(batch))
		}
	}
}
