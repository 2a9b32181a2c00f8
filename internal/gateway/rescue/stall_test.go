package rescue

import "testing"

// What becomes of a simulated attempt that takes long.
type delay uint8

const (
	prompt delay = iota
	slow         // it succeeds after a hedge would have
	hung
)

// sendHedged sends a GET, and reports whether its client waited in vain.
func (w *world) sendHedged(delayOn func(Side) delay) (failed bool) {
	r := &simulatedRequest{world: w, method: "GET", path: "/cart", host: w.random.IntN(w.hosts)}
	c := w.trial.Begin(r)
	side := c.Next(Revision)
	first := delayOn(side)
	r.stalled = first != prompt
	w.requests++
	w.attempts++
	if r.stalled && side == Revision && w.trial.MayHedge(PathOf(r.Target()), false) {
		w.attempts++
		if delayOn(Baseline) == prompt {
			stall := c.Overtaken("200")
			if first == hung {
				stall.Failed(NoResponse)
			}
			return false
		}
	}
	if first == hung {
		c.Finish(Dropped, NoResponse)
		return true
	}
	if !c.Ordinary() {
		c.Finish(Succeeded, "200")
	}
	return false
}

func TestTrial_ConvictsARevisionThatHangs(t *testing.T) {
	const runs = 500
	total := 0
	for seed := range runs {
		w := newWorld(seed, nil)
		for !w.convicted() {
			if w.sendHedged(func(s Side) delay { return map[Side]delay{Revision: hung}[s] }) || w.requests > 200 {
				t.Fatalf("seed %d: request %d failed, or there is no conviction", seed, w.requests)
			}
		}
		total += w.requests
	}
	t.Logf("%.1f requests on average", float64(total)/runs)
	if total/runs > 22 {
		t.Errorf("a conviction took %d requests on average", total/runs)
	}
}

func TestTrial_HedgesDoNoHarm(t *testing.T) {
	atRandom := func(d delay, rate float64) func(*world, Side) delay {
		return func(w *world, _ Side) delay {
			if w.random.Float64() < rate {
				return d
			}
			return prompt
		}
	}
	for name, c := range map[string]struct {
		delay     func(*world, Side) delay
		extraLoad float64
	}{
		"a slow start":         {func(w *world, s Side) delay { return map[bool]delay{true: slow}[s == Revision && w.requests < 100] }, 0.11},
		"slow on both":         {atRandom(slow, 1), 0.07},
		"a dependency hangs":   {atRandom(hung, 1), 0.07},
		"half of all are slow": {atRandom(slow, 0.5), 0.51},
		"a third of all hang":  {atRandom(hung, 0.33), 0.35},
	} {
		t.Run(name, func(t *testing.T) {
			convictions, requests, attempts := 0, 0, 0
			for seed := range 100 {
				w := newWorld(seed, nil)
				for range 1000 {
					w.sendHedged(func(s Side) delay { return c.delay(w, s) })
				}
				if w.convicted() {
					convictions++
				}
				requests, attempts = requests+w.requests, attempts+w.attempts
			}
			if extra := float64(attempts-requests) / float64(requests); convictions > 0 || extra > c.extraLoad {
				t.Errorf("%d convictions in 100 releases, and %.3f further attempts for each request", convictions, extra)
			}
		})
	}
}
