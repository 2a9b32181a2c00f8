package engine

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

var threeZones = []string{"a", "b", "c"}

func (f *simFleet) advance(d time.Duration) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
}

// setProfile stores the default contract with capability profile p.
func (f *simFleet) setProfile(p eligibility.SignalSet) {
	f.t.Helper()
	c := eligibility.DefaultContract()
	c.Profile = p
	f.setContract(c)
}

func TestProbes_NewInstancesBecomeEligibleQuickly(t *testing.T) {
	withFleet(t, threeZones, 4, 2, func(f *simFleet) {
		f.advance(4 * time.Second)
		if c := f.counts(); c[view.Eligible] != 12 {
			t.Errorf("verdicts = %v, want all eligible", c)
		}
	})
}

func TestProbers_AllUnreachableAlertsWithoutEjecting(t *testing.T) {
	withFleet(t, threeZones, 5, 2, func(f *simFleet) {
		f.setProfile(eligibility.SignalSet{Probe: true})
		f.advance(30 * time.Second)
		assigned, version := f.storedAssignment()
		f.net.partition("p-c2", true)
		f.advance(1500 * time.Millisecond) // cut off the others before p-c2 is declared unreachable
		for name := range f.probers {
			f.net.partition(name, true)
		}
		f.advance(2 * time.Minute)
		f.wantNoEjections()
		if c := f.counts(); c[view.Unknown] != 15 {
			t.Errorf("verdicts = %v, want all unknown", c)
		}
		if now, again := f.storedAssignment(); cmp.Diff(assigned, now) != "" || again != version {
			t.Errorf("assignment changed from version %d to %d with all probers unreachable:\n%s", version, again, cmp.Diff(assigned, now))
		}
		want := map[string]string{"probers": "p-a1, p-a2, p-b1, p-b2, p-c1, p-c2", "unknown": "15", "total": "15"}
		if a := f.leader.Alerts(); len(a) != 1 || a[0].Reason != condition.AllProbersUnreachable.Reason || !maps.Equal(a[0].Details, want) {
			t.Errorf("alerts = %v", a)
		}
		if !f.log.has(`probers="[p-a1 p-a2 p-b1 p-b2 p-c1 p-c2]"`) {
			t.Error("log does not list the unreachable probers")
		}
		for name := range f.probers {
			f.net.partition(name, false)
		}
		f.advance(20 * time.Second)
		if c := f.counts(); c[view.Eligible] != 15 || len(f.leader.Alerts()) != 0 {
			t.Errorf("after recovery: verdicts = %v, alerts = %v, want all eligible and no alerts", c, f.leader.Alerts())
		}
	})
}

func TestProbers_AllTimingOutAreSuspect(t *testing.T) {
	withFleet(t, threeZones, 6, 2, func(f *simFleet) {
		f.setProfile(eligibility.SignalSet{Probe: true})
		f.advance(30 * time.Second)
		for name := range f.probers {
			f.net.setFault(name, "hangs")
		}
		f.advance(30 * time.Second)
		if got := f.suspects(); len(got) != 6 {
			t.Errorf("suspects = %v, want all 6", got)
		}
		for name := range f.probers {
			if !slices.ContainsFunc(f.leader.Alerts(), func(a condition.Alert) bool { return strings.Contains(a.Details["prober"]+a.Details["probers"], name) }) {
				t.Errorf("no alert mentions %s: %q", name, f.leader.Alerts())
			}
		}
		if !slices.ContainsFunc(f.leader.Alerts(), func(a condition.Alert) bool { return a.Is(condition.AllProbersSuspect) }) {
			t.Errorf("nobody is paged: %q", f.leader.Alerts())
		}
		f.advance(2 * time.Minute)
		f.wantNoEjections()
		if c := f.counts(); c[view.Unknown] != 18 {
			t.Errorf("verdicts = %v, want all unknown", c)
		}
	})
}

func TestIngestOutage_DoesNotEject(t *testing.T) {
	withFleet(t, threeZones, 5, 2, func(f *simFleet) {
		f.advance(30 * time.Second)
		for name := range f.probers {
			f.net.partition(name, true)
		}
		f.zones.edit(func(hosts []fleet.HostState) {
			for i := range hosts {
				hosts[i].SinceLastSeen = time.Minute
			}
		})
		f.advance(2 * time.Minute)
		f.wantNoEjections()
		if c := f.counts(); c[view.Unknown] != 15 {
			t.Errorf("verdicts = %v, want all unknown", c)
		}
	})
}

func TestProbers_FirewalledProberIsSuspect(t *testing.T) {
	for _, probers := range []int{1, 2} {
		t.Run(fmt.Sprint(probers, " probers per zone"), func(t *testing.T) {
			withFleet(t, threeZones, 6, probers, func(f *simFleet) {
				f.advance(30 * time.Second)
				f.net.setFault("p-b1", "refuses")
				f.advance(time.Minute)
				f.wantNoEjections()
				if got := f.suspects(); !slices.Equal(got, []string{"p-b1"}) {
					t.Errorf("suspects = %v, want [p-b1]", got)
				}
				if c := f.counts(); c[view.Eligible] != 18 {
					t.Errorf("verdicts = %v, want all eligible", c)
				}
				if a := f.leader.Alerts(); len(a) != 1 || a[0].Reason != condition.ProberSuspect.Reason || a[0].Details["prober"] != "p-b1" || !strings.HasPrefix(a[0].Details["cause"], "6 of") {
					t.Errorf("alerts = %q, want ProberSuspect for p-b1", a)
				}
				f.net.setFault("p-b1", "")
				f.advance(20 * time.Second)
				if got := f.suspects(); len(got) != 0 {
					t.Errorf("suspects = %v, want none", got)
				}
			})
		})
	}
}

