package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

var shopRoutes = []string{"browse", "cart", "checkout", "search"}

// shop is a service with six instances and four routes, and a client that obeys its view but has no penalties of
// its own.
type shop struct {
	*fixture
	l        *runningEngine
	random   *rand.Rand
	rate     int // requests per second
	routes   []string
	identity string
	relayed  bool
	fails    func(instance, route string) float64

	view           *view.Service
	submit         func(outcome.Report)
	checkouts, bad int
}

func withShop(t *testing.T, f func(*shop)) {
	withFixture(t, func(r *fixture) {
		set := rules.Set{Name: "httproute.shop"}
		for _, name := range shopRoutes {
			set.Rules = append(set.Rules, rules.Rule{Name: name, Backends: []rules.Backend{{Service: "s", Weight: 1}}})
		}
		storeRecord(r, rules.Kind, set.Name, set)
		r.hosts.run(6)
		s := &shop{fixture: r, l: r.startLeader(), random: rand.New(rand.NewPCG(1, 2)), rate: 400, routes: shopRoutes, identity: "gateway/g"}
		s.fails = failing(0, "")
		defer func() { s.l.stop() }()
		time.Sleep(5500 * time.Millisecond)
		f(s)
	})
}

// failing makes a share of a route's requests fail on the given instances. An empty route stands for all.
func failing(share float64, route string, instances ...string) func(string, string) float64 {
	return func(i, r string) float64 {
		if slices.Contains(instances, i) && (route == "" || r == route) {
			return share
		}
		return 0.002
	}
}

func (s *shop) connect() {
	client := s.l.NewClientReceiver(s.identity)
	if s.submit = func(r outcome.Report) { client.Submit(r) }; !s.relayed {
		return
	}
	relay, stream := s.l.NewRelayReceiver(), outcome.NewStream(s.identity, "")
	merger := outcome.NewMerger(&s.l.currentLeaderState().intake, &outcome.Discards{})
	s.submit = func(r outcome.Report) {
		merger.Add(stream, r)
		merger.Flush(func(e outcome.EncodedReport) { relay.Submit(r.Sequence, []outcome.EncodedReport{e}) })
	}
}

func (s *shop) run(seconds int) {
	s.connect()
	for range seconds {
		if v := s.l.View("s"); v != nil {
			s.view = v
		}
		recorders := map[string]*outcome.RouteRecorder{}
		for range s.rate {
			route := s.routes[s.random.IntN(len(s.routes))]
			usable := slices.DeleteFunc(slices.Clone(s.view.Endpoints), func(e view.Endpoint) bool { return !e.InRotation() || e.FailsRoute(route) })
			id := usable[s.random.IntN(len(usable))].ID
			if recorders[id] == nil {
				recorders[id] = &outcome.RouteRecorder{}
			}
			failed := s.random.Float64() < s.fails(id, route)
			if failed {
				recorders[id].RecordFailure(route)
			} else {
				recorders[id].RecordSuccess(route, time.Millisecond)
			}
			if route == "checkout" {
				if s.checkouts++; failed {
					s.bad++
				}
			}
		}
		var rows []outcome.Observation
		for id, r := range recorders {
			row := outcome.Observation{Instance: id, Routes: r.Flush()}
			for _, x := range row.Routes {
				row.OK, row.Failed = row.OK+x.OK, row.Failed+x.Failed
			}
			rows = append(rows, row)
		}
		time.Sleep(time.Second)
		s.l.sequence++
		s.submit(outcome.Report{Sequence: s.l.sequence, Rows: rows})
	}
	synctest.Wait()
}

// want checks the endpoints that are not simply eligible, and the state of the route checkout.
func (s *shop) want(endpoints string, reason alert.Reason) {
	s.t.Helper()
	var got []string
	for _, e := range s.l.View("s").Endpoints {
		if e.Verdict != view.Eligible {
			got = append(got, fmt.Sprint(e.ID, ":", e.Verdict))
		} else if e.FailingRoutes != "" {
			got = append(got, e.ID+":"+e.FailingRoutes)
		}
	}
	if checkout := s.l.Routes("s")[2]; strings.Join(got, " ") != endpoints || checkout.Reason != reason {
		s.t.Errorf("endpoints %q and route %+v, want %q and %q", got, checkout, endpoints, reason)
	}
	if alerts := s.l.alertReasons(s.t); reason != "" && !strings.Contains(alerts, string(condition.RouteFailing.Reason)) {
		s.t.Errorf("alerts are %q", alerts)
	}
}

