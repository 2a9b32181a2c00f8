package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeClient applies each published view immediately and reports a load set by the test.
type fakeClient struct {
	t       *testing.T
	started time.Time

	mu        sync.Mutex
	load      slo.Load
	unacked   []string
	cache     *viewclient.CacheEntry
	last      *view.Service
	versions  int
	shed      time.Duration
	maxShed   time.Duration
	shedViews int                      // number of views with Shed set
	removedAt map[string]time.Duration // when each instance first left rotation
	addedAt   map[string]time.Duration // when each instance first entered rotation
}

func newFakeClient(t *testing.T) *fakeClient {
	return &fakeClient{t: t, started: time.Now(), removedAt: map[string]time.Duration{}, addedAt: map[string]time.Duration{}}
}

func (c *fakeClient) BeginTerm(view.Epoch)                        {}
func (c *fakeClient) Forget(string)                               {}
func (c *fakeClient) EndTerm()                                    {}
func (c *fakeClient) SlowPropagationByService() map[string]string { return nil }

func (c *fakeClient) StaleCallers(_ string, instances []string) (p routing.StaleCallers) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range instances {
		if e, _ := c.last.Endpoint(id); e.InRotation() {
			p.Reason = "the instance is still in the view"
		}
	}
	for _, client := range c.unacked {
		p.Add(1, func() string { return client })
	}
	return p
}

func (c *fakeClient) SampleLoad() slo.Load {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.load
}

func (c *fakeClient) saturate(enabled bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.load = (slo.Load{}); enabled {
		c.load.SendDelay = time.Second
	}
}

func (c *fakeClient) SetShedding(window time.Duration, _ string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shed, c.maxShed = window, max(c.maxShed, window)
}

func (c *fakeClient) Publish(v *view.Service, _ viewdiff.ChangeKind) {
	if v.Name == view.DirectoryName {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	change := viewdiff.NewChange(c.last, v)
	next, err := c.cache.Apply(change, time.Since(c.started))
	if err != nil {
		c.t.Errorf("cannot apply view: %v", err)
		return
	}
	c.cache, c.last = next, v
	c.versions++
	if v.Shed {
		c.shedViews++
	}
	now := time.Since(c.started)
	for id := range c.addedAt {
		if e, _ := v.Endpoint(id); !e.InRotation() && c.removedAt[id] == 0 {
			c.removedAt[id] = now
		}
	}
	for _, e := range v.Endpoints {
		if e.InRotation() && c.addedAt[e.ID] == 0 {
			c.addedAt[e.ID] = now
		}
	}
}

// picks returns the instances in the client's rotation.
func (c *fakeClient) picks() (ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.cache.Serving()
	if v == nil {
		return nil
	}
	for _, e := range v.Endpoints {
		if e.InRotation() {
			ids = append(ids, e.ID)
		}
	}
	return ids
}

func newInstance(id, revision string, s fleet.InstanceState) fleet.Instance {
	return fleet.Instance{ID: id, Service: "s", Revision: revision, Slot: revision + "." + id, Host: "a", Zone: "z", Address: "127.0.0.1:1", State: s}
}

func (h *fakeHost) start(all ...fleet.Instance) {
	h.edit(func() { h.all = append(h.all, all...) })
}

func TestShedding_DelaysOnlyDeferredChanges(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(40)
		c := newFakeClient(t)
		r.views = c
		l := r.startLeader()
		defer l.stop()
		time.Sleep(10*time.Second + 300*time.Millisecond)
		synctest.Wait()
		baseline := c.versions
		c.saturate(true)
		diedAt, startedAt := map[string]time.Duration{}, map[string]time.Duration{}
		for n := range 400 { // 40s with ten starts per second and an exit every 4s
			id := fmt.Sprintf("n%03d", n)
			r.hosts.start(newInstance(id, "s-00001", fleet.InstanceLive))
			startedAt[id] = time.Since(c.started)
			if n%40 == 39 {
				dead := fmt.Sprint("i", 1+n/40)
				r.hosts.set(dead, fleet.InstanceExited)
				diedAt[dead] = time.Since(c.started)
			}
			time.Sleep(100 * time.Millisecond)
		}
		synctest.Wait()
		if c.versions-baseline > 40 {
			t.Errorf("%d versions for 400 deferred and 10 urgent changes, want at most 40", c.versions-baseline)
		}
		if c.maxShed != slo.MaxBatchWindow || c.shed != slo.MaxBatchWindow || c.shedViews == 0 {
			t.Errorf("shed delay = %s (peak %s) in %d views, want MaxBatchWindow in at least one", c.shed, c.maxShed, c.shedViews)
		}
		if alerts := l.Alerts(); len(alerts) == 0 {
			t.Error("no alert while shedding")
		}
		c.saturate(false)
		time.Sleep(40 * time.Second)
		synctest.Wait()
		for id, at := range diedAt {
			if late := c.removedAt[id] - at; c.removedAt[id] == 0 || late > 100*time.Millisecond {
				t.Errorf("%s left the view %s after exiting, want at most 100ms", id, late)
			}
		}
		for id, at := range startedAt {
			// An addition waits for the next tick and then for the batch window.
			if late := c.addedAt[id] - at; c.addedAt[id] == 0 || late > slo.MaxBatchWindow+2*time.Second {
				t.Errorf("%s came into the view %s after it was live", id, late)
			}
		}
		if n := len(c.picks()); n != 430 || c.shed != 0 || c.last.Shed {
			t.Errorf("%d endpoints with shed delay %s, want 430 and no shedding", n, c.shed)
		}
	})
}