func TestProbers_LateFailuresDoNotCountAfterRecovery(t *testing.T) {
	withFleet(t, []string{"a"}, 6, 0, func(f *simFleet) {
		f.advance(10 * time.Second)
		s, err := f.leader.ConnectProber("p", "a")
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		var number uint64
		report := func(result eligibility.ProbeResult, ids string) {
			var results []scheduler.ProbeResult
			for id := range strings.FieldsSeq(ids) {
				results = append(results, scheduler.ProbeResult{Instance: f.status(id).NumericID, Result: result})
			}
			number++
			s.Submit(number, results)
		}
		for _, result := range []eligibility.ProbeResult{eligibility.Good, eligibility.Refused} {
			for range 30 {
				report(result, "a1 a2 a3 a4 a5 a6")
				f.advance(time.Second)
			}
		}
		if len(f.suspects()) != 1 {
			t.Fatal("the prober is not suspect")
		}
		report(eligibility.Good, "a2 a3 a4 a5 a6")
		f.advance(time.Second)
		report(eligibility.Refused, "a1")
		f.advance(2 * time.Second)
		f.wantNoEjections()
	})
}

func TestProbers_FirewalledProberWithFewTargetsAlerts(t *testing.T) {
	withFleet(t, threeZones, 1, 1, func(f *simFleet) {
		for _, fault := range []string{"", "refuses", ""} {
			f.net.setFault("p-b1", fault)
			f.advance(time.Minute)
			alerts := f.leader.Alerts()
			if raised := len(alerts) == 1 && alerts[0].Reason == condition.ProberSuspect.Reason; raised != (fault != "") {
				t.Errorf("with the fault %q, the alerts are %q", fault, alerts)
			}
		}
	})
}

func TestProbers_NotSuspectIfInstancesAnswer(t *testing.T) {
	withFleet(t, []string{"a"}, 6, 1, func(f *simFleet) {
		c := eligibility.DefaultContract()
		c.Check = &eligibility.ProbeCheck{Kind: "http", Path: "/nope"}
		f.advance(30 * time.Second)
		for i := range 6 {
			f.net.set(instanceOf("a", i).Address, "fails /nope")
		}
		f.setContract(c)
		f.advance(time.Minute)
		if got := f.suspects(); len(got) != 0 {
			t.Errorf("suspects = %v, want none", got)
		}
		if s := f.status("a1"); s.Rule != eligibility.FailingProbes || s.PublishedWeight == 0 || !strings.Contains(s.FailingCheck, "/nope") {
			t.Errorf("a1 is %v with weight %d, and fails the check %q", s.Rule, s.PublishedWeight, s.FailingCheck)
		}
	})
}

func TestAlerts_NoHealthyInstancesFollowsItsCause(t *testing.T) {
	withFleet(t, []string{"a"}, 3, 1, func(f *simFleet) {
		f.advance(30 * time.Second)
		c := eligibility.DefaultContract()
		c.Check = &eligibility.ProbeCheck{Kind: "http", Path: "/nope"}
		f.setContract(c)
		for _, fault := range []string{"fails", "hangs"} { // the verdicts and the view stay the same
			for i := range 3 {
				f.net.set(instanceOf("a", i).Address, fault)
			}
			f.advance(10 * time.Minute)
			alerts, check := f.leader.ServiceAlerts("s"), f.status("a1").FailingCheck
			i := slices.IndexFunc(alerts, func(a alert.Alert) bool { return a.Reason == condition.NoHealthyInstances.Reason })
			if i < 0 || check == "" || strings.Contains(alerts[i].Details["cause"], "503") != (fault == "fails") {
				t.Errorf("%s: alerts = %v, want the cause %q", fault, alerts, check)
			}
		}
	})
}

// withFewTargets runs f with three instances per zone, too few to mark a prober as suspect. After
// blockProbers, all dials by zone b's probers are refused.
func withFewTargets(t *testing.T, f func(f *simFleet, blockProbers func())) {
	t.Helper()
	for _, probers := range []int{1, 2} {
		t.Run(fmt.Sprint(probers, " probers per zone"), func(t *testing.T) {
			withFleet(t, threeZones, 3, probers, func(fl *simFleet) {
				f(fl, func() {
					for i := range probers {
						fl.net.setFault(fmt.Sprintf("p-b%d", i+1), "refuses")
					}
				})
			})
		})
	}
}

func TestProbes_RefusalsOverruledByTraffic(t *testing.T) {
	withFewTargets(t, func(f *simFleet, blockProbers func()) {
		r, second := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		calls := func(seconds int) {
			for range seconds {
				second++
				var seen []outcome.Observation
				for i, x := range []string{"a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"} {
					o := outcome.Observation{Instance: x, OK: 20}
					if (second+uint64(i))%5 == 0 { // 1% errors on every instance
						o.OK, o.Failed = 19, 1
					}
					seen = append(seen, o)
				}
				r.submit(second, seen)
				f.advance(time.Second)
			}
		}
		calls(60)
		blockProbers()
		calls(60)
		f.wantNoEjections()
		for _, x := range []string{"b1", "b2", "b3"} {
			if s := f.status(x); s.Verdict != view.Eligible || s.Rule != eligibility.ProbesOverruled {
				f.t.Errorf("%s is %v (%v), want probes-overruled:\n%s", x, s.Verdict, s.Rule, strings.Join(s.Explanation.Signals, "\n"))
			}
		}
		if got := f.suspects(); len(got) != 0 {
			f.t.Errorf("suspects = %v, want none", got)
		}
	})
}

func TestProbes_RefusalsWithoutTrafficTripGuard(t *testing.T) {
	withFewTargets(t, func(f *simFleet, blockProbers func()) {
		f.advance(90 * time.Second)
		blockProbers()
		f.advance(10 * time.Second)
		for _, x := range []string{"b1", "b2", "b3"} {
			s := f.status(x)
			if s.Rule != eligibility.ProbeConnectionRefused || !slices.Contains(s.Explanation.Signals, "self-report: ready") {
				f.t.Errorf("%s is %v (%v), want probe-connection-refused:\n%s", x, s.Verdict, s.Rule, strings.Join(s.Explanation.Signals, "\n"))
			}
			if e, _ := f.leader.View("s").Endpoint(x); !e.InRotation() {
				f.t.Errorf("guard did not keep %+v in rotation", e)
			}
		}
		if c := f.counts(); c[view.Eligible] != 6 {
			f.t.Errorf("verdicts = %v, want 6 eligible", c)
		}
	})
}

