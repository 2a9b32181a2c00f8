package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

func vmAddress(i int) string { return fmt.Sprintf("10.0.%d.%d:80", i/256, i%256) }

// declareVMs gives the service pay the endpoints vm0, vm1 and so on, with ports in the given states.
func (f *simFleet) declareVMs(ports ...string) {
	var endpoints []policy.Endpoint
	for i, state := range ports {
		f.net.set(vmAddress(i), state)
		endpoints = append(endpoints, policy.Endpoint{ID: fmt.Sprint("vm", i), Address: vmAddress(i)})
	}
	f.declareStatic("pay", endpoints...)
}

func storeRecord[T any](r *fixture, k kind.Of[T], name string, value T) {
	r.t.Helper()
	var tx records.Tx
	records.Overwrite(&tx, k, name, value)
	if err := tx.Commit(r.t.Context(), r.store); err != nil {
		r.t.Fatal(err)
	}
}

// servingAddresses returns the sorted addresses that the view of pay has in rotation.
func (f *simFleet) servingAddresses() string {
	var out []string
	if v := f.leader.View("pay"); v != nil {
		for _, e := range v.Endpoints {
			if e.InRotation() {
				out = append(out, e.Address)
			}
		}
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

// keepsServing checks ten times a second that exactly the given addresses of pay are in rotation.
func (f *simFleet) keepsServing(seconds int, want string) {
	f.t.Helper()
	for i := range 10 * seconds {
		if f.advance(time.Second / 10); f.servingAddresses() != want {
			f.t.Fatalf("after %d ms, %q is in rotation, want %q; verdicts: %s", 100*i, f.servingAddresses(), want, f.leader.verdictsOf("pay"))
		}
	}
}

func httpCheck() eligibility.Contract {
	c := eligibility.DefaultContract()
	c.Check = &eligibility.ProbeCheck{Kind: "http", Path: "/healthz"}
	return c
}

func TestStatic_ServesWhateverProbersDo(t *testing.T) {
	healthy, unhealthy := policy.SourceHealth{Instances: 6, Healthy: 6}, policy.SourceHealth{Instances: 6, Unhealthy: 6}
	unknown := policy.SourceHealth{Instances: 6, Healthy: 6, Unknown: 6}
	for name, c := range map[string]struct {
		fault   func(*simFleet)
		rule    eligibility.Rule
		unknown bool // as published
		health  policy.SourceHealth
	}{
		"probes pass":        {func(*simFleet) {}, eligibility.Serving, false, healthy},
		"prober unreachable": {func(f *simFleet) { f.net.partition("p-a1", true) }, eligibility.NoRecentEvidence, false, unknown},
		"firewall drops":     {func(f *simFleet) { f.net.setFault("p-a1", "hangs") }, eligibility.NoProbePassed, false, unhealthy},
		"firewall rejects":   {func(f *simFleet) { f.net.setFault("p-a1", "refuses") }, eligibility.NoProbePassed, false, unhealthy},
		"wrong check": {
			func(f *simFleet) { storeRecord(f.fixture, KindContract, "pay", httpCheck()) },
			eligibility.NoProbePassed, false,
			unhealthy,
		},
		"probes turned off": {func(f *simFleet) {
			c := eligibility.DefaultContract()
			c.Profile.Probe = false
			storeRecord(f.fixture, KindContract, "pay", c)
		}, eligibility.Serving, true, unknown},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
				f.advance(1500 * time.Millisecond) // the leader is still settling
				c.fault(f)
				f.declareVMs(slices.Repeat([]string{"fails /healthz"}, 6)...)
				f.advance(500 * time.Millisecond)
				all := "10.0.0.0:80 10.0.0.1:80 10.0.0.2:80 10.0.0.3:80 10.0.0.4:80 10.0.0.5:80"
				f.keepsServing(60, all)
				statuses, _ := f.leader.InstanceStatuses("pay")
				if s, e := statuses[0], f.leader.View("pay").Endpoints[0]; s.Rule != c.rule || s.EnabledSignals.Self || e.HealthUnknown != c.unknown {
					t.Errorf("rule = %s, signals = %+v, endpoint = %+v; want %s", s.Rule, s.EnabledSignals, e, c.rule)
				}
				if got := f.leader.SourceHealth("pay")[""]; got != c.health || len(f.suspects()) > 0 {
					t.Errorf("health = %+v, suspects = %v; want %+v and none", got, f.suspects(), c.health)
				}
				f.failOver()
				f.advance(time.Second)
				f.keepsServing(40, all)
			})
		})
	}
}

func TestStatic_DeadEndpointGetsNoTraffic(t *testing.T) {
	for _, state := range []string{"closed", "drops"} {
		withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
			f.declareVMs("open", "open", "open")
			f.advance(10 * time.Second)
			f.declareVMs("open", "open", "open", state, state, state, state, state, state, state)
			f.keepsServing(90, "10.0.0.0:80 10.0.0.1:80 10.0.0.2:80")
			f.net.set(vmAddress(3), "open")
			f.advance(7 * time.Second)
			f.keepsServing(1, "10.0.0.0:80 10.0.0.1:80 10.0.0.2:80 10.0.0.3:80")
		})
	}
}

