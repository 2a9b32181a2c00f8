package resolver

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// onOutcomesDropped records that per-endpoint request summaries could not be sent to the control plane.
func (r *Resolver) onOutcomesDropped(rows int, err error) {
	r.emit(Event{Kind: OutcomesDropped, Count: rows})
	if err != nil {
		r.viewClient.Warn(err.Error())
	}
}

// requestCounters counts the application's requests since Open. good and failed are updated once a
// second. unroutable counts the requests that found no endpoint, and is always current.
type requestCounters struct{ good, failed, unroutable atomic.Uint64 }

// totals returns the request counts since Open. Unroutable requests found no endpoint.
func (c *requestCounters) totals() (total, failed, unroutable uint64) {
	failed, unroutable = c.failed.Load(), c.unroutable.Load()
	return c.good.Load() + failed + unroutable, failed, unroutable
}

// sampleLoads returns the requests in flight to each revision of each service, for autoscaling.
func (r *Resolver) sampleLoads() (loads []*pb.RevisionLoad) {
	for _, sb := range *r.balancers.Load() {
		loads = append(loads, sb.sampleLoads()...)
	}
	return loads
}

// sampleLoads returns the requests in flight by revision. A revision that has become idle is listed
// once more, so that the control plane can tell an idle client from one that is cut off. The result
// also names a penalized instance of each revision.
func (sb *serviceBalancer) sampleLoads() (loads []*pb.RevisionLoad) {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	inFlight := map[string]int64{}
	for _, revision := range sb.busyRevisions {
		inFlight[revision] = 0
	}
	count := func(s *endpointStats, revision string) {
		if n := s.inflight.Load(); n > 0 && revision != "" && !s.isActivator() {
			inFlight[revision] += n
		}
	}
	for _, m := range sb.endpoints {
		count(m.endpointStats, m.Revision)
	}
	for _, m := range sb.removedStats { // such a request keeps a service from going to sleep
		count(m.endpointStats, m.revision)
	}
	sb.busyRevisions = sb.busyRevisions[:0]
	for revision, n := range inFlight {
		loads = append(loads, &pb.RevisionLoad{Service: sb.service, Revision: revision, MilliConcurrency: uint32(1000 * min(n, outcome.MaxCount))})
		if n > 0 {
			sb.busyRevisions = append(sb.busyRevisions, revision)
		}
	}
	for _, m := range sb.endpoints {
		if m.id == "" || m.history.AnyPenalty() == outlier.None {
			continue
		}
		i := slices.IndexFunc(loads, func(l *pb.RevisionLoad) bool { return l.GetRevision() == m.Revision })
		if i < 0 {
			i, loads = len(loads), append(loads, &pb.RevisionLoad{Service: sb.service, Revision: m.Revision})
		}
		loads[i].AvoidedInstance = m.id
	}
	return loads
}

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
		var status viewclient.ViewStatus
		if v.Empty {
			status, _, _ = r.viewClient.ServiceStatus(v.Name)
		}
		p.setView(v)
		p.denied.Store(status.Denied())
	}
}

// runMaintenance does the resolver's background work until ctx is done. Every second it queues
// request outcomes for the control plane. After an ejection it rebuilds the load-balancing tables, and
// after a change of routing rules it follows them.
func (r *Resolver) runMaintenance(ctx context.Context) {
	tick := time.Tick(tickInterval)
	for {
		select {
		case <-r.rebuild:
			for _, p := range *r.balancers.Load() {
				p.rebuildIfDirty()
			}
			r.followRules()
		case <-tick:
			r.enqueueOutcomes(r.tick(), r.sampleLoads())
			r.releaseBackends()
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

// enqueueOutcomes queues per-endpoint request summaries for the control plane without blocking.
func (r *Resolver) enqueueOutcomes(outcomes []*pb.InstanceOutcomes, loads []*pb.RevisionLoad) {
	for convictions := r.convictions(); len(outcomes)+len(loads)+len(convictions) > 0; loads, convictions = nil, nil {
		batch := outcomes[:min(len(outcomes), maxEndpointsPerBatch)]
		outcomes = outcomes[len(batch):]
		r.outcomes.Send(&pb.ReportOutcomesRequest{Rows: batch, Loads: loads, Convictions: convictions, Zone: r.cfg.Zone, Revision: r.cfg.Revision})
	}
}
