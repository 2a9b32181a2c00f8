package rescue

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// world simulates a proxy and the two revisions behind it.
type world struct {
	trial  *Trial
	random *rand.Rand
	now    time.Time
	// answer gives the result of an attempt. host is that of its instance.
	answer       func(side Side, method, path string, host int) Result
	hosts        int
	baselineDown bool

	requests, attempts, failures int
}

func newWorld(seed int, answer func(w *world, side Side, method, path string, host int) Result) *world {
	w := &world{random: rand.New(rand.NewPCG(uint64(seed), 0)), hosts: 2}
	w.answer = func(side Side, method, path string, host int) Result { return answer(w, side, method, path, host) }
	w.trial = NewTrial(Config{Revision: "new", Baseline: "old", FalseConvictions: routing.FalseConvictions, Now: func() time.Time { return w.now }, Random: w.random.Float64})
	return w
}

type simulatedRequest struct {
	*world
	method, path string
	host         int
	stalled      bool
}

func (r *simulatedRequest) Target() (string, string) { return r.method, r.path }
func (r *simulatedRequest) Repeat() bool             { return r.method == "GET" && !r.stalled }
func (r *simulatedRequest) BaselineReady() bool      { return !r.baselineDown }
func (r *simulatedRequest) Domain() Domain {
	return Domain{Name: fmt.Sprint(r.host), Only: r.hosts == 1}
}

// send returns what the client gets, and the sides that were asked. It panics if a request is repeated when it must not be.
func (w *world) send(method, path string) (result Result, sides []Side) {
	r := &simulatedRequest{world: w, method: method, path: path}
	c := w.trial.Begin(r)
	for again := true; again; {
		if len(sides) > 0 && (method != "GET" || result == Succeeded) || len(sides) == 4 {
			panic(fmt.Sprint(method, " is repeated after ", sides))
		}
		side := c.Next(Revision)
		r.host = w.random.IntN(w.hosts)
		result, sides = w.answer(side, method, path, r.host), append(sides, side)
		again = !(result == Succeeded && c.Ordinary()) && c.Finish(result, fmt.Sprint(result))
	}
	w.requests++
	w.attempts += len(sides)
	if result.isFailure() {
		w.failures++
	}
	return result, sides
}

func (w *world) convicted() bool {
	_, ok := w.trial.Conviction()
	return ok
}

func failIf(condition bool) Result {
	if condition {
		return Failed
	}
	return Succeeded
}

func TestTrial_ConvictsABadReleaseThatFewUsersSee(t *testing.T) {
	for name, c := range map[string]struct {
		method                    string
		noise                     float64 // the failure rate of another path, on both sides
		meanRequests, maxFailures int
	}{
		"GET":                     {"GET", 0, 18, 0},
		"GET beside a flaky path": {"GET", 0.2, 40, 0},
		"POST":                    {"POST", 0, 22, 10},
	} {
		t.Run(name, func(t *testing.T) {
			const runs = 500
			total := 0
			for seed := range runs {
				w := newWorld(seed, func(w *world, side Side, _, path string, _ int) Result {
					return failIf(path == "/cart" && side == Revision || path == "/search" && w.random.Float64() < c.noise)
				})
				w.hosts = 8
				failures := 0
				for sent := 0; !w.convicted(); sent++ {
					for range 10 {
						w.send("GET", "/search")
					}
					if result, _ := w.send(c.method, "/cart"); result != Succeeded {
						failures++
					}
					if total++; sent > 200 {
						t.Fatalf("seed %d: no conviction", seed)
					}
				}
				if got, _ := w.trial.Conviction(); failures > c.maxFailures || c.noise == 0 && got.Request != c.method+" /cart" {
					t.Fatalf("seed %d: %d requests failed before %+v", seed, failures, got)
				}
				if got, _ := w.trial.Conviction(); c.noise == 0 && int(got.Unrescued) != failures {
					t.Fatalf("seed %d: clients saw %d failures, but the conviction is %+v", seed, failures, got)
				}
				if _, sides := w.send("POST", "/other"); !slices.Equal(sides, []Side{Baseline}) {
					t.Fatalf("seed %d: with the breaker open, a request went to %v", seed, sides)
				}
			}
			t.Logf("%.1f requests on average", float64(total)/runs)
			if total/runs > c.meanRequests {
				t.Errorf("a conviction took %d requests on average", total/runs)
			}
		})
	}
}

func TestTrial_DoesNoHarm(t *testing.T) {
	type answer = func(w *world, side Side, method, path string, host int) Result
	flaky := func(rate float64) answer {
		return func(w *world, _ Side, _, _ string, _ int) Result { return failIf(w.random.Float64() < rate) }
	}
	onSides := func(revision, baseline Result) answer {
		return func(_ *world, side Side, _, _ string, _ int) Result {
			return map[Side]Result{Revision: revision, Baseline: baseline}[side]
		}
	}
	for name, c := range map[string]struct {
		answer      answer
		extraLoad   float64 // attempts beyond one for each request
		convictions int     // that chance may cause
	}{
		"both fail 1%":           {flaky(0.01), 0.02, 1},
		"both fail 10%":          {flaky(0.1), 0.08, 1},
		"both fail half":         {flaky(0.5), 0.45, 1},
		"a dependency is down":   {flaky(1), 0.1, 1},
		"a dependency flaps":     {func(w *world, _ Side, _, _ string, _ int) Result { return failIf(w.attempts/40%2 == 0) }, 0.15, 1},
		"a new endpoint fails":   {onSides(Failed, Missing), 0.12, 0},
		"a page is removed":      {onSides(Missing, Succeeded), 0, 0},
		"a login is required":    {onSides(Declined, Succeeded), 0, 0},
		"the baseline is broken": {onSides(Succeeded, Failed), 0, 0},
		"one host is bad":        {func(_ *world, side Side, _, _ string, host int) Result { return failIf(side == Revision && host == 0) }, 0.35, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			convictions, requests, attempts := 0, 0, 0
			for seed := range 200 {
				w := newWorld(seed, c.answer)
				for range 500 {
					w.send("GET", "/cart")
					w.send("POST", "/cart")
				}
				if w.convicted() {
					convictions++
				}
				requests, attempts = requests+w.requests, attempts+w.attempts
			}
			extra := float64(attempts-requests) / float64(requests)
			if convictions > c.convictions || extra > c.extraLoad {
				t.Errorf("%d convictions in 200 releases, and %.3f further attempts for each request", convictions, extra)
			}
		})
	}
}

