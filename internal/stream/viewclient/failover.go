package viewclient

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// signalGrace is how long a client keeps following a gateway's signal after it reconnects. A new leader
// may need that long to read the signal and publish views that reflect it.
const signalGrace = 10 * time.Second

// regionRouter applies [federation.Route] to a client's views. It is safe for concurrent use.
type regionRouter struct {
	wake chan struct{} // signaled when the first service is added, or the last one removed

	mu     sync.Mutex
	signal federation.Signal     // from a gateway; zero while the views are current
	views  map[string]routedView // only those that list failover gateways
	// replaced has all that gateways have reported since the views became stale, because a gateway may get new views first.
	replaced map[string]bool
	unready  []string        // sorted; from the latest complete report, and the partial ones since
	serving  map[string]bool // the last reported role of each primary and standby
	restored bool            // these three are from the disk, so they may predate any current view
	unsaved  bool            // they have changed since they were last written there
}

const maxReplaced = 1 << 16

// routeLocked is like [federation.Route]. It also drops replaced instances. Only gateways know their successors, so they
// get the requests once a revision has lost most of its instances. Doing so sooner would overload them in an outage.
func (r *regionRouter) routeLocked(v *view.Service) *view.Service {
	if v = r.withoutUnreadyLocked(r.switchedOverLocked(v)); v == nil || len(r.replaced) == 0 || len(v.Failover.Gateways) == 0 {
		return federation.Route(v, r.signal)
	}
	var ids []string
	surplus := map[string]int{} // of remaining over replaced instances, by revision
	for _, e := range v.Endpoints {
		if r.replaced[federation.Digest(e.ID)] {
			ids = append(ids, e.ID)
			surplus[e.Revision]--
		} else if e.InRotation() {
			surplus[e.Revision]++
		}
	}
	if v = federation.Route(EntryWithout(v, ids), r.signal); len(ids) > 0 && slices.Min(slices.Collect(maps.Values(surplus))) < 0 {
		return federation.ThroughGateways(v)
	}
	return v
}

// switchedOverLocked returns v, which may be nil, with the primaries and standbys that gateways have reported.
func (r *regionRouter) switchedOverLocked(v *view.Service) *view.Service {
	if v == nil || len(r.serving) == 0 {
		return v
	}
	out := v
	for i, e := range v.Endpoints {
		if serves, known := r.serving[federation.Digest(e.ID)]; known && federation.SetServing(&e, serves) {
			if out == v {
				out = new(*v)
				out.Endpoints, out.Sum = slices.Clone(v.Endpoints), [2]uint64{}
			}
			out.Endpoints[i] = e
		}
	}
	return out
}

// withoutUnreadyLocked returns v, which may be nil, with its unready instances ejected. As at a gateway, that is
// subject to each revision's fraction guard.
func (r *regionRouter) withoutUnreadyLocked(v *view.Service) *view.Service {
	if v == nil || len(r.unready) == 0 {
		return v
	}
	var unready []int
	usable, ready := map[string]int{}, map[string]int{} // by revision
	for i, e := range v.Endpoints {
		if !e.IsForbidden() {
			usable[e.Revision]++
		}
		digest := federation.Digest(e.ID)
		if _, found := slices.BinarySearch(r.unready, digest); found && e.InRotation() {
			unready = append(unready, i)
		} else if e.InRotation() && !r.replaced[digest] {
			ready[e.Revision]++
		}
	}
	unready = slices.DeleteFunc(unready, func(i int) bool {
		revision := v.Endpoints[i].Revision
		return ready[revision] < max(1, v.GuardFloor.MinEndpoints(usable[revision]))
	})
	if len(unready) == 0 {
		return v
	}
	out := *v
	out.Endpoints, out.Sum = slices.Clone(v.Endpoints), [2]uint64{}
	for _, i := range unready {
		e := &out.Endpoints[i]
		e.Weight, e.Verdict, e.RemovalReason, e.Capped = 0, view.Ineligible, view.RemovedByHealth, false
	}
	return &out
}

// routedView caches a result of [federation.Route], because consumers compare views by pointer.
type routedView struct{ from, to *view.Service }

// route returns the view to route by in place of v, which may be nil.
func (r *regionRouter) route(service string, v *view.Service) *view.Service {
	r.mu.Lock()
	defer r.mu.Unlock()
	cached, known := r.views[service]
	if v == nil || len(v.Failover.Gateways) == 0 {
		if delete(r.views, service); known && len(r.views) == 0 {
			notify.Signal(r.wake)
		}
		return v
	}
	if len(r.views) == 0 {
		notify.Signal(r.wake)
	}
	if cached.from != v || cached.to == nil {
		cached = routedView{v, r.routeLocked(v)}
		r.views[service] = cached
	}
	return cached.to
}

// peek is like route, but records nothing, so it need not be ordered with deliveries.
func (r *regionRouter) peek(service string, v *view.Service) *view.Service {
	r.mu.Lock()
	defer r.mu.Unlock()
	if cached := r.views[service]; cached.from == v && cached.to != nil {
		return cached.to
	}
	return r.routeLocked(v)
}

