package crashpoints_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/historytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// checkedHosts records a violation when the last live instance of a routable revision is stopped.
type checkedHosts struct {
	*hosttest.Sim
	w *cluster
}

func (g *checkedHosts) Stop(ctx context.Context, e view.Epoch, host string, s workload.Stop) error {
	g.check(s)
	return g.Sim.Stop(ctx, e, host, s)
}

func (g *checkedHosts) Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error {
	for _, s := range a.Replaces {
		g.check(s)
		for _, i := range g.Running() {
			if i.Slot == s.Slot && i.Host == host {
				g.w.handedOver.Store(i.ID, true)
			}
		}
	}
	return g.Sim.Assign(ctx, e, host, a)
}

func (g *checkedHosts) check(s workload.Stop) {
	if problem := g.w.checkStop(s); problem != "" {
		fmt.Fprintf(&g.w.violations, "at %s slot %s was stopped (%s): %s\n", time.Now().Format(time.StampMilli), s.Slot, s.Reason, problem)
	}
}

// checkStop returns a problem if the stop removes the last live instance of a revision that a gateway
// routes to, or would route to after a restart.
func (w *cluster) checkStop(stop workload.Stop) string {
	revision, live := "", 0
	running := w.hosts.Running()
	for _, i := range running {
		crashing := i.State == fleet.InstanceStarting && i.Restarts > 0
		if i.Slot == stop.Slot && i.RevisionUID == stop.RevisionUID && !crashing {
			revision = i.Revision
		}
	}
	for _, i := range running {
		if i.Revision == revision && i.Slot != stop.Slot && (i.State == fleet.InstanceLive || i.Sleep.Asleep()) {
			live++
		}
	}
	if revision == "" || live > 0 {
		return ""
	}
	for _, t := range w.gateways.PossibleTables() {
		if r, ok := t.Route(name); ok && routesTo(r, revision) {
			return fmt.Sprintf("a gateway may route to %s using table %s, and it has no other live instance", revision, t.Version)
		}
	}
	return ""
}

// routesTo disregards a standby, whose sessions and rescues go elsewhere once its instances have stopped.
func routesTo(r routing.Route, revision string) bool {
	return !r.Deleted && slices.ContainsFunc(r.Splits, func(s routing.Split) bool {
		return !s.Hold && !s.Role().Replaced() && slices.Contains(s.Allowed, revision)
	})
}

// watch sends requests through both gateways and checks invariants until the cluster is closed: the
// service stays available, and exclusive revisions never overlap.
func (w *cluster) watch(o operation) {
	w.watching.Go(func() {
		started, step, fine := time.Now(), 100*time.Millisecond, true
		for {
			if time.Since(started) > 30*time.Second {
				step = 500 * time.Millisecond
			}
			if o.sleeps {
				step = 100 * time.Millisecond
				w.tickSleepTraffic()
			} else if !o.pool {
				w.caller.Tick(int64(2 * time.Second / step))
			}
			if problem := w.checkInvariants(o); problem != "" && fine {
				fmt.Fprintf(&w.violations, "at %s: %s\n", time.Now().Format(time.StampMilli), problem)
				fine = false
			}
			select {
			case <-w.closed:
				return
			case <-time.After(step):
			}
		}
	})
}

func (w *cluster) checkInvariants(o operation) string {
	live, running := map[string]bool{}, w.hosts.Running()
	for _, i := range running {
		live[i.Revision] = live[i.Revision] || i.State == fleet.InstanceLive
		if first := running[0]; o.exclusive && (i.Revision != first.Revision || i.RestartGeneration != first.RestartGeneration) {
			return fmt.Sprintf("old and new processes overlap: %s restart %d and %s restart %d", first.Revision, first.RestartGeneration, i.Revision, i.RestartGeneration)
		}
	}
	if problem := w.checkReleaseCommands(running); problem != "" {
		return problem
	}
	if o.pool {
		return w.checkPool(o, live)
	}
	if o.unserved || o.sleeps { // the caller checks that requests are answered in time
		return ""
	}
	for _, g := range []string{"g1", "g2"} {
		route, _ := w.gateways.Gateway(g).Table().Route(name)
		if len(route.Splits) == 0 {
			return "gateway " + g + " has no route"
		}
		for _, s := range route.Splits {
			if s.Percent > 0 && !s.Hold && !live[s.Revision] {
				return fmt.Sprintf("gateway %s routes to %s, which has no live instance", g, s.Revision)
			}
		}
	}
	return ""
}

// checkPool checks that no gateway knows the pool, and that the revision that may lease has a live
// instance. live is keyed by revision.
func (w *cluster) checkPool(o operation, live map[string]bool) string {
	for _, t := range w.gateways.PossibleTables() {
		if _, ok := t.Route(name); ok {
			return fmt.Sprintf("route table %s includes the pool", t.Version)
		}
	}
	d, err := w.store.Get(context.Background(), store.Key{Kind: service.KindCatalog.Name, Name: name})
	if err != nil {
		return "cannot read the catalog"
	}
	if active := service.Primary(decodeOnce[service.Catalog](w, d).Traffic); !o.exclusive && !live[active] {
		return active + " alone may lease, but has no live instance"
	}
	return ""
}