func TestProbes_LiveInstancesServeIfNonePasses(t *testing.T) {
	for name, profile := range map[string]eligibility.SignalSet{
		"all signals": eligibility.DefaultContract().Profile, "probes only": {Probe: true},
	} {
		for _, fault := range []string{"refuses", "hangs", "partitioned"} {
			t.Run(name+"/"+fault, func(t *testing.T) {
				withFleet(t, []string{"a"}, 2, 1, func(f *simFleet) {
					f.setProfile(profile)
					f.advance(30 * time.Second)
					f.net.setFault("p-a1", fault)
					f.net.partition("p-a1", fault == "partitioned")
					f.zones.edit(func(hosts []fleet.HostState) {
						hosts[0].Instances, hosts[0].RecentlyExited = []*fleet.Instance{instanceOf("a", 2)}, []string{"a1", "a2"}
					})
					f.advance(5 * time.Second)
					for range 60 {
						f.advance(time.Second)
						if e, _ := f.leader.View("s").Endpoint("a3"); !e.InRotation() {
							f.t.Fatalf("the only instance is not in rotation: %+v", f.status("a3"))
						}
					}
				})
			})
		}
	}
}

func TestProbes_UnassignedResultsAreDiscarded(t *testing.T) {
	withFleet(t, threeZones, 2, 1, func(f *simFleet) {
		f.advance(10 * time.Second)
		s, err := f.leader.ConnectProber("p-liar", "z") // zone z has no instances
		if err != nil {
			t.Fatal(err)
		}
		f.advance(2 * time.Second)
		victim := f.status("a1")
		for number := range uint64(20) {
			if !s.Submit(number+1, []scheduler.ProbeResult{{Instance: victim.NumericID, Result: eligibility.Refused}}) {
				t.Fatal("stream closed")
			}
			s.Submit(number+1, []scheduler.ProbeResult{{Instance: victim.NumericID, Result: eligibility.Refused}}) // duplicate
			f.advance(time.Second)
		}
		got := f.leader.currentLeaderState().counters.Discarded.Counts()
		if got[evidence.NotAssigned] != 20 || got[outcome.Repeated] != 20 {
			t.Errorf("discarded = %v, want 20 unassigned and 20 repeated", got)
		}
		f.wantNoEjections()
		s.Close()
	})
}

func TestProbes_ClosedPortEjectedWithinInterval(t *testing.T) {
	for _, probers := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(probers, " probers per zone"), func(t *testing.T) {
			// With fewer instances, the closed ports could be most of one prober's targets, and make it suspect.
			withFleet(t, []string{"a"}, 24, probers, func(f *simFleet) {
				f.advance(30 * time.Second)
				for i := range 5 {
					x := instanceOf("a", i)
					f.net.set(x.Address, "closed")
					closed := time.Now()
					for f.status(x.ID).Rule != eligibility.ProbeConnectionRefused {
						f.advance(100 * time.Millisecond)
						if time.Since(closed) > 6*time.Second { // the probe interval plus one tick
							t.Fatalf("%s is still %v (%v) after %s", x.ID, f.status(x.ID).Verdict, f.status(x.ID).Rule, time.Since(closed))
						}
					}
				}
				if c := f.counts(); c[view.Eligible] != 19 {
					t.Errorf("verdicts = %v, want 19 eligible", c)
				}
			})
		})
	}
}

// reportTraffic reports perSecond requests to each instance for the given seconds, or until the condition
// holds. A closed port is reported as refused once and then gets no traffic.
func (f *simFleet) reportTraffic(r *ClientReceiver, number *uint64, perSecond uint32, seconds int, until func() bool) {
	f.t.Helper()
	for range seconds {
		var seen []outcome.Observation
		all, _ := f.leader.InstanceStatuses("s")
		for _, x := range all {
			f.net.mu.Lock()
			closed, reported := f.net.ports[x.Address] == "closed", f.net.ports["reported "+x.Address] != ""
			f.net.ports["reported "+x.Address] = map[bool]string{true: "once", false: ""}[closed]
			f.net.mu.Unlock()
			switch {
			case !closed:
				seen = append(seen, outcome.Observation{Instance: x.ID, OK: perSecond})
			case !reported:
				seen = append(seen, outcome.Observation{Instance: x.ID, Failed: 1, Refused: 1})
			}
		}
		*number++
		r.submit(*number, seen)
		for range 10 {
			f.advance(100 * time.Millisecond)
			if until != nil && until() {
				return
			}
		}
	}
}

func TestProbes_ClosedPortEjectedAtRelaxedInterval(t *testing.T) {
	withFleet(t, []string{"a"}, 12, 2, func(f *simFleet) {
		r, number := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		f.reportTraffic(r, &number, 20, 60, nil)
		for i := range 12 {
			if x := f.target(instanceOf("a", i).ID); x.Interval != scheduler.MaxRelaxedSeconds*time.Second {
				t.Errorf("probe interval of %s = %s, want the relaxed interval", instanceOf("a", i).ID, x.Interval)
			}
		}
		for i := range 4 {
			x := instanceOf("a", i)
			f.net.set(x.Address, "closed")
			closed := time.Now()
			f.reportTraffic(r, &number, 20, 11, func() bool { return f.status(x.ID).Rule == eligibility.ProbeConnectionRefused })
			if took := time.Since(closed); took > 10*time.Second {
				t.Errorf("%s is %v by %v after %s:\n%s", x.ID, f.status(x.ID).Verdict, f.status(x.ID).Rule, took, strings.Join(f.status(x.ID).Explanation.Signals, "\n"))
			}
		}
	})
}