func TestStatic_FirstPassedProbeDoesNotTakeAllTraffic(t *testing.T) {
	withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
		f.declareVMs("drops", "drops", "drops")
		f.advance(10 * time.Second)
		f.net.set(vmAddress(0), "open") // a firewall is opened for the probers
		f.keepsServing(10, "10.0.0.0:80 10.0.0.1:80 10.0.0.2:80")
	})
}

func TestStatic_BlackHoleIsEjectedWithin10Seconds(t *testing.T) {
	for _, c := range []struct {
		probers int
		traffic bool
	}{{1, false}, {2, false}, {1, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withFleet(t, []string{"a"}, 0, c.probers, func(f *simFleet) {
				const n = 40
				f.declareVMs(slices.Repeat([]string{"open"}, n)...)
				gateway, steps, dead := f.leader, uint64(0), -1
				f.advance(time.Second)
				receiver := gateway.NewClientReceiver("gateway/1")
				step := func(unanswered uint32) {
					if f.advance(time.Second / 10); c.traffic {
						var seen []outcome.Observation
						for i := range n {
							if o := (outcome.Observation{Instance: fmt.Sprint("vm", i), OK: 100}); i != dead && steps%10 == 0 {
								seen = append(seen, o)
							} else if i == dead && unanswered > 0 {
								seen = append(seen, outcome.Observation{Instance: o.Instance, Failed: unanswered, Unanswered: unanswered})
							}
						}
						steps++
						receiver.submit(steps, seen)
					}
				}
				for range 300 {
					step(0)
				}
				var slowest int
				for dead = 0; dead < 15; dead++ {
					f.net.set(vmAddress(dead), "drops")
					tenths := 0
					for ; strings.Contains(f.servingAddresses(), vmAddress(dead)) && tenths < 600; tenths++ {
						step(map[int]uint32{30: 1}[tenths]) // the gateway avoids it after one timeout
					}
					slowest = max(slowest, tenths)
					f.net.set(vmAddress(dead), "open")
				}
				if t.Logf("slowest ejection: %d ms", 100*slowest); slowest >= 95 {
					t.Error("that leaves no time to reach the clients")
				}
				f.advance(90 * time.Second)
				if got := f.leader.View("pay").InRotation(); got != n {
					t.Errorf("%d endpoints are in rotation after their recovery, want %d", got, n)
				}
			})
		})
	}
}

func TestStatic_BlockedProberIsSuspectedFirst(t *testing.T) {
	withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
		f.declareVMs(slices.Repeat([]string{"open"}, 40)...)
		f.advance(time.Minute)
		f.net.setFault("p-a1", "hangs")
		f.advance(time.Minute)
		if ejected := f.ejections(); len(ejected) > 2 || len(f.suspects()) != 1 {
			t.Errorf("suspects = %v, ejections = %q; want the prober, and at most two", f.suspects(), ejected)
		}
	})
}

func TestStatic_RecoversByRequestsWhileProbersAreUnreachable(t *testing.T) {
	withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
		f.declareVMs("open", "open", "open")
		f.advance(10 * time.Second)
		f.net.partition("p-a1", true)
		gateway := f.leader.NewClientReceiver("gateway/1")
		for n := range uint64(15) {
			gateway.submit(n+1, []outcome.Observation{{Instance: "vm0", Failed: 20}, {Instance: "vm1", OK: 20}, {Instance: "vm2", OK: 20}})
			f.advance(time.Second)
		}
		f.keepsServing(1, "10.0.0.1:80 10.0.0.2:80")
		f.advance(time.Minute)
		f.keepsServing(1, "10.0.0.0:80 10.0.0.1:80 10.0.0.2:80")
	})
}

func TestStatic_MixedServiceKeepsEachSourcesSignals(t *testing.T) {
	for _, probers := range []int{0, 1} {
		withProbedFleet(t, "/ready", []string{"a"}, 2, probers, func(f *simFleet) {
			f.net.set(vmAddress(1), "fails /ready")
			p := policy.DefaultPolicy()
			p.Readiness = policy.FollowReadiness
			f.setPolicy(p)
			storeRecord(f.fixture, policy.KindSources, "s", policy.Sources{Weighted: true, List: []policy.Source{
				{Name: "hosts", Type: policy.DeployedSource, Weight: 50, Percent: 50},
				{Name: "vms", Type: policy.StaticSource, Weight: 50, Percent: 50, Endpoints: []policy.Endpoint{{ID: "vm", Address: vmAddress(1)}}},
			}})
			f.advance(2 * time.Minute)
			for id, static := range map[string]bool{"a1": false, "vm": true} {
				want := eligibility.SignalSet{Probe: probers > 0, Self: !static}
				s := f.status(id)
				e, _ := f.leader.View("s").Endpoint(id)
				if s.Rule != eligibility.Serving || s.Freshness.Fresh != want || !e.InRotation() || e.HealthUnknown != (static && probers == 0) {
					t.Errorf("%d probers: %s has the rule %s, the signals %+v and the endpoint %+v", probers, id, s.Rule, s.Freshness.Fresh, e)
				}
			}
			if got := f.leader.SignalMismatches("s"); len(got) > 0 {
				t.Errorf("%d probers: mismatches = %v", probers, got)
			}
			f.wantDrill(f.leader, rebuild.Passed, "")
			f.wantRecompute(f.leader, rebuild.Request{}, "")
		})
	}
}

