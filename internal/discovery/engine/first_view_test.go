package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// A leader that cannot reach the store still publishes verdict changes, so clients can have instances
// in rotation that the next leader does not find in the store.
func TestFailover_FirstViewKeepsInstancesThatWereNotStored(t *testing.T) {
	for name, tc := range map[string]struct {
		loadDelay, hostDelay time.Duration
		reportDelay          time.Duration // of the unstored instance only, as if it had its own host
		othersArrive         bool          // one other host reconnects every 1.5 s
	}{
		"host is connected":         {},
		"host reconnects":           {hostDelay: 2 * time.Second},
		"its host reconnects last":  {reportDelay: 2 * time.Second},
		"hosts keep arriving":       {hostDelay: 3 * confirmTimeout, othersArrive: true},
		"loading the state is slow": {loadDelay: 2 * confirmTimeout, hostDelay: 2*confirmTimeout + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(2)
				first := r.startLeader()
				time.Sleep(10 * time.Second)
				first.fake.blockCommits()
				r.hosts.run(3)
				time.Sleep(4 * time.Second)
				synctest.Wait()
				if v := first.View("s"); v.InRotation() != 3 {
					t.Fatalf("the first leader's view = %+v, want 3 in rotation", v)
				}
				first.stop()

				r.hosts.edit(func() { r.hosts.neverSeen = tc.hostDelay > 0 })
				time.AfterFunc(tc.hostDelay, func() { r.hosts.edit(func() { r.hosts.neverSeen = false }) })
				if tc.reportDelay > 0 {
					r.desired = 3
					r.hosts.run(2)
					time.AfterFunc(tc.reportDelay, func() { r.hosts.run(3) })
				}
				for delay := time.Second; tc.othersArrive && delay < tc.hostDelay; delay += 1500 * time.Millisecond {
					r.addIdleHostAfter(delay)
				}
				r.loadDelay = tc.loadDelay
				second := r.startLeader()
				defer second.stop()
				for deadline := time.Now().Add(tc.hostDelay + tc.reportDelay + 2500*time.Millisecond); second.View("s") == nil; {
					if time.Now().After(deadline) {
						t.Fatal("the second leader has published no view")
					}
					time.Sleep(10 * time.Millisecond)
				}
				if v := second.View("s"); v.InRotation() != 3 {
					t.Errorf("the second leader's first view has %d instances in rotation, want 3", v.InRotation())
				}
			})
		})
	}
}

func TestFailover_FirstViewOmitsReplacementsThatNoLeaderKnew(t *testing.T) {
	for name, tc := range map[string]struct {
		crashed        int // of four instances
		lastAnnounced  string
		wantInRotation int
	}{
		"one has crashed":                       {crashed: 1, lastAnnounced: "i4", wantInRotation: 3},
		"half have crashed":                     {crashed: 2, lastAnnounced: "i4", wantInRotation: 2},
		"most have crashed":                     {crashed: 3, lastAnnounced: "i4", wantInRotation: 4},
		"the first leader knew the replacement": {crashed: 1, lastAnnounced: "j1", wantInRotation: 4},
		"the host does not say":                 {crashed: 1, wantInRotation: 4},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.desired = 4
				r.hosts.run(4)
				first := r.startLeader()
				time.Sleep(10 * time.Second)
				first.stop()
				r.hosts.edit(func() {
					r.hosts.lastAnnounced = tc.lastAnnounced
					for i := range tc.crashed {
						replacement := r.hosts.all[i]
						replacement.ID = fmt.Sprint("j", i+1)
						r.hosts.all[i].State = fleet.InstanceExited
						r.hosts.all = append(r.hosts.all, replacement)
					}
				})
				second := r.startLeader()
				defer second.stop()
				for deadline := time.Now().Add(confirmTimeout); second.View("s") == nil; time.Sleep(10 * time.Millisecond) {
					if time.Now().After(deadline) {
						t.Fatal("the second leader has published no view")
					}
				}
				v := second.View("s")
				if crashed, _ := v.Endpoint("i1"); v.InRotation() != tc.wantInRotation || crashed.InRotation() {
					t.Errorf("the first view = %+v, want %d in rotation, without i1", v.Endpoints, tc.wantInRotation)
				}
				time.Sleep(confirmTimeout)
				if n := second.View("s").InRotation(); n != 4 {
					t.Errorf("later, %d instances are in rotation, want 4", n)
				}
			})
		})
	}
}

