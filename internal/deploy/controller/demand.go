package controller

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Requests provides the number of concurrent requests that gateways and clients report.
type Requests interface {
	// Concurrency returns the service's queued and in-flight requests, by revision. unconfirmed holds the
	// last figures of reporters that fell silent while they had requests.
	Concurrency(service string) (reported, unconfirmed map[string]float64)
	// GatewayReporting reports whether the gateway's figures are current.
	GatewayReporting(gateway string) bool
	// LastRequest returns when a request to the service was last reported, or zero if none was.
	LastRequest(service string) time.Time
}

// Busy implements [service.TrafficObserver].
func (c *cluster) Busy(r service.Revision) []string {
	switch {
	case r.Template.HasPort():
		return c.cfg.BusyInstances(r.Service)
	case r.Template.Queue != "":
		return c.cfg.BusyWorkers(r.Template.Queue)
	}
	return nil
}

// Demand implements [service.TrafficObserver].
func (c *cluster) Demand(s *service.Snapshot) (d service.Demand) {
	if !s.Desired.Value.Template.HasPort() {
		return c.measureBacklog(s)
	}
	d.ByRevision, d.Unconfirmed = c.cfg.Requests.Concurrency(s.Service)
	for _, g := range c.cache.gatewayRecords() {
		if !c.cfg.Requests.GatewayReporting(g.Name) {
			d.Missing = append(d.Missing, "gateway "+g.Name)
		}
	}
	return d
}

// measureBacklog divides the unfinished tasks in a pool's queue among its revisions.
func (c *cluster) measureBacklog(s *service.Snapshot) service.Demand {
	d := service.Demand{ByRevision: map[string]float64{}}
	for _, share := range s.Catalog.Value.Traffic {
		queue := s.Revision(share.Revision).Value.Template.Queue
		n, ok := c.cfg.Backlog(queue)
		if !ok {
			d.Missing = append(d.Missing, "queue "+queue)
		}
		d.ByRevision[share.Revision] += float64(n*share.Percent) / 100
	}
	return d
}

// deployCount returns how many instances a deploy must start for rev.
func (ds *deploySaga) deployCount(rev service.Revision, cs *service.ClusterState) int {
	s := ds.op.snapshot()
	shares, _ := s.Routing().DesiredShares(rev.Name) // the install step reports an invalid split
	return s.Scaling().StartingCount(s.Desired.Value, rev, service.PercentOf(shares, rev.Name), cs)
}

// hasDeployCount reports whether rev has a number of slots that the desired state allows.
func (ds *deploySaga) hasDeployCount(rev service.Revision) bool {
	d := ds.op.snapshot().Desired.Value
	if d.Autoscaling.Enabled() { // catchUp adds the instances that demand requires
		return len(rev.Slots) > 0 && len(rev.Slots) <= d.Autoscaling.Max
	}
	return len(rev.Slots) == ds.deployCount(rev, ds.op.clusterState())
}

// catchUp starts the instances that a new revision lacks, because it skips the steps of its rollout or its
// demand has grown since it was placed, and waits until they are ready. It runs once, so rising demand
// cannot stall the deploy.
func (ds *deploySaga) catchUp(ctx context.Context, r *saga.Run, skipsSteps bool) error {
	s, cs := ds.op.snapshot(), ds.op.clusterState()
	if !s.Desired.Value.Autoscaling.Enabled() && !skipsSteps {
		return nil
	}
	rev := s.Revision(r.Record.Subject).Value
	p := placement.Place(rev, placement.Goal{Count: max(len(rev.Slots), ds.deployCount(rev, cs))}, cs) // as many as fit
	if !p.Changed() {
		return nil
	}
	p.Revision = p.Revision.WithCount(s.Desired.Value, len(p.Revision.Slots))
	if err := ds.slots.store(ctx, r, s, p); err != nil {
		return err
	}
	if err := ds.starter.pullAndAssign(ctx, r, p.Revision, p.Added); err != nil {
		return err
	}
	return ds.awaitInstances(ctx, r)
}

// countForTraffic returns how many instances an existing revision needs to take percent of the traffic.
func (o *operation) countForTraffic(rev service.Revision, percent int) int {
	s := o.snapshot()
	d, applied := s.EffectiveDesired(), service.PercentOf(s.Catalog.Value.Traffic, rev.Name)
	if !d.Autoscaling.Enabled() {
		return d.CountForTraffic(&s.Catalog.Value, s.Scaling().FixedCount(rev.Name, percent))
	}
	if applied > 0 && percent <= applied {
		return s.Scaling().InstanceCount(rev)
	}
	n := s.Scaling().StartingCount(d, rev, percent, o.clusterState())
	if applied > 0 {
		n = max(n, s.Scaling().InstanceCount(rev)) // only the autoscaler removes instances that serve
	}
	return n
}

// idleClocks tracks how long services have had no demand while all reports were arriving. They are
// kept only in memory, so a new leader starts every clock again.
type idleClocks struct {
	mu     sync.Mutex
	clocks map[string]idleClock // by service
}

type idleClock struct{ started, observed time.Time }

// observe restarts the service's clock unless d shows that it is idle.
func (c *idleClocks) observe(name string, d service.Demand) {
	c.mu.Lock()
	defer c.mu.Unlock()
	clock, known := c.clocks[name]
	if clock.observed = time.Now(); !known || d.Total() > 0 || len(d.Unconfirmed)+len(d.Missing) > 0 {
		clock.started = clock.observed
	}
	c.clocks[name] = clock
}

// prune forgets the services that are no longer observed.
func (c *idleClocks) prune() {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.clocks, func(_ string, clock idleClock) bool { return time.Since(clock.observed) > resyncInterval })
}

// IdleFor returns how long the service is known to have had no requests. Samples of demand show long
// requests, and the time of the last request covers those that ended between two samples.
func (c *cluster) IdleFor(name string) time.Duration {
	c.idle.mu.Lock()
	clock := c.idle.clocks[name]
	c.idle.mu.Unlock()
	return min(clock.observed.Sub(clock.started), time.Since(c.cfg.Requests.LastRequest(name)))
}