func TestProbes_FailuresOverruledByTraffic(t *testing.T) {
	withProbedFleet(t, "/ready", []string{"a"}, 3, 2, func(f *simFleet) {
		r, number := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		f.reportTraffic(r, &number, 20, 30, nil)
		f.net.set(instanceOf("a", 0).Address, "fails")
		f.reportTraffic(r, &number, 20, 60, nil)
		f.wantNoEjections()
		s := f.status("a1")
		if s.Verdict != view.Eligible || s.Rule != eligibility.ProbesOverruled || !strings.Contains(s.Explanation.Reason, "client requests succeed (99") {
			t.Errorf("a1 is %v (%v), want probes-overruled: %s", s.Verdict, s.Rule, s.Explanation.Reason)
		}
		if all := strings.Join(s.Explanation.Signals, "\n"); !strings.Contains(all, "p-a1 failed") || !strings.Contains(all, "failed: GET /ready returned 503 Service Unavailable") || !strings.Contains(all, "using http /ready") {
			t.Errorf("unexpected signals:\n%s", all)
		}
	})
}

func TestProbes_DecideForIdleService(t *testing.T) {
	withProbedFleet(t, "/ready", []string{"a"}, 3, 2, func(f *simFleet) {
		f.advance(20 * time.Second)
		if all := strings.Join(f.status("a1").Explanation.Signals, "\n"); !strings.Contains(all, "p-a2 passed") {
			t.Errorf("unexpected signals:\n%s", all)
		}
		f.net.set(instanceOf("a", 0).Address, "hangs")
		start := time.Now()
		for f.status("a1").Rule != eligibility.FailingProbes {
			f.advance(100 * time.Millisecond)
			if time.Since(start) > 15*time.Second { // 10s to detect plus 5s of damping
				t.Fatalf("a1 is %v (%v), want failing-probes", f.status("a1").Verdict, f.status("a1").Rule)
			}
		}
		if all := strings.Join(f.status("a1").Explanation.Signals, "\n"); !strings.Contains(all, "timed out") {
			t.Errorf("unexpected signals:\n%s", all)
		}
		if c := f.counts(); c[view.Eligible] != 2 {
			t.Errorf("verdicts = %v, want 2 eligible", c)
		}
		out := time.Now()
		f.net.set(instanceOf("a", 0).Address, "open")
		for f.status("a1").Verdict != view.Eligible {
			f.advance(time.Second)
			if time.Since(out) > 2*time.Minute {
				t.Fatal("a1 did not recover")
			}
		}
		if back := time.Since(out); back < 30*time.Second {
			t.Errorf("a1 recovered after %s, want at least 30s", back)
		}
	})
}

func TestAssignment_SoleAndCrossZoneProbers(t *testing.T) {
	withFleet(t, threeZones, 3, 0, func(f *simFleet) {
		f.startProber("p-a1", "a")
		f.startProber("p-b1", "b")
		f.startProber("p-b2", "b")
		f.advance(25 * time.Second)
		for id, want := range map[string]string{"a1": "probed by p-a1 (sole prober); every 5s using tcp", "b1": "probed by p-b1, p-b2; every 5s using tcp", "c1": "probed by p-a1 (from zone a); every 5s using tcp"} {
			if classes := f.status(id).Explanation.Signals; classes[len(classes)-1] != want {
				t.Errorf("last signal of %s = %q, want %q", id, classes[len(classes)-1], want)
			}
		}
		if c := f.counts(); c[view.Eligible] != 9 {
			t.Errorf("verdicts = %v, want all eligible", c)
		}
		all, _, _ := f.leader.Probers()
		if len(all) != 3 || all[0].Targets != 6 || all[0].CrossZone != 3 || all[1].Targets != 3 || all[1].CrossZone != 0 {
			t.Errorf("unexpected target counts: %+v", all)
		}
		f.net.set(instanceOf("c", 0).Address, "closed")
		f.advance(6 * time.Second)
		if s := f.status("c1"); s.Rule != eligibility.ProbeConnectionRefused {
			t.Errorf("c1 is %v (%v), want probe-connection-refused", s.Verdict, s.Rule)
		}
	})
}

func TestProbers_SelfReportSufficesWithoutAny(t *testing.T) {
	withFleet(t, threeZones, 2, 0, func(f *simFleet) {
		f.advance(3 * time.Second)
		if c := f.counts(); c[view.Eligible] != 6 {
			t.Errorf("verdicts = %v, want all eligible", c)
		}
		if got := f.status("a1").Explanation.Signals[0]; got != "probes: no prober is running" {
			t.Errorf("probe signal = %q, want no probers", got)
		}
		f.startProber("p-a1", "a")
		f.advance(8 * time.Second)
		if got := f.status("c1").Explanation.Signals[0]; !strings.Contains(got, "p-a1 passed") {
			t.Errorf("probe signal = %q, want a good result from p-a1", got)
		}
		if c := f.counts(); c[view.Eligible] != 6 {
			t.Errorf("verdicts = %v, want all eligible", c)
		}
		f.stopProber("p-a1")
		f.advance(scheduler.ForgetAfter + time.Minute)
		if got := f.status("c1").Explanation.Signals[0]; got != "probes: no prober is running" {
			t.Errorf("probe signal = %q, want no probers", got)
		}
		f.wantNoEjections()
	})
}

// storedAssignment returns the targets by prober that follow from the stored probers, and the highest
// assignment version.
func (f *simFleet) storedAssignment() (targets map[string]string, version uint64) {
	f.t.Helper()
	docs, _, err := f.store.List(f.t.Context(), store.Query{Kind: scheduler.KindProber.Name})
	if err != nil {
		f.t.Fatal(err)
	}
	var probers, instances []scheduler.Node
	for _, d := range docs {
		var r scheduler.ProberRecord
		if err := json.Unmarshal(d.Body, &r); err != nil {
			f.t.Fatal(err)
		}
		if version = max(version, r.Version); !r.Inactive && !r.Expired {
			probers = append(probers, scheduler.Node{ID: r.Name, Zone: r.Zone})
		}
	}
	targets = map[string]string{}
	all := f.leader.instances("s")
	f.leader.inspect("s", func(t *shard) {
		for _, x := range all {
			if len(f.target(x.ID).Probers()) > 0 {
				instances = append(instances, scheduler.Node{ID: x.ID, Zone: x.Zone})
			}
		}
		picks := scheduler.Assign(probers, instances, scheduler.MaxTargets)
		for _, x := range instances {
			for _, numericID := range f.target(x.ID).Probers() {
				name := t.probes.ProberName(numericID)
				if targets[name] = strings.TrimSpace(targets[name] + " " + x.ID); !slices.Contains(picks[x.ID].Probers, name) {
					f.t.Errorf("%s is assigned to %s, but the stored probers give %v", x.ID, name, picks[x.ID].Probers)
				}
			}
		}
	})
	return targets, version
}

