package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// routingLeader is a leader whose routes are set by the test.
type routingLeader struct {
	*fakeLeader
	mu       sync.Mutex
	routes   []routing.Route
	sequence uint64
	changed  chan struct{}
}

func (l *routingLeader) TakeRouteChanges(all bool) routing.Changes {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changesAt(l.sequence, all, l.routes...)
}

func (l *routingLeader) RoutesChanged() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changed
}

func (l *routingLeader) setRoutes(routes ...routing.Route) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.routes, l.sequence = routes, l.sequence+1
	close(l.changed)
	l.changed = make(chan struct{})
}

// routeTo returns a route that sends all traffic of service s to revision.
func routeTo(revision string) routing.Route {
	return routing.Route{Service: "s", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
}

// startUnrouted starts an engine with an empty route table and returns a function that stops it.
func (r *fixture) startUnrouted(views output) (*Engine, *routingLeader, func()) {
	first := r.startLeader() // only to acquire an epoch
	first.stop()
	l := &routingLeader{fakeLeader: first.fake, changed: make(chan struct{}), sequence: 1}
	p, end := r.run(l, views)
	return p, l, end
}

func (r *fixture) run(l Leader, views output) (*Engine, func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	p, done := New(Config{Store: r.store, Bucket: r.bucket, Sources: onlyHosts(r.hosts), Publisher: orDiscard(views), Acks: orDiscard(views)}), make(chan struct{})
	go func() {
		defer close(done)
		p.Run(ctx, l, l)
	}()
	return p, func() { cancel(); <-done }
}

// The host terminates the process a second later, by when callers must have paused.
func TestPublish_ExclusiveHandoverDoesNotWaitForATick(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p, l, end := r.startUnrouted(nil)
		defer end()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
		l.setRoutes(routeTo("s-00001"))
		time.Sleep(5*time.Second + 300*time.Millisecond)
		held := routeTo("s-00001")
		held.Splits[0].Hold = true
		l.setRoutes(held)
		time.Sleep(100 * time.Millisecond)
		r.hosts.set("i1", fleet.InstanceDraining)
		time.Sleep(2 * urgentPublishInterval)
		synctest.Wait()
		if got := p.View("s").Endpoints; len(got) != 1 || !got[0].Stopped {
			t.Errorf("endpoints = %+v, want a stopped one", got)
		}
	})
}

func TestPublish_NoEmptyViewDuringFirstDeploy(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := newFakeClient(t)
		p, l, end := r.startUnrouted(c)
		defer end()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceStarting))
		time.Sleep(2 * time.Second)
		r.hosts.set("i1", fleet.InstanceLive)
		time.Sleep(4*time.Second + 300*time.Millisecond)
		synctest.Wait()
		if c.versions != 0 {
			t.Fatalf("view published before the service has a route: %+v", c.last)
		}
		if reason, reflects := p.ViewReflects("s", 2); reflects || reason == "" {
			t.Errorf("ViewReflects(future commit) must be false with a reason; reason = %q", reason)
		}
		l.setRoutes(routeTo("s-00001"))
		time.Sleep(2 * urgentPublishInterval)
		synctest.Wait()
		if got := fmt.Sprint(c.picks()); got != "[i1]" || c.versions != 1 || c.last.Empty {
			t.Errorf("picks = %s, want [i1] in the first view; view = %+v", got, c.last)
		}
		if reason, reflects := p.ViewReflects("s", 2); !reflects {
			t.Errorf("view does not reflect the route: %s", reason)
		}
	})
}

func TestFailover_NoEmptyViewDuringDeploy(t *testing.T) {
	withFixture(t, func(r *fixture) {
		_, l, end := r.startUnrouted(nil)
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
		time.Sleep(3 * time.Second)
		end()
		c := newFakeClient(t)
		_, end = r.run(l, c)
		defer end()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if c.versions != 0 {
			t.Errorf("view published before the service has a route: %+v", c.last)
		}
	})
}