// switchingLeader is a leader that can switch its route to the second revision.
type switchingLeader struct {
	*fakeLeader
	switched atomic.Bool
}

func (l *switchingLeader) TakeRouteChanges(all bool) routing.Changes {
	if !l.switched.Load() {
		return l.fakeLeader.TakeRouteChanges(all)
	}
	return l.changesAt(2, all, routeTo("s-00002"))
}

func TestShedding_RolloutKeepsLiveEndpoints(t *testing.T) {
	for name, stop := range map[string]time.Duration{"drain after 15s": 15 * time.Second, "drain after 1s": time.Second, "kill": 0} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(3)
				first := r.startLeader() // only to acquire an epoch
				first.stop()
				c := newFakeClient(t)
				c.saturate(true)
				ctx, end := context.WithCancel(r.t.Context())
				l, done := &switchingLeader{fakeLeader: first.fake}, make(chan struct{})
				e := New(Config{Store: r.store, Bucket: r.bucket, Sources: onlyHosts(r.hosts), Publisher: c, Acks: c})
				go func() {
					defer close(done)
					e.Run(ctx, l, l)
				}()
				defer func() { <-done }()
				defer end()
				time.Sleep(20 * time.Second) // let the batch window reach its maximum
				// As in a mass deploy, other services take every turn.
				e.queryAll(func(sh *shard) { sh.publisher.routeTurns.SetBurst(0) })
				for i := range 3 {
					r.hosts.start(newInstance(fmt.Sprint("j", i+1), "s-00002", fleet.InstanceLive))
				}
				time.Sleep(5 * time.Second)
				l.switched.Store(true)
				time.Sleep(max(stop, time.Millisecond))
				for i := range 3 {
					if stop > 0 {
						r.hosts.set(fmt.Sprint("i", i+1), fleet.InstanceDraining)
					}
				}
				time.Sleep(stop / 2)
				ended := time.Now()
				for i := range 3 {
					r.hosts.set(fmt.Sprint("i", i+1), fleet.InstanceExited)
				}
				var without time.Duration // time without a live endpoint
				for range 800 {
					time.Sleep(50 * time.Millisecond)
					synctest.Wait()
					live := 0
					for _, id := range c.picks() {
						if id[0] == 'j' {
							live++
						}
					}
					if live == 0 {
						without = time.Since(ended)
					}
				}
				if without > 1100*time.Millisecond { // the route change may take one tick
					t.Errorf("client had no live endpoint for %s", without)
				}
			})
		})
	}
}

func TestMetrics_WaitForAllBusyShardsAtOnce(t *testing.T) {
	const work = time.Second
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		time.Sleep(10 * time.Second)
		state := l.currentLeaderState()
		resume := state.PauseTicks()
		for _, sh := range slices.Backward(state.shards[:]) { // each starts new work just before the previous one finishes
			go func() {
				for sh.query(func(*shard) { time.Sleep(work) }) {
				}
			}()
			time.Sleep(time.Millisecond)
		}
		start := time.Now()
		if _, err := r.promRegistry.Gather(); err != nil || time.Since(start) > 4*work {
			t.Errorf("Gather took %s and returned %v, want at most %s", time.Since(start), err, 4*work)
		}
		resume()
		l.stop()
	})
}
