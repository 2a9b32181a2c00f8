package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/view"
)

// routeFeed sends the route table to gateways, and the list of gateways to hosts.
type routeFeed struct {
	leadership  *leader.Term
	mirror      *mirror
	writer      *writer
	cluster     *cluster
	gateways    Gateways
	setGateways func(view.Epoch, []service.Gateway)
	running     *sync.WaitGroup
	metrics     *metrics
	log         *slog.Logger

	drifts map[string]drift // by gateway; used only by repairDrift

	mu              sync.Mutex
	offered         uint64     // store sequence of the last table sent to gateways
	offeredEpoch    view.Epoch // leadership term in which that table was sent
	unverifiedSince time.Time  // when routes were loaded; zero once checked for corruption
}

// drift tracks a gateway whose routes differed from the published table of the same version, for
// example because its cache file was edited. Any service may be affected.
type drift struct {
	seen      int // last value of GatewayState.Drifts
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
		if g.Drifts > d.seen {
			f.metrics.repairs.WithLabelValues("gateway").Add(float64(g.Drifts - d.seen))
			f.log.Error("gateway routes differ from the published table; resending the full table", "gateway", g.Name, "table", g.Serving)
			if time.Since(d.lastEvent) >= driftEventInterval {
				d.lastEvent = time.Now()
				f.running.Go(func() { f.recordDrift(ctx, g.Name) })
			}
		}
		d.seen = g.Drifts
		f.drifts[g.Name] = d
	}
	if drifted {
		f.resend()
	}
}

// recordDrift notes in every routed service's history that the gateway had incorrect routes.
func (f *routeFeed) recordDrift(ctx context.Context, gateway string) {
	a := alert.New(ReasonGatewayRouteDrift, "the routes on gateway {gateway} differed from the published table; resent the full table", gateway)
	for _, s := range f.mirror.all() {
		if !s.Routes.Exists() || !s.Desired.Exists() {
			continue
		}
		_, err := f.writer.apply(ctx, f.writer.serviceEventWrite(s.Service, "repair", a), checkDoc(service.KindDesired, s.Service, s.Desired))
		if err != nil && !errors.Is(err, saga.ErrStale) && ctx.Err() == nil {
			f.log.Warn("cannot record route drift event", "service", s.Service, "error", err)
		}
	}
}

// offer builds the route table and makes it the one that is sent to gateways. Routes that were just
// loaded from the store may have been edited or corrupted. If they differ from the last successfully
// applied state, sending is deferred until reconciliation resolves the difference or
// routeVerifyTimeout elapses. Gateways use their cached tables meanwhile.
func (f *routeFeed) offer() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.unverifiedSince.IsZero() && time.Since(f.unverifiedSince) < routeVerifyTimeout && f.anyUnverified() {
		return
	}
	f.unverifiedSince = time.Time{}
	routes, at := f.mirror.publishedRoutes()
	e := f.leadership.Epoch()
	if at == f.offered && e == f.offeredEpoch {
		return
	}
	f.offered, f.offeredEpoch = at, e
	v := view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: at}
	f.gateways.Offer(routetable.NewTable(v, e, routes))
}

// markUnverified holds back newly loaded routes until they have been checked for corruption.
func (f *routeFeed) markUnverified() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unverifiedSince = time.Now()
}

// anyUnverified reports whether any service's stored routes differ from its last successfully applied
// state in a way that reconciliation has not resolved yet.
func (f *routeFeed) anyUnverified() bool {
	w := f.cluster.world()
	return slices.ContainsFunc(f.mirror.all(), func(s *service.Snapshot) bool { return s.RoutesUnverified(w) })
}

// retryDeferredOffer tries again to send gateways a route table that was awaiting verification.
func (f *routeFeed) retryDeferredOffer() {
	f.mu.Lock()
	deferred := !f.unverifiedSince.IsZero()
	f.mu.Unlock()
	if deferred {
		f.offer()
	}
}

// resend hands the current route table to the gateways again, even if it is unchanged.
func (f *routeFeed) resend() {
	f.mu.Lock()
	f.offered, f.offeredEpoch = 0, view.Epoch{}
	f.mu.Unlock()
	f.offer()
}

// notifyHosts sends the list of registered gateways to the hosts.
func (f *routeFeed) notifyHosts() {
	f.mu.Lock() // prevents an older list from overwriting a newer one
	defer f.mu.Unlock()
	f.setGateways(f.leadership.Epoch(), f.mirror.gatewayRecords())
}