func TestFailover_WeightsAreUnknownUntilTheFirstView(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(10 * time.Second)
		first.stop()
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		second := r.startLeader()
		defer second.stop()
		time.Sleep(confirmTimeout / 2)
		synctest.Wait()
		if statuses, _ := second.InstanceStatuses("s"); len(statuses) != 2 || !statuses[0].WeightUnknown {
			t.Errorf("while the host is awaited, the statuses are %+v", statuses)
		}
		time.Sleep(confirmTimeout)
		synctest.Wait()
		if statuses, _ := second.InstanceStatuses("s"); statuses[0].WeightUnknown || statuses[0].PublishedWeight == 0 {
			t.Errorf("after the wait, the statuses are %+v", statuses)
		}
	})
}

func (r *fixture) addIdleHostAfter(delay time.Duration) {
	host := fleet.HostState{Host: fleet.Host{Name: fmt.Sprint("idle-", delay.Seconds()), Zone: "z"}, Connected: true, Reported: true}
	time.AfterFunc(delay, func() { r.hosts.edit(func() { r.hosts.idleHosts = append(r.hosts.idleHosts, host) }) })
}

func TestFailover_WaitForArrivingHostsIsLimited(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(10 * time.Second)
		first.stop()
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		for delay := time.Second; delay < (maxConfirmTicks+4)*time.Second; delay += time.Second {
			r.addIdleHostAfter(delay)
		}
		second := r.startLeader()
		defer second.stop()
		for deadline := time.Now().Add((maxConfirmTicks + 2) * time.Second); !second.PublishedAll() && time.Now().Before(deadline); {
			time.Sleep(100 * time.Millisecond)
		}
		if !second.PublishedAll() || second.View("s") == nil {
			t.Errorf("the second leader has published the directory: %t; and the view: %v", second.PublishedAll(), second.View("s"))
		}
	})
}

func TestFailover_FirstViewWaitsForVerdicts(t *testing.T) {
	const delay = 2 * maxConfirmTicks * time.Second
	for name, hinder := range map[string]func(*simFleet){
		"ticks are slow": func(f *simFleet) { time.AfterFunc(delay, f.leader.currentLeaderState().PauseTicks()) },
		"probers reconnect late": func(f *simFleet) {
			for name := range f.probers {
				f.net.partition(name, true)
				time.AfterFunc(confirmTimeout+2*time.Second, func() { f.net.partition(name, false) })
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, []string{"a"}, 2, 2, func(f *simFleet) {
				f.advance(20 * time.Second)
				f.leader.fake.blockCommits()
				f.zones.run(f.net, "b", 1)
				f.advance(15 * time.Second)
				if n := f.leader.View("s").InRotation(); n != 3 {
					t.Fatalf("the first leader has %d instances in rotation, want 3", n)
				}
				f.leader.stop()
				f.failOver()
				f.advance(time.Millisecond)
				hinder(f)
				for deadline := time.Now().Add(2 * delay); f.leader.View("s") == nil && time.Now().Before(deadline); {
					f.advance(100 * time.Millisecond)
					f.leader.currentLeaderState().shardOf("s").requestFlush()
				}
				if v := f.leader.View("s"); v == nil || v.InRotation() != 3 {
					t.Errorf("the second leader's first view = %+v, want 3 in rotation", v)
				}
			})
		})
	}
}