func TestAssignment_ReplacesUnreachableProber(t *testing.T) {
	withFleet(t, []string{"a"}, 6, 3, func(f *simFleet) {
		f.advance(20 * time.Second)
		before, version := f.storedAssignment()
		f.net.partition("p-a2", true)
		f.advance(scheduler.UnreachableAfter + 3*time.Second)
		after, next := f.storedAssignment()
		if before["p-a2"] == "" || after["p-a2"] != "" || next <= version {
			t.Errorf("targets of p-a2 went from %q to %q (version %d to %d), want none in a newer version", before["p-a2"], after["p-a2"], version, next)
		}
		if after["p-a1"] != "a1 a2 a3 a4 a5 a6" || after["p-a3"] != after["p-a1"] {
			t.Errorf("assignment = %v, want all targets on p-a1 and p-a3", after)
		}
		if a := f.leader.Alerts(); len(a) != 1 || a[0].Reason != condition.ProberUnreachable.Reason || a[0].Details["prober"] != "p-a2" {
			t.Errorf("alerts = %q, want ProberUnreachable for p-a2", a)
		}
		f.advance(time.Minute)
		if c := f.counts(); c[view.Eligible] != 6 {
			t.Errorf("verdicts = %v, want all eligible", c)
		}
		f.wantNoEjections()
		f.net.partition("p-a2", false)
		f.advance(10 * time.Second)
		if back, _ := f.storedAssignment(); cmp.Diff(before, back) != "" {
			t.Errorf("assignment was not restored:\n%s", cmp.Diff(before, back))
		}
		if got := f.leader.currentLeaderState().counters.Discarded.Counts(); got[evidence.NotAssigned] != 0 {
			t.Errorf("discarded = %v, want none", got)
		}
	})
}

func TestAssignment_SurvivesFailover(t *testing.T) {
	withFleet(t, threeZones, 4, 2, func(f *simFleet) {
		f.advance(20 * time.Second)
		before, version := f.storedAssignment()
		for name := range f.probers { // reconnect late, but within the grace period
			f.net.partition(name, true)
		}
		f.failOver()
		f.advance(scheduler.ReconnectGrace - 3*time.Second)
		for name := range f.probers {
			f.net.partition(name, false)
		}
		if d := cmp.Diff(before, first(f.storedAssignment())); d != "" {
			t.Errorf("new leader changed the assignment:\n%s", d)
		}
		f.advance(time.Minute)
		after, again := f.storedAssignment()
		if d := cmp.Diff(before, after); d != "" || again != version {
			t.Errorf("version %d became %d:\n%s", version, again, d)
		}
		if got := f.leader.currentLeaderState().counters.Discarded.Counts(); len(got) != 0 {
			t.Errorf("discarded = %v, want none", got)
		}
		all, _, _ := f.leader.Probers()
		for _, p := range all {
			if !p.Connected || p.Targets != 4 || p.LastProbe.IsZero() {
				t.Errorf("prober = %+v, want connected and probing 4 targets", p)
			}
		}
		f.wantNoEjections()
	})
}

func first[A, B any](a A, _ B) A { return a }

func TestAssignment_AppliesOnlyOnceStored(t *testing.T) {
	withFleet(t, []string{"a"}, 6, 2, func(f *simFleet) {
		f.advance(20 * time.Second)
		before, _ := f.storedAssignment()
		unblock := f.leader.fake.blockCommits()
		f.net.partition("p-a2", true)
		f.startProber("p-a3", "a")
		f.advance(20 * time.Second)
		for i := range 6 {
			if x := f.target(instanceOf("a", i).ID); !slices.Equal(x.Probers(), []uint32{1, 2}) {
				t.Fatalf("assignment applied before it was stored: %v", x.Probers())
			}
		}
		unblock()
		f.advance(3 * time.Second)
		after, _ := f.storedAssignment()
		if after["p-a3"] != before["p-a1"] || after["p-a2"] != "" {
			t.Errorf("assignment = %v, want p-a3 to replace p-a2", after)
		}
	})
}

func TestAssignment_PreviousAcceptedDuringHandover(t *testing.T) {
	withFleet(t, []string{"a"}, 3, 0, func(f *simFleet) {
		f.advance(time.Second)
		first, _ := f.leader.ConnectProber("first", "a")
		sequence := uint64(0)
		discardedAfter := func(seconds int) uint64 {
			for range seconds {
				first.Heartbeat()
				f.advance(time.Second)
			}
			sequence++
			first.Submit(sequence, []scheduler.ProbeResult{{Instance: f.status("a1").NumericID}})
			return f.leader.currentLeaderState().counters.Discarded.Counts()[evidence.NotAssigned]
		}
		before := discardedAfter(20)
		// Add probers until a1 moves away from the first.
		for i, id := 0, f.target("a1").Probers()[0]; slices.Contains(f.target("a1").Probers(), id); i++ {
			f.startProber(fmt.Sprintf("p-x%d", i), "a")
			if discardedAfter(1) != before {
				t.Errorf("result from the previous prober was discarded during handover")
			}
		}
		if n := discardedAfter(scheduler.HandoverTicks+2) - before; n != 1 {
			t.Errorf("%d results discarded after handover, want 1", n)
		}
	})
}

