package dispatch_test

import (
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

var seeds = flag.Uint64("penalty-seeds", 1, "simulations of each scenario in the TestPenalty tests")

const ms = time.Millisecond

var (
	normal = taking(10*ms, 0.3)
	slow   = taking(500*ms, 0.3)
	hung   = taking(30*time.Second, 0)
	mixed  = normal.sometimes(0.1, slow)
)

func TestPenalty_AvoidsBadInstancesAndRestoresThem(t *testing.T) {
	for _, c := range []struct {
		name    string
		rate    float64
		healthy behavior
		faults  []behavior
		want    string
		within  time.Duration
	}{
		{"slow", 40, normal, []behavior{slow}, "s---", 5 * time.Second},
		{"slow, two instances", 40, normal, []behavior{slow}, "s-", 5 * time.Second},
		{"slow, busy", 1000, normal, []behavior{slow}, "s---", 2 * time.Second},
		{"slow, quiet", 4, normal, []behavior{slow}, "s---", 20 * time.Second},
		{"slow, mixed costs", 100, mixed, []behavior{taking(300*ms, 0.3)}, "s---", 10 * time.Second},
		{"slow, many instances", 400, normal, []behavior{slow}, "s" + strings.Repeat("-", 39), 5 * time.Second},
		{"rejecting", 40, taking(200*ms, 0.3), []behavior{rejecting}, "f---", 2 * time.Second},
		{"half rejecting", 40, normal, []behavior{rejecting, rejecting}, "ff--", 5 * time.Second},
		{"three faults", 200, normal, []behavior{slow, rejecting, rejecting}, "sff-------", 3 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range *seeds {
				n, faulty := len(c.want), c.healthy.except(c.faults...)
				s := newSimulation(n, seed)
				s.run(time.Duration(float64(n)*40/c.rate*float64(time.Second)), c.rate, c.healthy)
				start, sent := s.now, 0
				for s.penalties() != c.want && s.now-start < time.Minute {
					sent += s.run(50*ms, c.rate, faulty)[0]
				}
				t.Logf("penalized after %s and %d requests", s.now-start, sent)
				if s.now-start > c.within {
					t.Fatalf("seed %d: penalties = %s after %s, want %s within %s", seed, s.penalties(), s.now-start, c.want, c.within)
				}
				const period = 20
				most := int(max(period/2, period*c.rate/float64(n)/100*1.5+period/4))
				if got := s.run(period*time.Second, c.rate, faulty)[0]; got < period/5 || got > most {
					t.Errorf("seed %d: %d requests in %d s, want %d to %d", seed, got, period, period/5, most)
				}
				if s.run(10*time.Second, c.rate, c.healthy.except(slices.Repeat([]behavior{normal}, len(c.faults))...)); s.penalties() != strings.Repeat("-", n) {
					t.Errorf("seed %d: penalties = %s after recovery", seed, s.penalties())
				}
			}
		})
	}
}

func TestPenalty_PartialFailureKeepsMoreTraffic(t *testing.T) {
	requests := 0
	everyThird := func(int, time.Duration, *rand.Rand) (time.Duration, bool) {
		requests++
		return 10 * ms, requests%3 == 0
	}
	s := newSimulation(4, 1)
	s.run(5*time.Second, 200, normal.except(everyThird))
	if got := s.run(10*time.Second, 200, normal.except(everyThird)); s.penalties() != "f---" || got[0] < 50 || got[0] > 175 {
		t.Errorf("penalties = %s, requests = %v; want about a quarter of its share of 500", s.penalties(), got)
	}
}

func TestPenalty_NoneWithoutAnOutlier(t *testing.T) {
	for name, respond := range map[string]behavior{
		"mixed costs":     mixed,
		"two equal costs": normal.sometimes(0.45, slow),
		"long polls":      normal.sometimes(0.1, taking(5*time.Second, 0.5)),
		"heavy tail":      taking(50*ms, 1.5),
		"even rejections": normal.sometimes(0.3, rejecting),
		"all reject":      rejecting,
		"shared outage":   normal.alternating(3300*ms, rejecting),
		"under the floor": taking(ms, 0.2).except(taking(12*ms, 0.1)),
		"under the ratio": taking(50*ms, 0.3).except(taking(85*ms, 0.3)),
	} {
		for _, c := range []struct{ instances, rate int }{{2, 20}, {4, 4}, {4, 200}, {30, 500}} {
			for seed := range *seeds {
				s := newSimulation(c.instances, seed)
				s.run(time.Duration(4000/c.rate)*time.Second, float64(c.rate), respond)
				if n := s.detector.Penalties(); n > 0 {
					t.Errorf("%s, %+v, seed %d: %d penalties", name, c, seed, n)
				}
			}
		}
	}
}

// When a shared problem starts or ends, one instance can briefly be the only one that has it.
func TestPenalty_RareWhileSharedProblemsComeAndGo(t *testing.T) {
	for name, problem := range map[string]behavior{
		"slow": slow, "hung": taking(3*time.Second, 0.1), "half rejected": normal.sometimes(0.5, rejecting),
	} {
		for _, c := range []struct{ instances, rate int }{{2, 20}, {4, 4}, {4, 200}, {30, 500}} {
			penalized, total := 0, 0
			for seed := range *seeds {
				s := newSimulation(c.instances, seed)
				for range 10 * 4000 / c.rate {
					s.run(100*ms, float64(c.rate), normal.alternating(3300*ms, problem))
					penalized, total = penalized+c.instances-strings.Count(s.penalties(), "-"), total+c.instances
				}
			}
			if fraction := float64(penalized) / float64(total); fraction > 0.02 {
				t.Errorf("%s, %+v: instances were penalized %.1f%% of the time", name, c, 100*fraction)
			} else {
				t.Logf("%s, %+v: %.2f%%", name, c, 100*fraction)
			}
		}
	}
}

