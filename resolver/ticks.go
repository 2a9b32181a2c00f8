package resolver

import (
	"context"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	tickInterval = time.Second
	// batchQueueSize limits unsent outcome batches. It is small because old outcomes have little value.
	batchQueueSize       = 3
	maxEndpointsPerBatch = 20_000
)

func (r *Resolver) sinceOpen() time.Duration { return time.Since(r.startedAt) }

// requestRebuild asks runMaintenance to rebuild the load-balancing tables without the ejected endpoints.
func (r *Resolver) requestRebuild() { notify.Signal(r.rebuild) }

func (r *Resolver) applyView(v *view.Service) {
	if p := (*r.balancers.Load())[v.Name]; p != nil {
		p.setView(v)
	}
}

// runMaintenance does the resolver's background work until ctx is done. Every second it queues
// request outcomes for the control plane. After an ejection it rebuilds the load-balancing tables.
func (r *Resolver) runMaintenance(ctx context.Context) {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for {
		select {
		case <-r.rebuild:
			for _, p := range *r.balancers.Load() {
				p.rebuildIfDirty()
			}
		case <-tick.C:
			r.enqueueOutcomes(r.tick(), r.sampleLoads())
		case <-ctx.Done():
			return
		}
	}
}

// tick updates every service's ejections and retry budget, and returns the last second's outcomes.
func (r *Resolver) tick() (outcomes []*pb.InstanceOutcomes) {
	now := r.sinceOpen()
	for _, p := range *r.balancers.Load() {
		outcomes = append(outcomes, p.tick(now)...)
	}
	return outcomes
}

// enqueueOutcomes queues per-endpoint request summaries for the control plane without blocking. Those
// that do not fit in the queue are dropped and counted.
func (r *Resolver) enqueueOutcomes(outcomes []*pb.InstanceOutcomes, loads []*pb.RevisionLoad) {
	for ; len(outcomes)+len(loads) > 0; loads = nil {
		batch := outcomes[:min(len(outcomes), maxEndpointsPerBatch)]
		outcomes = outcomes[len(batch):]
		select {
		case r.outcomeBatches <- &pb.ReportOutcomesRequest{Rows: batch, Loads: loads, Zone: r.cfg.Zone, Revision: r.cfg.Revision}:
		default:
			r.countDropped(len(batch))
		}
	}
}
