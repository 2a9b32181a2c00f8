package dispatch_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPenalty_AffectsOnlyItsRoute(t *testing.T) {
	normal := taking(5*time.Millisecond, 0.3)
	for name, c := range map[string]struct {
		checkout  behavior
		penalties string
		least     int // that any instance gets of another route, whose mean is 417
	}{
		"it fails on two instances":  {normal.except(rejecting, rejecting), "ff----", 300},
		"it is slow on one instance": {normal.except(taking(300*time.Millisecond, 0.3)), "s-----", 300},
		"it fails everywhere":        {rejecting, "------", 300},
		// The two instances get a faster mix. The others have no penalty, but are busier.
		"it is slow, and fails on two": {taking(300*time.Millisecond, 0.3).except(rejecting, rejecting), "ff----", 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSimulation(6, 1)
			s.routes = []string{"checkout", "search", "cart", ""}
			var received map[string]*[6]int
			run := func(d time.Duration, checkout behavior) {
				received = map[string]*[6]int{"checkout": {}, "search": {}, "cart": {}, "": {}}
				s.run(d, 500, func(i int, now time.Duration, random *rand.Rand) (time.Duration, bool) {
					if received[s.route][i]++; s.route == "checkout" {
						return checkout(i, now, random)
					}
					return normal(i, now, random)
				})
			}
			run(15*time.Second, c.checkout)
			run(20*time.Second, c.checkout)
			if got := s.penalties(); got != c.penalties {
				t.Errorf("penalties = %s, want %s", got, c.penalties)
			}
			total, penalized := 0, 0
			for i, n := range received["checkout"] {
				if total += n; c.penalties[i] != '-' {
					penalized += n
				}
			}
			if 100*penalized >= total {
				t.Errorf("checkout went to %v", *received["checkout"])
			}
			for _, route := range s.routes[1:] {
				if n := received[route]; slices.Min(n[:]) < c.least {
					t.Errorf("route %q went to %v", route, *n)
				}
			}
			if run(15*time.Second, normal); s.penalties() != "------" {
				t.Errorf("penalties after recovery = %s", s.penalties())
			}
		})
	}
}

func TestPenalty_ConnectionFailuresAffectEveryRoute(t *testing.T) {
	s := newSimulation(3, 1)
	s.routes = []string{"checkout", "search"}
	s.run(5*time.Second, 100, taking(time.Millisecond, 0.1))
	broken := s.servers[0].History
	for range 10 {
		s.detector.RecordConnectionFailure(broken)
		for _, peer := range s.servers[1:] {
			for _, route := range s.routes {
				s.detector.RecordSuccess(peer.History.ForRoute(route), time.Millisecond)
			}
		}
	}
	s.queue.EvaluatePenalties(&s.detector, s.slow, s.now)
	if !broken.Route("checkout").Penalized() || !broken.Route("search").Penalized() {
		t.Error("a route still uses the instance")
	}
}

// grant submits a request, and returns the instance that it gets at once, or nil.
func grant(q *dispatch.Queue, r *dispatch.Request) *dispatch.Instance {
	r.Deadline = math.MaxInt64
	return grantOf(r, q.Submit(r, 0))
}

func grantOf(r *dispatch.Request, commands []dispatch.Command) *dispatch.Instance {
	for _, c := range commands {
		if c.Verb == dispatch.Grant && c.Request == r {
			return c.Instance
		}
	}
	return nil
}