// checkAnswers waits two seconds, and returns a problem unless gateways answer requests meanwhile.
func (w *cluster) checkAnswers() string {
	before := w.caller.ResponseCounts()
	time.Sleep(2 * time.Second)
	if maps.Equal(before, w.caller.ResponseCounts()) {
		return "no request is answered"
	}
	return ""
}

// expected is the state that the cluster must converge to.
type expected struct {
	// traffic is the percentage for each release.
	traffic   map[string]int
	instances int
	// revisions is an upper bound; exceeding it means that a revision was duplicated.
	revisions int
	// failed expects a failed release.
	failed  bool
	deleted bool
	// asleep expects dormant slots instead of live instances.
	asleep bool
	// partitioned means that gateway g2 is unreachable, so the revision it routes to keeps running.
	partitioned bool
	// releaseResults is the value of [cluster.releaseResults].
	releaseResults string
}

// reachableGateways returns the gateways that must have the current routes.
func (e expected) reachableGateways() []string {
	if e.partitioned {
		return []string{"g1"}
	}
	return []string{"g1", "g2"}
}

// checkedStore records a violation when an attempt is marked as failed while the gateways, routes and
// catalog disagree.
type checkedStore struct {
	store.Store
	w *cluster
}

func (a *checkedStore) Apply(ctx context.Context, x store.Transaction) (store.Result, error) {
	if a.w.storeFull.Load() && !x.Essential && !x.OnlyDeletes() {
		return store.Result{}, store.ErrFull
	}
	res, err := a.Store.Apply(ctx, x)
	if err != nil || res.Repeated {
		return res, err
	}
	for _, write := range x.Writes {
		var r saga.Record
		if write.Kind != service.KindSaga.Name || write.Delete || json.Unmarshal(write.Body, &r) != nil {
			continue
		}
		ended := r.State == saga.Waiting || r.State == saga.Failed || r.State == saga.Superseded
		if !ended || r.Kind != service.WorkDeploy && r.Kind != service.WorkTraffic {
			continue
		}
		if problem := a.w.checkAgreement(ctx); problem != "" {
			fmt.Fprintf(&a.w.violations, "at %s %s is recorded as %s: %s\n", time.Now().Format(time.StampMilli), r.ID, r.State, problem)
		}
	}
	return res, err
}

// checkAgreement returns a problem if the published routes or a reachable gateway differ from the
// catalog.
func (w *cluster) checkAgreement(ctx context.Context) string {
	var c service.Catalog
	var p service.Routes
	for kind, v := range map[string]any{service.KindCatalog.Name: &c, service.KindRoutes.Name: &p} {
		d, err := w.store.Get(ctx, store.Key{Kind: kind, Name: name})
		if err != nil || json.Unmarshal(d.Body, v) != nil {
			return "" // nothing was ever published, or the service is being deleted
		}
	}
	primary := service.Primary(c.Traffic)
	if primary == "" || p.Current.Deleted || p.Queueing() && w.mayStayHeld {
		return ""
	}
	plans := map[string]routing.Route{"the store": p.Current}
	for _, g := range []string{"g1", "g2"} {
		if t := w.gateways.Gateway(g).Table(); t != nil && !w.partitioned && !w.misreported[g] {
			plans["gateway "+g], _ = t.Route(name)
		}
	}
	for source, r := range plans {
		differs := func(s routing.Split) bool { return s.Hold || s.Percent != service.PercentOf(c.Traffic, s.Revision) }
		if len(r.Splits) == 0 || slices.ContainsFunc(r.Splits, differs) {
			return fmt.Sprintf("%s has %s, the catalog %s", source, service.RouteText(r), c.TrafficSummary())
		}
	}
	return ""
}

// release returns the revision's command, which identifies its release.
func (f snapshot) release(revision string) string {
	if c := f.revisions[revision].Template.Command; len(c) > 0 {
		return c[0]
	}
	return "unknown release of revision " + revision
}

// checkState describes the first inconsistency, leak or difference from e, or returns "".
func (w *cluster) checkState(e expected) string {
	f := w.snapshot()
	if e.deleted {
		if f.remaining > 0 || len(w.hosts.Running()) > 0 {
			return fmt.Sprintf("%d documents and %d processes remain", f.remaining, len(w.hosts.Running()))
		}
		return ""
	}
	if got := w.releaseResults(); got != e.releaseResults {
		return fmt.Sprintf("the results of release commands are %q, want %q", got, e.releaseResults)
	}
	for _, check := range []func(snapshot, expected) string{w.checkRecords, w.checkRoutes, w.checkProcesses} {
		if problem := check(f, e); problem != "" {
			return problem
		}
	}
	if problem := w.caller.DescribeOverdue(); problem != "" {
		return problem
	}
	return w.current.NeedsOperator(name)
}