func TestProbes_RefusalTriggersSecondProber(t *testing.T) {
	withFleet(t, []string{"a"}, 12, 2, func(f *simFleet) {
		f.advance(30 * time.Second)
		for i := range 5 {
			x := instanceOf("a", i)
			refused := func() (n int) {
				for _, s := range f.target(x.ID).Results() {
					if s.Result == eligibility.Refused {
						n++
					}
				}
				return n
			}
			f.net.set(x.Address, "closed")
			for refused() == 0 {
				f.advance(10 * time.Millisecond)
			}
			f.advance(100 * time.Millisecond)
			if n := refused(); n != 2 {
				t.Errorf("%s refused %d probers, want 2", x.ID, n)
			}
		}
	})
}

func TestProbes_IntervalAdapts(t *testing.T) {
	withFleet(t, []string{"a"}, 1, 1, func(f *simFleet) {
		interval := func() time.Duration { return f.target("a1").Interval }
		for interval() == 0 {
			f.advance(10 * time.Millisecond)
		}
		if interval() != scheduler.StartupInterval {
			t.Errorf("initial interval = %s, want StartupInterval", interval())
		}
		f.advance(20 * time.Second)
		if interval() != 5*time.Second {
			t.Errorf("idle interval = %s, want 5s", interval())
		}
		f.resetDials("p-a1")
		f.advance(50 * time.Second)
		if n := f.resetDials("p-a1"); n != 10 {
			t.Errorf("%d probes in 50s, want 10", n)
		}
		r, number := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		f.reportTraffic(r, &number, 20, 30, nil)
		if interval() != scheduler.MaxRelaxedSeconds*time.Second {
			t.Errorf("busy interval = %s, want the relaxed interval", interval())
		}
		f.resetDials("p-a1")
		f.reportTraffic(r, &number, 20, 80, nil)
		if n := f.resetDials("p-a1"); n != 10 {
			t.Errorf("%d probes in 80s, want 10", n)
		}
	})
}

// target returns a copy of the scheduler's target, or the zero value.
func (f *simFleet) target(id string) *scheduler.Target {
	t := f.leader.currentLeaderState()
	if t == nil {
		return &scheduler.Target{}
	}
	e, _ := t.index.Get(id)
	return t.probes.Target(e.NumericID)
}

// resetDials returns and resets a prober's dial count.
func (f *simFleet) resetDials(name string) int {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	n := f.net.dials[name]
	f.net.dials[name] = 0
	return n
}

func TestProbes_StopWhenInstanceDrains(t *testing.T) {
	withFleet(t, []string{"a"}, 2, 2, func(f *simFleet) {
		f.advance(20 * time.Second)
		f.zones.edit(func(hosts []fleet.HostState) { hosts[0].Instances[0].State = fleet.InstanceDraining })
		f.advance(2 * time.Second)
		f.net.set(instanceOf("a", 0).Address, "closed")
		f.advance(20 * time.Second)
		if got, _ := f.storedAssignment(); got["p-a1"] != "a2" || got["p-a2"] != "a2" {
			t.Errorf("assignment = %v, want only a2", got)
		}
		if s := f.status("a1"); s.Rule != eligibility.SelfReportedDraining {
			t.Errorf("a1 is %v (%v), want self-reported-draining", s.Verdict, s.Rule)
		}
		if got := f.leader.currentLeaderState().counters.Discarded.Counts(); len(got) != 0 {
			t.Errorf("discarded = %v, want none", got)
		}
	})
}

func TestProbes_UseUnderHalfPercentOfTraffic(t *testing.T) {
	withFleet(t, []string{"a"}, 6, 2, func(f *simFleet) {
		r, number := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		busy := func(seconds int) { // 20 requests of 1 kB per instance per second
			for range seconds {
				f.reportTraffic(r, &number, 20, 1, nil)
				r.AddWireBytes(300, 6*20*1000)
			}
		}
		busy(30)
		ls := f.leader.currentLeaderState()
		probes, calls := ls.probes.ProbeBytes(), ls.intake.requestBytes.Load()
		busy(200)
		probes, calls = ls.probes.ProbeBytes()-probes, ls.intake.requestBytes.Load()-calls
		if probes == 0 || 1000*probes >= 5*calls {
			t.Errorf("%d probe bytes for %d request bytes (%.2f%%), want under 0.5%%", probes, calls, 100*float64(probes)/float64(calls))
		}
	})
}

// metrics returns the engine's metrics, keyed by name and label values.
func (f *simFleet) metrics() map[string]float64 {
	f.t.Helper()
	families, err := f.promRegistry.Gather()
	if err != nil {
		f.t.Fatal(err)
	}
	out := map[string]float64{}
	for _, family := range families {
		for _, m := range family.GetMetric() {
			name := strings.TrimPrefix(family.GetName(), "fairlead_discovery_")
			for _, l := range m.GetLabel() {
				name += " " + l.GetValue()
			}
			out[name] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
		}
	}
	return out
}

func TestMetrics_ProberStates(t *testing.T) {
	withFleet(t, []string{"a", "b"}, 6, 2, func(f *simFleet) {
		f.advance(20 * time.Second)
		f.net.partition("p-a1", true)
		f.net.setFault("p-b1", "refuses")
		f.advance(20 * time.Second)
		got := f.metrics()
		for name, want := range map[string]float64{
			"probers unreachable a": 1, "probers reachable a": 1, "probers suspect b": 1, "probers reachable b": 1, "suspect_probers": 1,
			"probe_targets": 12, "unprobed_instances": 0, "instances s eligible": 12,
		} {
			if got[name] != want {
				t.Errorf("%s is %v, want %v", name, got[name], want)
			}
		}
		if got["wire_bytes_total probes"] == 0 {
			t.Error("probe bytes were not counted")
		}
	})
}