// setSignal returns the services whose views must be delivered again. A nil report undoes all others.
func (r *regionRouter) setSignal(report *federation.GatewayReport) (services []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before, roles := len(r.replaced), maps.Clone(r.serving)
	if r.restored = false; report == nil {
		report, r.replaced, r.serving = &federation.GatewayReport{}, nil, nil
	} else if r.replaced == nil {
		r.replaced, r.serving = map[string]bool{}, map[string]bool{}
	}
	for i, digest := range slices.Concat(report.Primaries, report.Standbys) {
		if _, known := r.serving[digest]; known || len(r.serving) < maxReplaced {
			r.serving[digest] = i < len(report.Primaries)
		}
	}
	unready := report.Unready
	if report.Partial && len(r.unready) < maxReplaced {
		unready = slices.Compact(slices.Sorted(slices.Values(slices.Concat(unready, r.unready))))
	}
	for _, digest := range report.Replaced[:min(len(report.Replaced), maxReplaced-len(r.replaced))] {
		r.replaced[digest] = true
	}
	if report.Signal.Equal(r.signal) && len(r.replaced) == before && slices.Equal(unready, r.unready) && maps.Equal(roles, r.serving) {
		return nil
	}
	r.signal, r.unready, r.unsaved = report.Signal, unready, true
	for name, v := range r.views {
		r.views[name] = routedView{from: v.from}
	}
	return slices.Sorted(maps.Keys(r.views))
}

// restore applies what gateways reported before a restart, since none may be reachable now.
func (r *regionRouter) restore(path string) (warnings []string) {
	var report federation.GatewayReport
	loaded := reportFile.Load(path, &report)
	if loaded.Found {
		r.setSignal(&report)
		r.restored, r.unsaved = true, false
	}
	return loaded.Warnings
}

// persist saves what gateways have reported about instances. The region signal is of no use without a gateway.
func (r *regionRouter) persist(path string) error {
	r.mu.Lock()
	if !r.unsaved {
		r.mu.Unlock()
		return nil
	}
	report := federation.GatewayReport{Replaced: slices.Collect(maps.Keys(r.replaced)), Unready: r.unready}
	for digest, serves := range r.serving {
		if serves {
			report.Primaries = append(report.Primaries, digest)
		} else {
			report.Standbys = append(report.Standbys, digest)
		}
	}
	r.unsaved = false
	r.mu.Unlock()
	err := reportFile.Save(path, report)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unsaved = r.unsaved || err != nil
	return err
}

// status reports whether any service can fail over, and whether a signal that a gateway has sent to this process
// may affect it.
func (r *regionRouter) status() (inUse, hasSignal bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.views) > 0, !r.restored && len(r.signal.Regions)+len(r.replaced)+len(r.unready)+len(r.serving) > 0
}

func (r *regionRouter) gateways() (addresses []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, v := range r.views {
		addresses = append(addresses, v.from.Failover.Gateways...)
	}
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

// isRevoked reports whether a view that lists gateways has a ROLE/NAME among its revoked identities.
func (r *regionRouter) isRevoked(subject string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, v := range r.views {
		if slices.Contains(v.from.Revoked, subject) {
			return true
		}
	}
	return false
}

func (c *Client) applySignal(s *federation.GatewayReport) {
	for _, service := range c.regions.setSignal(s) {
		c.deliver(service, viewdiff.Withdraws)
	}
	notify.Signal(c.persistNeeded)
}

// followSignal applies the gateways' region signal whenever the views are stale, until ctx is done.
func (c *Client) followSignal(ctx context.Context) {
	for ctx.Err() == nil {
		if inUse, _ := c.regions.status(); inUse && c.conn.stale() {
			c.pollWhileStale(ctx)
			continue
		} else if !c.conn.stale() {
			c.applySignal(nil) // it may have been restored
		}
		select {
		case <-ctx.Done():
		case <-c.regions.wake:
		case <-c.conn.staleChanged:
		}
	}
}

func (c *Client) pollWhileStale(ctx context.Context) {
	pollCtx, cancel := context.WithCancel(ctx)
	var poller sync.WaitGroup
	poller.Go(func() {
		c.Panics.RunWithRestart(pollCtx, "polling the region signal", func() {
			apply := func(r federation.GatewayReport) { c.applySignal(&r) }
			signalPoller{
				Gateways: c.regions.gateways, OnSignal: apply, Trust: c.cfg.Credential, Revoked: c.regions.isRevoked, Log: c.cfg.Log,
			}.Run(pollCtx)
		})
	})
	c.awaitCurrentViews(ctx)
	cancel()
	if poller.Wait(); ctx.Err() == nil { // a closed resolver keeps routing as it did
		c.applySignal(nil)
	}
}

// awaitCurrentViews returns when a gateway's signal is no longer needed, or ctx is done.
func (c *Client) awaitCurrentViews(ctx context.Context) {
	var graceOver <-chan time.Time
	for {
		switch inUse, hasSignal := c.regions.status(); {
		case !inUse:
			return
		case c.conn.stale():
			graceOver = nil
		case !hasSignal:
			return
		case graceOver == nil:
			graceOver = time.After(signalGrace)
		}
		select {
		case <-ctx.Done():
			return
		case <-graceOver:
			return
		case <-c.regions.wake:
		case <-c.conn.staleChanged:
		}
	}
}