func TestPublish_OverloadDelaysOnlyFrequentRouteChanges(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := newFakeClient(t)
		p, l, end := r.startUnrouted(c)
		defer end()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive), newInstance("j1", "s-00002", fleet.InstanceLive))
		l.setRoutes(routeTo("s-00001"))
		time.Sleep(5*time.Second + 100*time.Millisecond)
		l.setRoutes(routeTo("s-00002"))
		time.Sleep(2 * urgentPublishInterval)
		synctest.Wait()
		if _, reflects := p.ViewReflects("s", 3); !reflects || fmt.Sprint(c.picks()) != "[j1]" {
			t.Errorf("view does not reflect the route; picks = %s, want [j1]", c.picks())
		}
		c.saturate(true)
		time.Sleep(20 * time.Second)
		revisions, picks := []string{"s-00001", "s-00002"}, []string{"[i1]", "[j1]"}
		commit := uint64(3)
		for i := range routeTurnBurst + 1 {
			commit++
			l.setRoutes(routeTo(revisions[i%2]))
			time.Sleep(2 * urgentPublishInterval)
			synctest.Wait()
			reason, reflects := p.ViewReflects("s", commit)
			if want := i < routeTurnBurst; reflects != want || (fmt.Sprint(c.picks()) == picks[i%2]) != want {
				t.Errorf("change %d while shedding: picks = %s (%s), want it published: %v", i+1, c.picks(), reason, want)
			}
		}
		time.Sleep(routeTurnInterval + time.Second)
		synctest.Wait()
		if reason, reflects := p.ViewReflects("s", commit); !reflects || fmt.Sprint(c.picks()) != picks[routeTurnBurst%2] {
			t.Errorf("after its turn: picks = %s (%s), want the last change", c.picks(), reason)
		}
	})
}

func TestPublish_BatchesRapidRouteChanges(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p, l, end := r.startUnrouted(newFakeClient(t))
		defer end()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive), newInstance("j1", "s-00002", fleet.InstanceLive))
		l.setRoutes(routeTo("s-00001"))
		time.Sleep(5*time.Second + 100*time.Millisecond)
		reflects := func(commit uint64) bool {
			time.Sleep(routePublishInterval / 4)
			synctest.Wait()
			_, reflects := p.ViewReflects("s", commit)
			return reflects
		}
		woken := p.Changed()
		l.setRoutes(routeTo("s-00002"))
		if !reflects(3) {
			t.Error("first route change was delayed")
		}
		select {
		case <-woken:
		default:
			t.Error("Changed was not signaled")
		}
		l.setRoutes(routeTo("s-00001"))
		if reflects(4) {
			t.Error("second route change was not batched")
		}
		time.Sleep(routePublishInterval)
		if !reflects(4) {
			t.Error("second route change was not published after the window")
		}
	})
}

func TestFailover_PublishesWithdrawalOfLastInstance(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		c := newFakeClient(t)
		r.views = c
		l := r.startLeader()
		time.Sleep(5 * time.Second)
		l.stop()
		l = r.startLeader()
		defer l.stop()
		synctest.Wait()
		l.Withdraw("s", []string{"i1"})
		time.Sleep(2 * urgentPublishInterval)
		synctest.Wait()
		if e, named := c.last.Endpoint("i1"); named || c.last.Version.Epoch != 2 || c.last.Empty {
			t.Errorf("view = %+v with endpoint %+v, want epoch 2, no i1 and Empty unset", c.last, e)
		}
		if fmt.Sprint(c.picks()) != "[i1]" {
			t.Errorf("picks = %v, want the cached [i1]", c.picks())
		}
	})
}

func TestAlerts_OrphanedServiceIsNotDown(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p, l, end := r.startUnrouted(nil)
		defer end()
		l.fakeLeader.mu.Lock()
		l.deleted = true // as if the store had never had it
		l.fakeLeader.mu.Unlock()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
		time.Sleep(time.Minute)
		if alerts := p.ServiceAlerts("s"); len(alerts) > 0 {
			t.Errorf("alerts = %+v, want none", alerts)
		}
	})
}