func TestProbes_UseContractCheck(t *testing.T) {
	withProbedFleet(t, "/ready", []string{"a"}, 2, 2, func(f *simFleet) {
		f.net.set(instanceOf("a", 0).Address, "fails /health")
		f.advance(20 * time.Second)
		if c := f.counts(); c[view.Eligible] != 2 {
			t.Fatalf("verdicts = %v, want all eligible", c)
		}
		c := eligibility.DefaultContract()
		c.Check = &eligibility.ProbeCheck{Kind: "http", Path: "health"}
		f.setContract(c)
		f.advance(20 * time.Second)
		if s := f.status("a1"); s.Rule != eligibility.FailingProbes {
			t.Errorf("a1 is %v (%v), want failing-probes: %q", s.Verdict, s.Rule, s.Explanation.Signals)
		}
		if s := f.status("a2"); s.Verdict != view.Eligible || !strings.Contains(strings.Join(s.Explanation.Signals, "\n"), "every 5s using http health") {
			t.Errorf("a2 is %v, want eligible by the contract's check: %q", s.Verdict, s.Explanation.Signals)
		}
	})
}

func TestAssignment_FollowsProberZoneChange(t *testing.T) {
	withFleet(t, []string{"a", "b"}, 2, 2, func(f *simFleet) {
		f.advance(10 * time.Second)
		f.stopProber("p-a1")
		f.startProber("p-a1", "b")
		f.advance(5 * time.Second)
		got, _ := f.storedAssignment()
		if got["p-a2"] != "a1 a2" || got["p-b1"]+got["p-b2"]+got["p-a1"] == "" || strings.Contains(got["p-a1"], "a1") {
			t.Errorf("assignment = %v, want p-a1 moved out of zone a", got)
		}
		all, _, _ := f.leader.Probers()
		if all[0].Name != "p-a1" || all[0].Zone != "b" {
			t.Errorf("prober = %+v, want p-a1 in zone b", all[0])
		}
		f.wantNoEjections()
	})
}

func TestProberStream_NewReplacesOld(t *testing.T) {
	withFleet(t, []string{"a"}, 2, 0, func(f *simFleet) {
		f.advance(time.Second)
		earlier, err := f.leader.ConnectProber("p", "a")
		if err != nil {
			t.Fatal(err)
		}
		later, err := f.leader.ConnectProber("p", "a")
		if err != nil {
			t.Fatal(err)
		}
		select {
		case <-earlier.Done():
		default:
			t.Error("old stream is still open")
		}
		earlier.Close() // must not close the new stream
		if earlier.Submit(1, nil) || !later.Submit(1, nil) {
			t.Error("only the new stream should accept results")
		}
		if n := later.NextUpdate(); !n.Full || !n.TargetsChanged {
			t.Errorf("first update = %+v, want a full assignment", n)
		}
	})
}

func TestProbers_RemovedProberStopsAlerting(t *testing.T) {
	withFleet(t, []string{"a"}, 1, 2, func(f *simFleet) {
		wantProbers := func(when string, want int) {
			t.Helper()
			if all, _, _ := f.leader.Probers(); len(all) != want || len(f.leader.Alerts()) != 0 {
				t.Errorf("%s: probers = %v, alerts = %v, want %d probers and no alert", when, all, f.leader.Alerts(), want)
			}
		}
		f.advance(5 * time.Second)
		f.stopProber("p-a2")
		f.startProber("p-newest", "a") // its record outlives it
		f.advance(5 * time.Second)
		f.stopProber("p-newest")
		f.advance(scheduler.ForgetAfter + time.Minute)
		wantProbers("after expiry", 1)
		f.failOver()
		f.advance(time.Minute)
		wantProbers("after a failover", 1)
		f.startProber("p-newest", "a")
		f.advance(5 * time.Second)
		wantProbers("after its return", 2)
	})
}

func TestProbers_HandlesAreNotReused(t *testing.T) {
	withFleet(t, []string{"a"}, 1, 2, func(f *simFleet) {
		f.advance(5 * time.Second)
		f.stopProber("p-a1")
		f.stopProber("p-a2")
		f.advance(scheduler.ForgetAfter + time.Minute)
		f.failOver() // the new leader has only the stored records
		f.startProber("p-new", "a")
		f.advance(5 * time.Second)
		docs, _, err := f.store.List(t.Context(), store.Query{Kind: scheduler.KindProber.Name})
		if err != nil {
			t.Fatal(err)
		}
		handles := map[string]uint32{} // keyed by prober
		for _, d := range docs {
			var r scheduler.ProberRecord
			if err := json.Unmarshal(d.Body, &r); err != nil {
				t.Fatal(err)
			}
			handles[r.Name] = r.NumericID
		}
		if len(handles) != 2 || handles["p-new"] != 3 {
			t.Errorf("handles = %v, want p-new at 3 and the expired prober with the highest handle", handles)
		}
	})
}

func TestProbes_StartupIntervalExpires(t *testing.T) {
	withProbedFleet(t, "/ready", []string{"a"}, 1, 1, func(f *simFleet) {
		f.net.set(instanceOf("a", 0).Address, "fails")
		f.advance(20 * time.Second)
		f.resetDials("p-a1")
		f.advance(10 * time.Second)
		if n := f.resetDials("p-a1"); n != 20 {
			t.Errorf("%d probes in 10s during startup, want 20", n)
		}
		f.advance(time.Minute)
		f.resetDials("p-a1")
		f.advance(50 * time.Second)
		if n := f.resetDials("p-a1"); n != 10 {
			t.Errorf("%d probes in 50s, want 10", n)
		}
		if s := f.status("a1"); s.Verdict != view.Ineligible || s.Rule != eligibility.NoProbePassed {
			t.Errorf("a1 is %v (%v), want ineligible (no-probe-passed)", s.Verdict, s.Rule)
		}
	})
}