func TestTrial_KeepsItsBudgetAmongConcurrentRequests(t *testing.T) {
	const concurrent, rounds = 200, 50
	w := newWorld(1, func(*world, Side, string, string, int) Result { return Failed })
	rescues := 0
	for round := range rounds {
		var open []*Course
		for range concurrent {
			c := w.trial.Begin(&simulatedRequest{world: w, method: "GET", path: "/"})
			if c.Next(Revision); c.Finish(Failed, "500") {
				open = append(open, &c)
			}
		}
		for _, c := range open {
			for c.Next(Revision); c.Finish(Failed, "500"); {
				c.Next(Revision)
			}
		}
		if round > 0 { // until one has ended, nothing shows that they do not help
			rescues += len(open)
		}
	}
	if rescues == 0 || rescues > concurrent*rounds/failuresPerRescue {
		t.Errorf("%d of %d failures were rescued", rescues, concurrent*rounds)
	}
}

func TestCourse(t *testing.T) {
	sides := map[rune]Side{'R': Revision, 'B': Baseline}
	for _, c := range []struct {
		name, request      string
		revision, baseline Result
		prepare            func(*world)
		want               Result
		orders             string // that chance may choose
	}{
		{"a success", "GET /", Succeeded, Failed, nil, Succeeded, "R"},
		{"a failure is rescued", "GET /", Failed, Succeeded, nil, Succeeded, "RB RRB"},
		{"an unsafe one is not", "POST /", Failed, Succeeded, nil, Failed, "R"},
		{"both fail", "GET /", Failed, Failed, nil, Failed, "RRB RBR"},
		{"the baseline's refusal is not passed on", "GET /", Failed, Declined, nil, Failed, "RRBR RBR"},
		{"a possible crash is not repeated", "GET /", Dropped, Succeeded, nil, Succeeded, "RB"},
		{"the baseline is down", "GET /", Failed, Succeeded, func(w *world) { w.baselineDown = true }, Failed, "R"},
	} {
		seen := map[string]bool{}
		for seed := range 20 {
			w := newWorld(seed, func(_ *world, side Side, _, _ string, _ int) Result {
				return map[Side]Result{Revision: c.revision, Baseline: c.baseline}[side]
			})
			if c.prepare != nil {
				c.prepare(w)
			}
			method, path, _ := strings.Cut(c.request, " ")
			result, got := w.send(method, path)
			i := slices.IndexFunc(strings.Fields(c.orders), func(order string) bool {
				return slices.EqualFunc([]rune(order), got, func(r rune, s Side) bool { return sides[r] == s })
			})
			if result != c.want || i < 0 {
				t.Fatalf("%s: got result %d from %v", c.name, result, got)
			}
			seen[strings.Fields(c.orders)[i]] = true
		}
		if len(seen) != len(strings.Fields(c.orders)) {
			t.Errorf("%s: only %v occurred", c.name, seen)
		}
	}
}

func TestTrial_BreakerLapses(t *testing.T) {
	broken := true
	w := newWorld(1, func(_ *world, side Side, _, _ string, _ int) Result { return failIf(broken && side == Revision) })
	for range 100 {
		w.send("GET", "/")
	}
	if !w.convicted() {
		t.Fatal("no conviction")
	}
	w.baselineDown = true
	if _, sides := w.send("POST", "/"); sides[0] != Revision {
		t.Error("the breaker sent a request to a baseline that is down")
	}
	broken, w.baselineDown, w.now = false, false, w.now.Add(routing.BreakerPeriod)
	if _, sides := w.send("POST", "/"); sides[0] != Revision || w.convicted() {
		t.Error("the conviction still stands")
	}
}

func TestTrial_KeepsABoundedNumberOfPaths(t *testing.T) {
	w := newWorld(1, func(*world, Side, string, string, int) Result { return Failed })
	for i := range 20_000 {
		w.send("GET", fmt.Sprintf("/%c%c%c", 'a'+i%26, 'a'+i/26%26, 'a'+i/676%26))
	}
	if n := len(w.trial.paths); n > maxPaths+1 || w.attempts > w.requests*12/10 {
		t.Errorf("%d paths, and %d attempts for %d requests", n, w.attempts, w.requests)
	}
}

func TestTrial_DividedPathHidesTheBaselinesRefusals(t *testing.T) {
	for seed := range 50 {
		onRevision, onBaseline := Failed, Succeeded
		w := newWorld(seed, func(_ *world, side Side, _, _ string, _ int) Result {
			return map[Side]Result{Revision: onRevision, Baseline: onBaseline}[side]
		})
		for range streakToDivide {
			w.send("GET", "/orders/1")
		}
		onRevision, onBaseline = Succeeded, Missing
		if result, sides := w.send("GET", "/orders/2"); result != Succeeded {
			t.Fatalf("seed %d: the client got %v from %v", seed, result, sides)
		}
	}
}