// used returns the instances that sequential requests like r go to.
func used(q *dispatch.Queue, r dispatch.Request) (ids []string) {
	for range 200 {
		inst := grant(q, new(r))
		ids = append(ids, inst.ID)
		q.Release(inst)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func failing(routes string) dispatch.EndpointStatus {
	return dispatch.EndpointStatus{Weight: view.FullWeight, FailingRoutes: routes}
}

func TestQueue_RestrictedRequestsWaitWithoutBlockingOthers(t *testing.T) {
	for name, restricted := range map[string]dispatch.Request{
		"a failing route": {Route: "checkout"},
		"a session":       {Session: dispatch.Session{Token: rules.InstanceToken("i0")}},
	} {
		for _, size := range []int{2, 100} { // picks compare only a sample of the larger
			t.Run(fmt.Sprint(name, size), func(t *testing.T) {
				q, statuses := queueWithInstances(size), map[string]dispatch.EndpointStatus{}
				for i := 1; i < size; i++ {
					statuses[fmt.Sprint("i", i)] = failing("cart,checkout")
				}
				q.SetStatuses(statuses)
				only := q.Instance("i0")
				for range only.Credits() {
					if got := grant(q, new(restricted)); got != only {
						t.Fatalf("got %v, want i0", got)
					}
				}
				waiting := new(restricted)
				if got := grant(q, waiting); got != nil {
					t.Fatalf("got %s instead of waiting", got.ID)
				}
				var last *dispatch.Instance
				for q.FreeCredits() > 0 {
					if last = grant(q, &dispatch.Request{Route: "search"}); last == nil {
						t.Fatal("another route has to wait")
					}
				}
				behind := &dispatch.Request{Arrived: 1}
				if grant(q, behind) != nil || grantOf(behind, q.Release(last)) != last {
					t.Error("a request behind it did not get the next credit")
				}
				if grantOf(waiting, q.Release(only)) != only {
					t.Error("it did not get the credit that it waited for")
				}
				if grant(q, waiting) != nil {
					t.Fatal("no credit should be free")
				}
				if q.Release(last); grantOf(waiting, q.Terminate("i0")) != last {
					t.Error("it still waits for an instance that is stopping")
				}
			})
		}
	}
}

func TestEvaluateOutliers_EjectsFromOneRoute(t *testing.T) {
	q := queueWithInstances(2)
	// A penalty cannot help, because the other instance is not comparable.
	q.SetStatuses(map[string]dispatch.EndpointStatus{"i1": {Weight: view.FullWeight, RemoteZone: true}})
	results := map[string]dispatch.Results{"i0": {OK: 5, Routes: []outcome.RouteCounts{{Route: "checkout", Failed: 50}, {Route: "search", OK: 5}}}}
	want := func(when, checkout string) {
		t.Helper()
		got := fmt.Sprint(used(q, dispatch.Request{Route: "checkout"}), used(q, dispatch.Request{Route: "search"}))
		if got != "["+checkout+"] [i0]" {
			t.Errorf("%s, the routes use %s", when, got)
		}
	}
	q.EvaluateOutliers(results, false, time.Second)
	want("while connected", "i0")
	if ejections, _ := q.EvaluateOutliers(results, true, 2*time.Second); len(ejections) != 1 || ejections[0].Route != "checkout" {
		t.Errorf("ejections = %v", ejections)
	}
	want("while disconnected", "i1")
	q.EvaluateOutliers(nil, true, time.Minute)
	want("after the ejection", "i0")
}

func TestSession_Yields(t *testing.T) {
	for name, c := range map[string]struct {
		status dispatch.EndpointStatus
		stays  bool
	}{
		"a low weight":           {dispatch.EndpointStatus{Weight: 1}, true},
		"another zone":           {dispatch.EndpointStatus{Weight: view.FullWeight, RemoteZone: true}, true},
		"another route fails":    {failing("search"), true},
		"its route fails":        {failing("chat"), false},
		"ejected":                {dispatch.EndpointStatus{}, false},
		"overridden":             {dispatch.EndpointStatus{Overridden: true}, false},
		"kept only by the guard": {dispatch.EndpointStatus{Weight: view.FullWeight, HealthIgnored: true, Unhealthy: true}, false},
	} {
		q, session := queueWithInstances(3), dispatch.Session{Token: rules.InstanceToken("i0")}
		q.SetStatuses(map[string]dispatch.EndpointStatus{"i0": c.status})
		want := map[bool]string{true: "[i0]", false: "[i1 i2]"}[c.stays]
		if got := fmt.Sprint(used(q, dispatch.Request{Route: "chat", Session: session})); got != want || q.HoldsSession(session.Token, "chat") != c.stays {
			t.Errorf("%s: the session uses %s, want %s", name, got, want)
		}
	}
}

func TestSession_OnStandbyIsReroutedWithoutItsInstance(t *testing.T) {
	rerouted := func(commands []dispatch.Command) bool {
		return slices.ContainsFunc(commands, func(c dispatch.Command) bool { return c.Verb == dispatch.Reroute })
	}
	status := func(s dispatch.EndpointStatus) func(*dispatch.Queue) []dispatch.Command {
		return func(q *dispatch.Queue) []dispatch.Command {
			return q.SetStatuses(map[string]dispatch.EndpointStatus{"i0": s, "i1": s})
		}
	}
	for name, lose := range map[string]func(*dispatch.Queue) []dispatch.Command{
		"stopping":               func(q *dispatch.Queue) []dispatch.Command { return q.Terminate("i0") },
		"the standby ends":       func(q *dispatch.Queue) []dispatch.Command { return q.SetRules(nil) },
		"ejected":                status(dispatch.EndpointStatus{}),
		"all fail the route":     status(failing("chat")),
		"kept only by the guard": status(dispatch.EndpointStatus{Weight: view.FullWeight, HealthIgnored: true, Unhealthy: true}),
	} {
		q, r := queueWithInstances(2), dispatch.Request{Route: "chat", Session: dispatch.Session{Token: rules.InstanceToken("i0"), Key: 1}}
		for range 4 {
			grant(q, new(r))
		}
		standby := *q.Rules()
		standby.Untagged, standby.SessionsOnly = false, true
		if grant(q, new(r)) != nil || rerouted(q.SetRules(&standby)) || q.Waiting() != 1 {
			t.Fatal("the request does not wait for its instance across the cut-over")
		}
		if !rerouted(q.Submit(&dispatch.Request{Deadline: 1, Session: dispatch.Session{Key: 1}}, 0)) {
			t.Error("a request without a token was accepted")
		}
		if !rerouted(lose(q)) || q.Waiting() != 0 {
			t.Errorf("%s: the request was not rerouted", name)
		}
	}
}

func TestSession_KeysMoveOnlyToANewInstance(t *testing.T) {
	before, after, moved := queueWithInstances(3), queueWithInstances(4), 0
	for user := range 1000 {
		r := dispatch.Request{Session: dispatch.Session{Key: rules.Hash(fmt.Sprint(user))}}
		a, b := grant(before, new(r)), grant(after, new(r))
		before.Release(a)
		if after.Release(b); b.ID == "i3" {
			moved++
		} else if a.ID != b.ID {
			t.Fatalf("user %d moved from %s to %s", user, a.ID, b.ID)
		}
	}
	if moved < 200 || moved > 300 {
		t.Errorf("%d of 1000 keys moved, want a quarter", moved)
	}
}