func TestRouteHealth_Verdicts(t *testing.T) {
	two, five, six := []string{"i1", "i2"}, []string{"i1", "i2", "i3", "i4", "i5"}, []string{"i1", "i2", "i3", "i4", "i5", "i6"}
	const both = "i1:checkout i2:checkout"
	for name, c := range map[string]struct {
		setUp   func(*shop)
		fails   func(string, string) float64
		seconds int
		want    string
		reason  alert.Reason
	}{
		"one route":       {nil, failing(0.96, "checkout", two...), 5, both, evaluate.RouteWithdrawn},
		"through a relay": {func(s *shop) { s.relayed = true }, failing(1, "checkout", two...), 5, both, evaluate.RouteWithdrawn},
		"low traffic":     {func(s *shop) { s.rate = 6 }, failing(1, "checkout", two...), 100, both, evaluate.RouteWithdrawn},
		"the busiest route": {
			func(s *shop) { s.routes = append(slices.Repeat([]string{"checkout"}, 9), "cart") },
			failing(1, "checkout", two...), 20, both, evaluate.RouteWithdrawn,
		},
		"too little of the busiest route to withdraw it": {
			func(s *shop) { s.rate, s.routes = 1200, append(slices.Repeat([]string{"checkout"}, 19), "cart") },
			failing(0.2, "checkout", "i1"), 30, "i1:degraded", "",
		},
		"all routes":         {nil, failing(1, "", "i1"), 5, "i1:ineligible", ""},
		"half of all routes": {nil, failing(0.5, "", "i1"), 10, "i1:ineligible", ""},
		"the only route":     {func(s *shop) { s.routes = []string{"checkout"} }, failing(1, "checkout", "i1"), 5, "i1:ineligible", ""},
		"a name without a rule": {
			func(s *shop) { s.routes = []string{"cart", "invented"} }, failing(1, "invented", "i1"), 10, "i1:ineligible", "",
		},
		"one workload":   {func(s *shop) { s.identity = "service/web" }, failing(1, "checkout", two...), 20, "", evaluate.RouteUnconfirmed},
		"everywhere":     {nil, failing(1, "checkout", six...), 20, "", evaluate.RouteFailsEverywhere},
		"most instances": {nil, failing(1, "checkout", five[:4]...), 20, "", evaluate.RouteGuarded},
		"most instances, in honor mode": {
			func(s *shop) {
				p := policy.DefaultPolicy()
				p.Guard.Mode = policy.HonorVerdicts
				s.setPolicy(p)
			},
			failing(1, "checkout", five[:4]...), 20, both + " i3:checkout i4:checkout", evaluate.RouteWithdrawn,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(s *shop) {
				if c.setUp != nil {
					c.setUp(s)
				}
				s.run(15)
				s.want("", "")
				s.fails = c.fails
				s.run(c.seconds)
				s.want(c.want, c.reason)
			})
		})
	}
}