func (w *cluster) checkRecords(f snapshot, e expected) string {
	if f.desired == nil || !e.failed && f.catalog.ObservedGeneration != f.desired.Generation {
		return fmt.Sprintf("observed generation %d is not the desired one", f.catalog.ObservedGeneration)
	}
	for _, s := range f.sagas {
		if s.Open() {
			return fmt.Sprintf("saga %s is %s at %s: %s", s.ID, s.State, s.CurrentStep(), s.Error)
		}
	}
	if len(f.revisions) > e.revisions {
		return fmt.Sprintf("%d revisions, want at most %d", len(f.revisions), e.revisions)
	}
	if failed := slices.ContainsFunc(f.sagas, f.desired.BlockedBy); failed != e.failed {
		return fmt.Sprintf("failed release = %v", failed)
	}
	done := map[string]int{} // deploy count by revision
	for _, s := range f.sagas {
		if s.Kind == service.WorkDeploy {
			if done[s.Subject]++; done[s.Subject] > 1 {
				return "two sagas deploy " + s.Subject
			}
		}
	}
	got := map[string]int{}
	for _, p := range f.catalog.Traffic {
		if p.Percent > 0 {
			got[f.release(p.Revision)] += p.Percent
		}
	}
	if !maps.Equal(got, e.traffic) {
		return fmt.Sprintf("catalog traffic = %v, want %v", got, e.traffic)
	}
	return ""
}

func (w *cluster) checkRoutes(f snapshot, e expected) string {
	if w.pool {
		return w.checkLeases(f)
	}
	got := map[string]int{}
	for _, s := range f.routes.Current.Splits {
		if s.Hold {
			return "the published routes still queue requests"
		}
		if s.Percent > 0 {
			got[f.release(s.Revision)] += s.Percent
		}
	}
	if !maps.Equal(got, e.traffic) {
		return fmt.Sprintf("published traffic = %v, want %v", got, e.traffic)
	}
	for _, g := range e.reachableGateways() {
		route, _ := w.gateways.Gateway(g).Table().Route(name)
		if !routing.SameRouting(route, f.routes.Current) {
			return fmt.Sprintf("gateway %s has routes %s, want %s", g, service.RouteText(route), service.RouteText(f.routes.Current))
		}
	}
	return ""
}

// checkLeases checks that exactly the instances of a pool's active revision may lease tasks.
func (w *cluster) checkLeases(f snapshot) string {
	for _, i := range w.hosts.Running() {
		p := fleet.Placement{Host: i.Host, Service: i.Service, Revision: i.Revision, RevisionUID: i.RevisionUID, Slot: i.Slot}
		if _, mayLease, err := w.current.PoolWorker(p); err != nil || mayLease != f.catalog.Serves(i.Revision) {
			return fmt.Sprintf("may %s lease: %v, %v", i.Slot, mayLease, err)
		}
	}
	return ""
}

// checkProcesses checks that each serving revision has the desired number of instances and slots, and
// that no others exist.
func (w *cluster) checkProcesses(f snapshot, e expected) string {
	live, total, want := map[string]int{}, 0, fleet.InstanceLive
	if e.asleep {
		want = fleet.InstanceDormant
	}
	if problem := w.checkSleep(f, e.asleep); problem != "" {
		return problem
	}
	for _, i := range w.hosts.Running() {
		total++
		if i.State == want {
			live[f.release(i.Revision)]++
		}
	}
	for r := range e.traffic {
		if live[r] != e.instances {
			return fmt.Sprintf("%d instances of %s are %s", live[r], r, want)
		}
	}
	if e.partitioned {
		return "" // checkInvariants covers the partitioned gateway's revision
	}
	if total != e.instances*len(e.traffic) {
		return fmt.Sprintf("unexpected process count %d", total)
	}
	for n, r := range f.revisions {
		if r.Release.MayRun() {
			return fmt.Sprintf("the release command of %s has not ended", n)
		}
		if len(r.Leaving) > 0 {
			return fmt.Sprintf("slots of %s are leaving", n)
		}
		serves := f.catalog.Serves(n)
		if !serves && len(r.Slots) > 0 || serves && len(r.Slots) != e.instances {
			return fmt.Sprintf("%s has %d slots", n, len(r.Slots))
		}
	}
	return ""
}

// checkHistory validates the service's events in commit order.
func (w *cluster) checkHistory() string {
	docs, _, err := w.store.List(w.t.Context(), store.Query{Kind: alert.KindEvent.Name})
	if err != nil {
		return err.Error()
	}
	slices.SortFunc(docs, func(a, b store.Document) int {
		return cmp.Or(cmp.Compare(a.Version, b.Version), cmp.Compare(a.Name, b.Name))
	})
	events := make([]alert.Event, len(docs))
	for i, d := range docs {
		w.decode(d, &events[i])
	}
	if err := historytest.Check(events); err != nil {
		return "invalid event history: " + err.Error()
	}
	return ""
}
