package controller

import (
	"fmt"
	"maps"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestHostIndex_MatchesFullScan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		hosts, names := &changingHosts{}, []string{"x", "y", "z"}
		for _, name := range []string{"a", "b", "c"} {
			hosts.states = append(hosts.states, fleet.HostState{Host: fleet.Host{Name: name}})
		}
		index, serial := newHostIndex(hosts), 0
		for range 20 {
			for range rapid.IntRange(0, 3).Draw(t, "reports") {
				hosts.report(rapid.IntRange(0, 2).Draw(t, "host"), func(list []*fleet.Instance) []*fleet.Instance {
					id := fmt.Sprint(rapid.IntRange(0, 4).Draw(t, "id"))
					list = slices.DeleteFunc(list, func(i *fleet.Instance) bool { return i.ID == id })
					if serial++; rapid.Bool().Draw(t, "present") {
						list = append(list, &fleet.Instance{ID: id, Slot: id, Service: rapid.SampledFrom(names).Draw(t, "service"), Restarts: serial})
					}
					return list
				})
			}
			index.refresh()
			want := map[string][]fleet.Instance{}
			for _, h := range hosts.states {
				for _, i := range h.Instances {
					want[i.Service] = append(want[i.Service], *i)
				}
			}
			for _, name := range names {
				if got := index.reports(name); !reflect.DeepEqual(got, service.NewReports(want[name])) {
					t.Fatalf("instances of %s = %v, want %v", name, got.All, want[name])
				}
			}
			if got := index.serviceNames(); len(got) != len(want) {
				t.Fatalf("services = %v, want %d", got, len(want))
			}
		}
	})
}

func TestHostUsage_MatchesFullScan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		cache, hosts, stored := newStoreCache(""), []string{"a", "b", "c"}, map[store.Key]store.Document{}
		for version := uint64(1); version <= 20; version++ {
			name := rapid.SampledFrom([]string{"x", "y"}).Draw(t, "service")
			r := service.Revision{Service: name, Number: rapid.Int32Range(1, 2).Draw(t, "number")}
			r.Name, r.Template.Resources.MemoryBytes = workload.RevisionName(name, r.Number), rapid.Int64Range(0, 2).Draw(t, "memory")
			for _, host := range rapid.SliceOfN(rapid.SampledFrom(hosts), 0, 4).Draw(t, "hosts") {
				r.Slots = append(r.Slots, service.Slot{Host: host})
			}
			w := rapid.SampledFrom([]store.Write{
				putRevision(service.Doc[service.Revision]{Value: r}), deleteDoc(service.KindRevision, r.Name, 0),
				putKey(key(service.KindCatalog.Name, name), 0, service.Catalog{Latest: r.Name}), putKey(key(service.KindCatalog.Name, name), 0, service.Catalog{Warm: r.Name}),
			}).Draw(t, "write")
			change := store.Change{Document: store.Document{Key: w.Key, Version: version, Body: w.Body}, Deleted: w.Delete}
			if stored[w.Key] = change.Document; w.Delete {
				delete(stored, w.Key)
			}
			if rapid.Bool().Draw(t, "reload") {
				cache.loadDocuments(slices.Collect(maps.Values(stored)), version)
			} else {
				cache.applyCommit(store.Commit{Sequence: version, Changes: []store.Change{change}})
			}
			slots, reservations := map[string]int{}, service.NewReservations()
			for _, s := range cache.serviceSnapshots() {
				reservations.AddService(s)
				for _, r := range s.Revisions {
					for _, slot := range r.Value.Slots {
						slots[slot.Host]++
					}
				}
			}
			if got := cache.usage.assignedSlots(); !maps.Equal(got, slots) {
				t.Fatalf("slots = %v, want %v", got, slots)
			}
			if got := cache.usage.copyReservations(); !reflect.DeepEqual(got, reservations) {
				t.Fatalf("reservations = %v, want %v", got, reservations)
			}
		}
	})
}

func TestHostIndex_KeepsNoCopyThatNobodyReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		term, _ := regionTerm(t, 5, 995)
		first := weak.Make(term.cluster.clusterState().Reports("s1"))
		runtime.GC()
		if first.Value() != nil {
			t.Error("the copy has survived a garbage collection")
		}
		if n := len(term.cluster.clusterState().InstancesOf("s1")); n != 995 {
			t.Errorf("the next copy has %d instances, want 995", n)
		}
	})
}