func TestRouteHealth_FewRequestsFailUntilRecovery(t *testing.T) {
	withShop(t, func(s *shop) {
		s.rate, s.fails = 120, failing(1, "checkout", "i1", "i2")
		s.run(15)
		s.checkouts, s.bad = 0, 0
		for minute := range 7 {
			if s.run(60); 100*s.bad >= s.checkouts {
				t.Errorf("after %d minutes, %d of %d requests have failed", minute+1, s.bad, s.checkouts)
			}
			if minute == 0 { // the verdicts are stored, and follow from the evidence
				s.wantDrill(s.l, rebuild.Passed, "")
				s.l.stop()
				s.l = s.startLeader()
				time.Sleep(500 * time.Millisecond)
				if first, _ := s.l.View("s").Endpoint("i1"); !first.FailsRoute("checkout") {
					t.Errorf("a new leader's first view has %+v", first)
				}
				s.run(2)
			}
			s.want("i1:checkout i2:checkout", evaluate.RouteWithdrawn)
		}
		if r := s.mustReplay(); r.ReproducedChanges != r.RecordedChanges {
			t.Errorf("a replay reproduced %d of %d changes", r.ReproducedChanges, r.RecordedChanges)
		}
		if r := s.l.Routes("s")[0].Requests; r.Requests < 25 || r.Requests > 35 || r.P50 == 0 {
			t.Errorf("browse has %+v, want about 30 requests per second", r)
		}
		s.rate, s.fails = 20, failing(0, "")
		s.run(480)
		s.want("", "")
	})
}

func (s *shop) mustReplay() ReplayResult {
	return s.l.mustReplay(s.t, eligibility.DefaultContract(), time.Hour)
}

func TestRouteHealth_GuardEndsWithTheFailure(t *testing.T) {
	withShop(t, func(s *shop) {
		s.fails = failing(1, "checkout", "i1", "i2", "i3", "i4")
		s.run(150)
		s.want("", evaluate.RouteGuarded)
		s.fails = failing(0, "")
		s.run(40)
		if s.want("", ""); s.l.alertReasons(t) != "" {
			t.Errorf("alerts are %q", s.l.alertReasons(t))
		}
	})
}

func TestRouteHealth_Dependencies(t *testing.T) {
	withShop(t, func(s *shop) {
		s.setContract(contractWith(eligibility.Dependency{Name: "payments-db", Routes: []string{"checkout"}}))
		p := policy.DefaultPolicy()
		p.Guard.Mode = policy.HonorVerdicts
		s.setPolicy(p)
		s.rate = 10
		s.run(2)
		for _, step := range []struct {
			instances, degraded, seconds int
			want                         string
			reason                       alert.Reason
		}{
			{2, 300, 3, "", ""},
			{2, 1000, 3, "i1:checkout i2:checkout", evaluate.RouteWithdrawn},
			{2, 1000, 60, "i1:checkout i2:checkout", evaluate.RouteWithdrawn},
			{5, 1000, 3, "", evaluate.RouteGuarded}, // it is shared
			{6, 1000, 3, "", evaluate.RouteFailsEverywhere},
			{6, 0, 35, "", ""},
		} {
			for i := range step.instances {
				s.hosts.reportDependency(fmt.Sprint("i", i+1), "payments-db", step.degraded)
			}
			s.run(step.seconds)
			s.want(step.want, step.reason)
		}
	})
}

// Two instances fail the route and recover unseen. Then two others fail it, which leaves too few unless the first return.
func TestRouteHealth_OldEvidenceYields(t *testing.T) {
	for name, c := range map[string]struct {
		mode        policy.GuardMode
		pause       int // seconds between the failures
		dependency  bool
		maxFailures int // 15 per second until detection, and 10 per second while the guard is active
	}{
		"requests":           {policy.ServeAll, 40, false, 75},
		"dependency":         {policy.ServeAll, 40, true, 30},
		"hold for operator":  {policy.HoldForOperator, 40, false, 75},
		"before it is stale": {policy.ServeAll, 5, false, 180},
	} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(s *shop) {
				contract := contractWith(eligibility.Dependency{Name: "payments-db", Shared: new(false), Routes: []string{"checkout"}})
				s.setContract(contract)
				p := policy.DefaultPolicy()
				p.Guard.Mode = c.mode
				s.setPolicy(p)
				s.rate, s.fails = 120, failing(1, "checkout", "i1", "i2")
				s.run(10)
				s.fails = failing(0, "")
				s.run(c.pause)
				s.want("i1:checkout i2:checkout", evaluate.RouteWithdrawn)
				if r := s.l.Routes("s")[2]; c.pause > contract.StaleAfter && (r.Failing != 0 || r.Stale != 2 || r.StaleSeconds < c.pause) {
					t.Errorf("the route has %+v, want two instances with old evidence", r)
				}
				s.bad, s.fails = 0, failing(1, "checkout", "i3", "i4")
				if c.dependency {
					s.hosts.reportDependency("i3", "payments-db", 1000)
					s.hosts.reportDependency("i4", "payments-db", 1000)
				}
				s.run(15)
				r := s.l.Routes("s")[2]
				if r.Reason != evaluate.RouteWithdrawn || r.Failing != 2 || r.Withdrawn != 2 || r.Stale > 1 || s.bad > c.maxFailures {
					t.Errorf("the route has %+v, and %d requests failed", r, s.bad)
				}
				statuses, _ := s.l.InstanceStatuses("s")
				if strings.Contains(statuses[0].Explanation.Reason, "checkout") && strings.Contains(statuses[1].Explanation.Reason, "checkout") {
					t.Errorf("neither of the first instances was cleared: %+v", statuses[:2])
				}
				s.run(30) // enough evidence for a drill
				s.wantDrill(s.l, rebuild.Passed, "")
				if r := s.l.mustReplay(t, contract, time.Hour); r.ReproducedChanges != r.RecordedChanges {
					t.Errorf("a replay reproduced %d of %d changes", r.ReproducedChanges, r.RecordedChanges)
				}
			})
		})
	}
}

