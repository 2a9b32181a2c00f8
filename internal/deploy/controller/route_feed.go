package controller

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// routeFeed sends the route table to gateways, and the list of gateways to hosts.
type routeFeed struct {
	*shared

	drifts map[string]routeDrift // by gateway; used only by repairDrift

	mu              sync.Mutex
	table           *routing.Table // the last one sent to gateways
	resend          bool           // send the table even if it is unchanged
	unverifiedSince time.Time      // when routes were loaded; zero once checked for corruption
}

// routeDrift tracks a gateway whose routes differed from the published table of the same version, for
// example because its cache file was edited.
type routeDrift struct {
	count     int // last value of GatewayState.Drifts
	lastEvent time.Time
}

// driftEventInterval is the minimum time between events about one gateway's incorrect routes.
const driftEventInterval = time.Minute

// repairDrift resends the full route table to gateways whose copy differs from the published one.
func (f *routeFeed) repairDrift(ctx context.Context) {
	drifted := false
	for _, g := range f.gateways.States() {
		drifted = drifted || g.Drifted
		d := f.drifts[g.Name]
		if g.Drifts > d.count {
			f.metrics.repairs.WithLabelValues("gateway").Add(float64(g.Drifts - d.count))
			f.log.Error("gateway routes differ from the published table; resending the full table", "gateway", g.Name, "table", g.Serving)
			if time.Since(d.lastEvent) >= driftEventInterval {
				d.lastEvent = time.Now()
				f.running.Go(func() { f.recordDrift(ctx, g.Name) })
			}
		}
		d.count = g.Drifts
		f.drifts[g.Name] = d
	}
	if drifted {
		f.resendTable()
	}
}

// recordDrift notes in every routed service's history that the gateway had incorrect routes.
func (f *routeFeed) recordDrift(ctx context.Context, gateway string) {
	a := condition.GatewayRouteDrift.Raise("the routes on gateway {gateway} differed from the published table; resent the full table", gateway)
	for _, s := range f.cache.serviceSnapshots() {
		if !s.Routes.Exists() || !s.Desired.Exists() {
			continue
		}
		err := f.writer.commit(ctx, f.writer.serviceEventWrite(s.Service, "repair", a.Note()), requireUnchanged(service.KindDesired, s.Service, s.Desired))
		f.warn(ctx, ignoreError(err, saga.ErrStale), "cannot record route drift event", "service", s.Service)
	}
}

// sendTable sends the route table to the gateways if it has changed. It sends nothing while newly
// loaded routes look corrupt, for at most routeVerifyTimeout.
func (f *routeFeed) sendTable() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.unverifiedSince.IsZero() && time.Since(f.unverifiedSince) < routeVerifyTimeout && f.anyRoutesUnverified() {
		return // gateways keep using their cached tables
	}
	f.unverifiedSince = time.Time{}
	e := f.leadership.Epoch()
	if t := f.table; t != nil && !f.resend && t.Epoch == e && t.Version.Counter == f.cache.routesSequenceNumber() {
		return
	}
	f.table, f.resend = f.table.With(e, f.cache.takeGatewayRoutes()), false
	f.gateways.Offer(f.table)
}

// markUnverified makes sendTable check the stored routes for corruption before it sends them.
func (f *routeFeed) markUnverified() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unverifiedSince = time.Now()
}

// anyRoutesUnverified reports whether any service's stored routes disagree with its catalog and have
// yet to be reconciled.
func (f *routeFeed) anyRoutesUnverified() bool {
	w := f.cluster.clusterState()
	return slices.ContainsFunc(f.cache.serviceSnapshots(), func(s *service.Snapshot) bool { return s.Routing().RoutesMayBeCorrupt(w) })
}

// retryDeferredSend tries again to send the route table to gateways, if it was held back because the
// stored routes might be corrupt.
func (f *routeFeed) retryDeferredSend() {
	f.mu.Lock()
	deferred := !f.unverifiedSince.IsZero()
	f.mu.Unlock()
	if deferred {
		f.sendTable()
	}
}

// resendTable sends the current route table to the gateways again, even if it is unchanged.
func (f *routeFeed) resendTable() {
	f.mu.Lock()
	f.resend = true
	f.mu.Unlock()
	f.sendTable()
}

// notifyHosts sends the list of registered gateways to the hosts.
func (f *routeFeed) notifyHosts() {
	f.mu.Lock() // prevents an older list from overwriting a newer one
	defer f.mu.Unlock()
	f.cfg.SetGateways(f.leadership.Epoch(), f.cache.gatewayRecords())
}
