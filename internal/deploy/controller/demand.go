package controller

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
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

// noRequests implements Requests for a cluster in which nothing reports.
type noRequests struct{}

func (noRequests) Concurrency(string) (_, _ map[string]float64) { return nil, nil }
func (noRequests) LastRequest(string) time.Time                 { return time.Time{} }
func (noRequests) GatewayReporting(string) bool                 { return false }

// demandMeter measures the demand for services and worker pools.
type demandMeter struct {
	cache    *storeCache
	requests Requests
	backlog  func(queue string) (unfinished int, ok bool) // may be nil

	busyInstances, busyWorkers func(name string) []string // may be nil
}

// busy implements [service.ClusterState.Busy].
func (m demandMeter) busy(r service.Revision) []string {
	switch {
	case r.Template.HasPort() && m.busyInstances != nil:
		return m.busyInstances(r.Service)
	case r.Template.Queue != "" && m.busyWorkers != nil:
		return m.busyWorkers(r.Template.Queue)
	}
	return nil
}

func (m demandMeter) measure(s *service.Snapshot) (d service.Demand) {
	if !s.Desired.Value.Template.HasPort() {
		return m.measureBacklog(s)
	}
	d.ByRevision, d.Unconfirmed = m.requests.Concurrency(s.Service)
	for _, g := range m.cache.gatewayRecords() {
		if !m.requests.GatewayReporting(g.Name) {
			d.Missing = append(d.Missing, "gateway "+g.Name)
		}
	}
	return d
}

// measureBacklog divides the unfinished tasks in a pool's queue among its revisions.
func (m demandMeter) measureBacklog(s *service.Snapshot) service.Demand {
	d := service.Demand{ByRevision: map[string]float64{}}
	for _, share := range s.Catalog.Value.Traffic {
		queue := s.Revision(share.Revision).Value.Template.Queue
		n, ok := 0, false
		if m.backlog != nil {
			n, ok = m.backlog(queue)
		}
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
	shares, _ := s.DesiredShares(rev.Name) // the install step reports an invalid split
	return s.StartingCount(s.Desired.Value, rev, service.PercentOf(shares, rev.Name), cs)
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
	d, doc, cs := ds.op.snapshot().Desired.Value, ds.op.targetRevision(r), ds.op.clusterState()
	if !d.Autoscaling.Enabled() && !skipsSteps {
		return nil
	}
	before := doc.Value
	placed, _ := before.Grow(ds.deployCount(before, cs), cs) // as many as fit
	if slices.Equal(placed.Slots, before.Slots) {
		return nil
	}
	doc.Value = placed.WithCount(d, len(placed.Slots))
	r.Stage(putRevision(doc))
	if err := r.Checkpoint(ctx); err != nil {
		return err
	}
	if err := ds.starter.pullAndAssign(ctx, r, placed, slotsAdded(before, placed)); err != nil {
		return err
	}
	return ds.awaitInstances(ctx, r)
}

// countForTraffic returns how many instances an existing revision needs to take percent of the traffic.
func (o *operation) countForTraffic(rev service.Revision, percent int) int {
	s := o.snapshot()
	d, applied := s.EffectiveDesired(), service.PercentOf(s.Catalog.Value.Traffic, rev.Name)
	if !d.Autoscaling.Enabled() {
		return s.FixedCount(rev.Name, percent)
	}
	if applied > 0 && percent <= applied {
		return s.InstanceCount(rev)
	}
	n := s.StartingCount(d, rev, percent, o.clusterState())
	if applied > 0 {
		n = max(n, s.InstanceCount(rev)) // only the autoscaler removes instances that serve
	}
	return n
}