func TestClusterState_ReadsOnlyChangedHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		term, hosts := regionTerm(t, 5, 995)
		before := term.cluster.clusterState()
		small, large := before.Reports("s0"), before.Reports("s1")
		hosts.read = 0
		hosts.touch(len(hosts.states)) // the second instance of the first host belongs to s1
		after := term.cluster.clusterState()
		if hosts.read != 1 || after.Reports("s0") != small || after.Reports("s1") == large || before.Reports("s1") != large {
			t.Errorf("read %d hosts; want 1, and new reports only for s1 in the new state", hosts.read)
		}
	})
}

func TestUnhealthyHosts_LargeFleetDoesNotWaitForVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tr hostTracker
		hosts := map[string]fleet.HostState{}
		var all []fleet.Instance
		for i := range largeFleet {
			name := fmt.Sprint("h", i)
			x := fleet.Instance{ID: name, Service: "s", Address: "a", State: fleet.InstanceLive}
			hosts[name], all = fleet.HostState{Instances: []*fleet.Instance{&x, &x}}, append(all, x)
		}
		// assess returns how long a caller waits, and the number of unhealthy hosts that it sees.
		assess := func(ejected string) (time.Duration, int) {
			start := time.Now()
			got := tr.unhealthyHosts(&hostTable{hosts: hosts}, &service.ClusterState{
				Observer: fakeInstances{all: all, ejected: ejected}, Hosts: hosts,
			})
			return time.Since(start), len(got)
		}
		if _, n := assess("h3"); n != 1 {
			t.Fatalf("%d hosts are unhealthy at first, want 1", n)
		}
		for _, want := range []int{1, 0} { // the first call starts the refresh
			time.Sleep(2 * unhealthyRefreshInterval)
			if waited, n := assess(""); waited != 0 || n != want {
				t.Errorf("waited %s for %d unhealthy hosts, want %d at once", waited, n, want)
			}
		}
		time.Sleep(2 * maxUnhealthyAge)
		if _, n := assess("h3"); n != 1 {
			t.Errorf("%d hosts are unhealthy after a long pause, want 1", n)
		}
	})
}

func TestRestingServices_EndRestWhenPlanMayChange(t *testing.T) {
	editFirst := func(edit func(*fleet.Instance)) func(*leaderTerm, *changingHosts) {
		return func(_ *leaderTerm, h *changingHosts) {
			h.report(0, func(list []*fleet.Instance) []*fleet.Instance {
				list[0] = reportedAgain(*list[0])
				edit(list[0])
				return list
			})
		}
	}
	commit := func(w store.Write) func(*leaderTerm, *changingHosts) {
		return func(term *leaderTerm, _ *changingHosts) {
			term.cache.applyCommit(store.Commit{Sequence: 1000, Changes: []store.Change{{Document: store.Document{Key: w.Key, Version: 1000, Body: w.Body}}}})
		}
	}
	for name, c := range map[string]struct {
		change  func(*leaderTerm, *changingHosts)
		resting bool
	}{
		"restart":       {editFirst(func(i *fleet.Instance) { i.ID, i.Restarts = "new", 1 }), true},
		"crash loop":    {change: editFirst(func(i *fleet.Instance) { i.EarlyExits = 5 })},
		"other slot":    {change: editFirst(func(i *fleet.Instance) { i.Slot = "s0-00001.999" })},
		"other service": {change: editFirst(func(i *fleet.Instance) { i.Service = "other" })},
		"new records":   {change: commit(putKey(key(service.KindDesired.Name, "s0"), 0, service.Desired{Service: "s0"}))},
		"drain":         {change: commit(putKey(key(service.KindHost.Name, "host-0000"), 0, fleet.Host{Draining: true}))},
		"time limit":    {change: func(*leaderTerm, *changingHosts) { time.Sleep(maxRest) }},
		"silent host": {change: func(_ *leaderTerm, h *changingHosts) {
			h.states[0].SinceLastSeen = fleet.UnreachableAfter
			time.Sleep(heartbeatPollInterval)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				term, hosts := regionTerm(t, 100)
				resting := func() bool { return term.reconciler.resting.has(term.cache.snapshot("s0"), term.cluster.observe()) }
				if term.reconciler.planWork(term.cache.snapshot("s0"), term.cluster.observe()); !resting() {
					t.Fatal("a steady service does not rest")
				}
				if c.change(term, hosts); resting() != c.resting {
					t.Errorf("resting = %v, want %v", !c.resting, c.resting)
				}
			})
		})
	}
}

// fakeInstances reports all for every service. Each verdict takes a millisecond.
type fakeInstances struct {
	service.ReportsOnly
	all     []fleet.Instance
	ejected string
}

func (o fakeInstances) Reports(string) *service.Reports { return service.NewReports(o.all) }

func (fakeInstances) Failing(_, _ string) bool { return false }

func (o fakeInstances) Ejected(_, id string) bool {
	time.Sleep(time.Millisecond)
	return id == o.ejected
}