func TestOutage_FailedRevisionLosesItsShare(t *testing.T) {
	for _, failure := range []fleet.InstanceState{fleet.InstanceUnhealthy, fleet.InstanceExited} {
		withFixture(t, func(r *fixture) {
			log := &splitLog{}
			e, l, end := r.startUnrouted(log)
			defer end()
			r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
			r.hosts.start(newInstance("i2", "s-00002", fleet.InstanceLive))
			route := routeTo("s-00001")
			route.Splits = append(route.Splits, routeTo("s-00002").Splits...)
			route.Splits[0].Percent, route.Splits[1].Percent = 75, 25
			l.setRoutes(route)
			want := func(when string, percent int) {
				t.Helper()
				time.Sleep(10 * time.Second)
				result := e.Compare(canary.Key{Service: "s", Revision: "s-00002", Baseline: "s-00001"}, canary.Options{})
				if result.Bypassed != (percent == 0 && failure == fleet.InstanceUnhealthy) {
					t.Errorf("%s, %s: Bypassed = %t", failure, when, result.Bypassed)
				}
				e.query("s", func(sh *shard) {
					_, alerts := sh.alerts.active[alertKey{"s", condition.RevisionBypassed.Reason}]
					if shares := sh.eval.View("s").Shares; shares[0].Percent != 100-percent || shares[1].Percent != percent || alerts != (percent == 0) {
						t.Errorf("%s, %s: shares = %+v, alert: %t", failure, when, shares, alerts)
					}
				})
			}
			want("healthy", 25)
			r.hosts.set("i2", failure)
			want("with the store", 25)
			l.outage.Store(true)
			want("without the store", 0)
			l.outage.Store(false)
			want("while the controller can roll back", 0)
			time.Sleep(rollbackGrace)
			want("while it has not", 0)
			l.outage.Store(true)
			r.hosts.set("i1", fleet.InstanceUnhealthy)
			want("when both have failed", 25)
			l.outage.Store(false)
			time.Sleep(rollbackGrace)
			r.hosts.set("i1", fleet.InstanceLive)
			time.Sleep(time.Minute)
			want("when the failure is no longer part of an outage", 25)
		})
	}
}

func TestFailover_FirstViewBypassesFailedRevision(t *testing.T) {
	withFixture(t, func(r *fixture) {
		_, l, end := r.startUnrouted(nil)
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
		r.hosts.start(newInstance("i2", "s-00002", fleet.InstanceLive))
		route := routeTo("s-00001")
		route.Splits = append(route.Splits, routeTo("s-00002").Splits...)
		route.Splits[0].Percent, route.Splits[1].Percent = 75, 25
		l.setRoutes(route)
		time.Sleep(10 * time.Second)
		unblock := l.blockCommits()
		l.outage.Store(true)
		r.hosts.set("i2", fleet.InstanceUnhealthy)
		time.Sleep(10 * time.Second)
		end()
		unblock()
		l.outage.Store(false)
		l.number++

		log := &splitLog{}
		_, end = r.run(l, log)
		defer end()
		if got := log.take(); got != "[s-00001=100]" {
			t.Errorf("the new leader published %s", got)
		}
	})
}

func TestRoutes_DoNotWaitForAnotherShard(t *testing.T) {
	withFixture(t, func(r *fixture) {
		e, l, end := r.startUnrouted(nil)
		defer end()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
		time.Sleep(10*time.Second + 100*time.Millisecond)
		state := e.currentLeaderState()
		busy := state.shards[(state.shardOf("s").number+1)%numShards]
		busy.post(busy.bulk, func() { time.Sleep(500 * time.Millisecond) })
		synctest.Wait()
		for _, revision := range []string{"s-00001", "s-00002"} { // all shards get these changes
			l.setRoutes(routeTo(revision))
			time.Sleep(urgentPublishInterval)
		}
		e.query("s", func(sh *shard) {
			if got := sh.services["s"].route.Splits[0].Revision; got != "s-00002" {
				t.Errorf("the shard has the route to %s", got)
			}
		})
	})
}

// Under overload, the view follows a new route with a delay, and meanwhile says nothing about the new revision's health.
func TestOutage_NewRevisionKeepsItsShare(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := newFakeClient(t)
		e, l, end := r.startUnrouted(c)
		defer end()
		r.hosts.start(newInstance("i1", "s-00001", fleet.InstanceLive))
		r.hosts.start(newInstance("i2", "s-00002", fleet.InstanceLive))
		route := routeTo("s-00001")
		l.setRoutes(route)
		time.Sleep(5 * time.Second)
		c.saturate(true)
		l.outage.Store(true)
		time.Sleep(20 * time.Second)
		l.outage.Store(false)
		route.Splits = slices.Concat(route.Splits, routeTo("s-00002").Splits)
		route.Splits[0].Percent, route.Splits[1].Percent = 75, 25
		l.setRoutes(route)
		for range 400 {
			time.Sleep(100 * time.Millisecond)
			var alerts bool
			e.query("s", func(sh *shard) { _, alerts = sh.alerts.active[alertKey{"s", condition.RevisionBypassed.Reason}] })
			result := e.Compare(canary.Key{Service: "s", Revision: "s-00002", Baseline: "s-00001"}, canary.Options{})
			if alerts || result.Bypassed {
				t.Fatalf("alert: %t, Bypassed: %t; want neither", alerts, result.Bypassed)
			}
		}
	})
}