func TestRouteHealth_ProbationFails(t *testing.T) {
	withShop(t, func(s *shop) {
		s.rate, s.fails = 120, failing(1, "checkout", "i1", "i2")
		s.run(45)
		s.fails = failing(1, "checkout", "i1", "i2", "i3", "i4")
		for range 3 {
			s.run(20)
			s.want("", evaluate.RouteGuarded)
		}
	})
}

func TestRouteHealth_ReturnsWithItsDependency(t *testing.T) {
	withShop(t, func(s *shop) {
		s.setContract(contractWith(eligibility.Dependency{Name: "payments-db", Routes: []string{"checkout"}}))
		s.rate, s.fails = 120, failing(1, "checkout", "i1")
		s.run(8)
		s.want("i1:checkout", evaluate.RouteWithdrawn)
		s.hosts.reportDependency("i1", "payments-db", 1000)
		s.run(30)
		if r := s.l.Routes("s")[2]; r.Erring != 1 || r.Reporting != 1 {
			t.Errorf("the route has %+v while the dependency is degraded", r)
		}
		s.fails = failing(0, "")
		s.hosts.reportDependency("i1", "payments-db", 0)
		s.run(3)
		if r := s.l.Routes("s")[2]; r.Failing != 0 || r.Stale != 1 || r.Dependency != "" {
			t.Errorf("the route has %+v after the dependency recovered", r)
		}
		s.run(30)
		s.want("", "")
	})
}

func TestDescribeRoute(t *testing.T) {
	const rest = ". They still serve the other routes."
	for want, c := range map[string]struct{ failing, erring, reporting, stale int }{
		"96% of requests fail on 2 of 6 instances (dependency payments-db)" + rest:                              {2, 2, 2, 0},
		"96% of requests fail on 3 of 6 instances, and dependency payments-db is degraded on 1" + rest:          {3, 3, 1, 0},
		"2 of 6 instances report that dependency payments-db is degraded" + rest:                                {2, 0, 2, 0},
		"2 of 6 instances failed it until 45 s ago, and are withdrawn until they are tried again" + rest:        {0, 0, 0, 2},
		"96% of requests fail on 2 of 6 instances" + rest + " Also withdrawn: 1 that failed it until 45 s ago.": {2, 2, 0, 1},
	} {
		got := DescribeRoute(evaluate.RouteHealth{
			Name: "checkout", Reason: evaluate.RouteWithdrawn, Instances: 6, Failing: c.failing, Withdrawn: c.failing,
			Erring: c.erring, Reporting: c.reporting, Stale: c.stale, StaleSeconds: 45,
			Dependency: "payments-db", Failures: outcome.Sample{Results: 100, Failed: 96},
		})
		if got.Message != "route checkout: "+want {
			t.Errorf("got %q, want %q", got.Message, want)
		}
	}
}