func TestPenalty_FastFailuresGetAtMostTheirShare(t *testing.T) {
	respond, first, total := taking(200*ms, 0.1).except(rejecting), 0, 0
	for seed := range uint64(100) {
		got := newSimulation(4, seed).run(200*ms, 200, respond) // before any other instance has responded
		first, total = first+got[0], total+got[0]+got[1]+got[2]+got[3]
	}
	if first*100 > total*27 {
		t.Errorf("the rejecting instance received %d of the first %d requests, want a quarter", first, total)
	}
}

func TestPenalty_HungInstanceIsAvoidedBeforeItResponds(t *testing.T) {
	s := newSimulation(4, 1)
	s.run(5*time.Second, 400, normal)
	s.run(3*time.Second, 400, normal.except(hung))
	if s.penalties() != "s---" {
		t.Errorf("penalties = %s, want s---", s.penalties())
	}
	s.advance(s.now + 10*time.Second)
	if reported, open := s.servers[0].timing.FlushOverdue(), s.servers[0].InFlight(); int(reported) != open {
		t.Errorf("%d overdue requests reported, want each of the %d once", reported, open)
	}
}

func TestPenalty_AtMostHalf(t *testing.T) {
	s := newSimulation(5, 1)
	for bad := range 5 {
		respond := normal.except(slices.Repeat([]behavior{rejecting}, bad)...)
		for range 50 {
			if s.run(100*ms, 200, respond); strings.Count(s.penalties(), "f") > 2 {
				t.Fatalf("penalties = %s", s.penalties())
			}
		}
	}
}

func TestPenalty_Ends(t *testing.T) {
	for name, change := range map[string]func(*simulation){
		"all become slow":     func(s *simulation) { s.run(5*time.Second, 40, slow) },
		"traffic stops":       func(s *simulation) { s.advance(s.now + 70*time.Second) },
		"latency disabled":    func(s *simulation) { s.slow.Disabled = true },
		"the ratio is 100":    func(s *simulation) { s.slow.RatioPercent = 10_000 },
		"the floor is 2 s":    func(s *simulation) { s.slow = view.SlowThreshold{FloorMillis: 2000} },
		"the peer is ejected": func(s *simulation) { s.queue.SetStatuses(map[string]dispatch.EndpointStatus{"i001": {}}) },
	} {
		s := newSimulation(2, 1)
		if s.run(10*time.Second, 40, normal.except(slow)); s.penalties() != "s-" {
			t.Fatalf("penalties = %s, want s-", s.penalties())
		}
		change(s)
		if s.advance(s.now + time.Second); s.penalties() != "--" {
			t.Errorf("%s: penalties = %s, want none", name, s.penalties())
		}
	}
}

func TestPenalty_NeverMakesARequestWait(t *testing.T) {
	s := newSimulation(2, 1)
	s.run(10*time.Second, 40, normal.except(rejecting))
	s.advance(s.now + time.Second)
	for _, one := range s.servers {
		s.queue.ReturnCredits(one.ID, one.Credits()-3)
	}
	if got := spread(s.queue, 6, 6); s.penalties() != "f-" || got["i000"] != 3 || s.queue.Waiting() != 0 {
		t.Errorf("penalties = %s, dispatched = %v, waiting = %d; want all credits used", s.penalties(), got, s.queue.Waiting())
	}
}

func TestPenalty_StaysWithinRevisionAndPriority(t *testing.T) {
	newSplit := func() *simulation {
		s := newSimulation(4, 1)
		s.queue.SetRules(&dispatch.Rules{Splits: []routing.Split{{Allowed: []string{"r", "new"}}}, Untagged: true})
		s.servers[0].Revision, s.servers[1].Revision = "new", "new"
		return s
	}
	s := newSplit()
	if s.run(10*time.Second, 100, normal.except(rejecting, rejecting)); s.penalties() != "----" {
		t.Errorf("a bad revision: penalties = %s, want none", s.penalties())
	}
	s = newSplit()
	got := s.run(100*time.Second, 20, taking(ms, 0).except(rejecting))
	if share := float64(got[0]+got[1]) / float64(got[0]+got[1]+got[2]+got[3]); s.penalties() != "f---" || share < 0.46 || share > 0.54 {
		t.Errorf("a bad instance: penalties = %s, requests = %v; want half for its revision", s.penalties(), got)
	}
	s = newSimulation(4, 1)
	remote := dispatch.EndpointStatus{Weight: view.FullWeight, RemoteZone: true}
	s.run(2*time.Second, 100, normal)
	s.queue.SetStatuses(map[string]dispatch.EndpointStatus{"i002": remote, "i003": remote})
	if s.run(10*time.Second, 100, slow); s.penalties() != "----" {
		t.Errorf("a slow zone: penalties = %s, want none", s.penalties())
	}
}