func TestProbers_PlannedStopRaisesNoAlert(t *testing.T) {
	withFleet(t, threeZones, 2, 0, func(f *simFleet) {
		f.startProber("p-a1", "a")
		f.startProber("p-a2", "a")
		for i, name := range []string{"p-a1", "p-a2"} {
			f.advance(8 * time.Second)
			f.net.setFault(name, "leaves")
			f.stopProber(name)
			f.advance(time.Minute)
			if alerts := f.leader.Alerts(); len(alerts) != i { // without the last one, probing stops
				t.Errorf("after %s left, alerts = %v, want %d", name, alerts, i)
			}
		}
		f.wantNoEjections()
	})
}

func TestProbers_SuspectWithFewTargetsOfSeveralServices(t *testing.T) {
	for _, fault := range []string{"refuses", "hangs"} {
		withFleet(t, []string{"a"}, 2, 1, func(f *simFleet) {
			f.declareVMs("open", "open")
			f.advance(time.Minute)
			f.net.setFault("p-a1", fault)
			f.advance(time.Minute)
			if c := f.counts(); c[view.Eligible] != 2 || len(f.suspects()) != 1 {
				t.Errorf("%s: verdicts = %v, suspects = %v; want all eligible, and the prober", fault, c, f.suspects())
			}
		})
	}
}

func TestSourceHealth_CountsUnhealthyInstancesThatAnswer(t *testing.T) {
	withProbedFleet(t, "/ready", []string{"a"}, 1, 1, func(f *simFleet) {
		f.advance(20 * time.Second)
		f.net.set(instanceOf("a", 0).Address, "fails")
		f.advance(time.Minute)
		if h := f.leader.SourceHealth("s")[""]; h.Unhealthy != 1 || h.Serves() {
			t.Errorf("without requests: %+v", h)
		}
		f.reportTraffic(f.leader.NewClientReceiver("gateway/gw"), new(uint64), 1, 12, nil)
		if h := f.leader.SourceHealth("s")[""]; h.Unhealthy != 1 || !h.Serves() {
			t.Errorf("with requests: %+v", h)
		}
	})
}

func TestProbers_LostNetworkEjectsOnlyIfNoRequestSucceedsThere(t *testing.T) {
	for _, fault := range []string{"drops", "closed"} {
		for _, serves := range []bool{true, false} {
			withFleet(t, []string{"a"}, 0, 2, func(f *simFleet) {
				f.zones.edit(func(hosts []fleet.HostState) {
					for i := range 16 { // a1 to a4 are in 10.1.0.0/16, and a5 is their neighbor
						x := instanceOf("a", i)
						x.Address = fmt.Sprintf("10.%d.%d.1:80", map[bool]int{true: 1}[i < 4], i)
						hosts[0].Instances = append(hosts[0].Instances, x)
						f.net.set(x.Address, "open")
					}
				})
				r, second := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
				calls := func(seconds int, succeed bool) {
					for range seconds {
						if second++; succeed {
							r.submit(second, []outcome.Observation{{Instance: "a1", OK: 20}})
						}
						f.advance(time.Second)
					}
				}
				set := func(state string, ids string) {
					for id := range strings.FieldsSeq(ids) {
						f.net.set(f.status(id).Address, state)
					}
				}
				expect := func(wantEjected string, wantSuspects int) {
					t.Helper()
					all, _ := f.leader.InstanceVerdicts("s")
					var ejected []string
					for _, s := range all {
						if s.Verdict == view.Ineligible {
							ejected = append(ejected, s.ID)
						}
					}
					if strings.Join(ejected, " ") != wantEjected || len(f.suspects()) != wantSuspects {
						t.Errorf("%s, serves=%t, second %d: ejected %v and suspects %v, want %q and %d",
							fault, serves, second, ejected, f.suspects(), wantEjected, wantSuspects)
					}
				}
				calls(60, true)
				set(fault, "a1 a2 a3 a4 a5")
				if !serves {
					calls(2, true) // they are reported late
					for range 40 {
						if calls(1, false); len(f.suspects()) > 0 {
							t.Fatalf("%s: the loss of the instances made %v suspect", fault, f.suspects())
						}
					}
					expect("a1 a2 a3 a4 a5", 0)
					return
				}
				calls(25, true)
				expect("a5", 2)
				calls(300, true)
				expect("a5", 2)
				set("open", "a1 a2 a3 a4")
				calls(20, true)
				expect("a5", 0)
			})
		}
	}
}

func TestVerdicts_ShowWhenOnlyProbesFail(t *testing.T) {
	withFleet(t, []string{"a"}, 2, 1, func(f *simFleet) {
		expect := func(when string, want ProbeDoubt) {
			t.Helper()
			f.leader.VisitVerdicts("s", func(s *InstanceStatus) {
				if s.ID == "a1" && (s.Verdict != view.Ineligible || s.ProbeDoubt != want) {
					t.Errorf("%s: a1 is %v with doubt %d, want ineligible with %d", when, s.Verdict, s.ProbeDoubt, want)
				}
			})
		}
		r, number := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		f.advance(time.Minute)
		f.net.set("a1:80", "drops")
		f.advance(time.Minute)
		expect("the prober reaches a2", NoDoubt)
		f.net.setFault("p-a1", "hangs")
		f.advance(time.Minute)
		expect("the prober reaches nothing", ProbersCutOff)
		revision := f.leader.View("s").Endpoints[0].Revision
		for failed, want := range []ProbeDoubt{RequestsSucceed, ProbersCutOff} {
			for range 8 {
				number++
				r.submit(number, nil, outcome.Load{Service: "s", Revision: revision, OK: 1, Failed: uint32(failed)})
				f.advance(5 * time.Second)
			}
			expect(fmt.Sprintf("with %d of a gRPC client's requests failing", failed), want)
		}
		for _, tc := range []struct {
			seen outcome.Observation
			want ProbeDoubt
		}{{outcome.Observation{Instance: "a1", OK: 1}, RequestsSucceed}, {outcome.Observation{Instance: "a1", Failed: 1}, NoDoubt}} {
			for range 8 {
				number++
				r.submit(number, []outcome.Observation{tc.seen})
				f.advance(5 * time.Second)
			}
			expect(fmt.Sprintf("with the requests %+v", tc.seen), tc.want)
		}
	})
}