func TestStatic_ProbeFollowsTheAddress(t *testing.T) {
	for _, c := range []struct{ address, kind, host, want string }{
		{"https://a.example/v1", "tcp", "", "tcp false []"},
		{"https://a.example/v1", "http", "", "http true [a.example]"},
		{"https://a.example/v1", "http", "other.example", "http true [other.example other.example]"},
		{"a.example:443", "http", "", "http false [a.example:443]"},
		{"http://10.0.0.1:443/v1", "http", "", "http false [10.0.0.1:443]"},
	} {
		withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
			contract := eligibility.DefaultContract()
			contract.Check = &eligibility.ProbeCheck{Kind: c.kind, Host: c.host}
			storeRecord(f.fixture, KindContract, "pay", contract)
			f.dns.Set("a.example", "10.0.0.1")
			f.net.set("10.0.0.1:443", "drops") // any other address refuses
			f.declareStatic("pay", policy.Endpoint{ID: "e1", Address: c.address})
			f.advance(10 * time.Second)
			numericID := f.leader.instances("pay")[0].NumericID
			f.leader.inspect("pay", func(ls *shard) {
				target := ls.probes.Target(numericID)
				check := target.Check
				got := fmt.Sprint(check.Type, " ", check.TLS, " ", append(strings.Fields(check.Headers["Host"]), check.HostNames...))
				if got != c.want || target.Results()[0].Result != eligibility.TimedOut {
					t.Errorf("%+v: check = %s, results = %+v", c, got, target.Results())
				}
			})
		})
	}
}

func TestStatic_FollowsDNSName(t *testing.T) {
	withFleet(t, []string{"a"}, 0, 1, func(f *simFleet) {
		ids := func() (out []string) {
			for _, e := range f.leader.View("pay").Endpoints {
				if out = append(out, e.ID); e.Origin() != "https://a.example/v1" {
					t.Errorf("origin of %+v = %s", e, e.Origin())
				}
			}
			return out
		}
		wantAlert := func(want bool) {
			t.Helper()
			got := slices.ContainsFunc(f.leader.ServiceAlerts("pay"), func(a alert.Alert) bool { return a.Reason == condition.NameNotResolved.Reason })
			if metric := f.metric("fairlead_discovery_unresolved_names"); got != want || metric > 0 != want {
				t.Errorf("alert = %t, metric = %v; want %t", got, metric, want)
			}
		}
		move := func(addresses ...string) {
			f.dns.Set("a.example", addresses...)
			for range 80 {
				if f.advance(time.Second / 10); f.servingAddresses() == "" {
					t.Fatalf("no endpoint is in rotation on the way to %v", addresses)
				}
			}
		}
		for i := range 4 {
			f.net.set(fmt.Sprintf("10.0.0.%d:443", i), "open")
		}
		f.declareStatic("pay", policy.Endpoint{ID: "e0", Address: "10.0.0.0:443"})
		f.advance(10 * time.Second)
		f.declareStatic("pay", policy.Endpoint{ID: "e1", Address: "https://a.example/v1"})
		move("10.0.0.1", "10.0.0.2")
		first := ids()
		wantAlert(false)

		f.dns.Set("a.example")
		f.keepsServing(10, "https://10.0.0.1/v1 https://10.0.0.2/v1")
		wantAlert(true)
		f.failOver()
		f.advance(time.Second)
		f.keepsServing(30, "https://10.0.0.1/v1 https://10.0.0.2/v1")
		if wantAlert(true); !slices.Equal(ids(), first) {
			t.Errorf("the new leader has the IDs %v, want %v", ids(), first)
		}

		move("10.0.0.3")
		f.keepsServing(1, "https://10.0.0.3/v1")
		wantAlert(false)
		move("10.0.0.1")
		if slices.Contains(first, ids()[0]) {
			t.Errorf("the ID %s was reused", ids()[0])
		}

		var overrides policy.OverrideRecord
		overrides.Put(policy.Override{Target: registry.HostPort("https://a.example"), Duration: time.Hour, ExpiresAt: time.Now().Add(time.Hour)})
		storeRecord(f.fixture, policy.KindOverride, "pay", overrides)
		f.dns.Set("a.example", "10.0.0.2")
		f.advance(10 * time.Second)
		if e := f.leader.View("pay").Endpoints; len(e) != 1 || e[0].RemovalReason != view.RemovedByOverride {
			t.Errorf("endpoints = %+v, want the name's override to cover its new address", e)
		}
	})
}
