package canarysim

import (
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// The controller's defaults, in seconds and requests.
const (
	stepSeconds, minRequests = 60, 100
	warmUpSeconds            = 30
	watchSeconds, maxChecks  = 600, 3
	// A check lasts checkSeconds, or up to maxCheckSeconds while undecided. The next one starts at
	// least checkSeconds later.
	checkSeconds, maxCheckSeconds = 60, 600
	// maxWaitSeconds ends a step that has the requests it needs but stays undecided.
	maxWaitSeconds = 300
	// maxStepSeconds ends a step that lacks requests.
	maxStepSeconds = 4 * 3600
)

// Run is the result of one rollout. One that is neither rolled back nor promoted is inconclusive.
type Run struct {
	Regression canary.Regression
	Route      string // the one with the regression, if any
	Promoted   bool
	// Requests and Seconds count from the start of the fault to the rollback. Requests is the revision's.
	Requests, Seconds int
	Holds             []int // for each passed step, the seconds for which only Undecided held it
	Suspicions        int   // those that led to a check
	Slower            bool  // slowness raised an alert
	Rejected          int   // the baseline's 404 responses during checks
	SuspectedAfter    int   // seconds from the start of the fault to the first suspicion
}

func (w *world) rollBack(run Run, r canary.Result) Run {
	run.Regression, run.Route, run.Requests, run.Seconds = r.Regression, r.Revision.Route, w.faulty, w.now-w.Fault.After
	return run
}

// Canary simulates a rollout with steps of 5%, 25% and 50%. Each step starts cold instances.
func Canary(s Scenario, seed uint64) (run Run) {
	w, key := newWorld(s, seed), canary.Key{Revision: revision, Baseline: baseline}
	shares, stepSeconds := []float64{0.05, 0.25, 0.5}, stepSeconds
	if s.ShortStep {
		shares, stepSeconds = []float64{0.5}, 20
	}
	if s.Trickle > 0 {
		w.monitor.Add(baseline, canary.Gateways, canary.Counts{Requests: 1})
	}
	r := w.monitor.Compare(key, w.options(false))
	for _, share := range shares {
		w.startInstances()
		start, compared, waited := max(w.now, s.Fault.After), r.Compared, 0
		undecided := 0
		for {
			w.second(share)
			if r = w.monitor.Compare(key, w.options(false)); r.Regression != "" {
				return w.rollBack(run, r)
			}
			if w.now-start >= stepSeconds && r.Compared-compared >= minRequests {
				if !r.Undecided && !r.BothFailing {
					run.Holds = append(run.Holds, undecided)
					break
				}
				waited++
				if !r.BothFailing {
					undecided++
				}
			}
			// At low traffic, the wait must allow for as many requests again as the step needed.
			if waited > max(maxWaitSeconds, int(5*minRequests/(s.Rate*share))) || w.now-start > maxStepSeconds {
				return run
			}
		}
	}
	run.Promoted = true
	return run
}

// Deploy simulates an ordinary deploy and the watch that follows it. Each suspicion sends 10% of the
// traffic to the baseline for a check, unless slowness is its only cause or the baseline has proved unfit.
func Deploy(s Scenario, seed uint64) (run Run) {
	w := newWorld(s, seed)
	if !s.NoHistory {
		for w.now = -180; w.now < 0; {
			w.second(0)
		}
	}
	w.startInstances()
	w.rejected = 0
	for nextCheck, unfit := 0, false; w.now < watchSeconds && run.Suspicions < maxChecks && !unfit; {
		kind := w.monitor.Suspect(revision, baseline, w.options(false)).Kind
		run.Slower = run.Slower || kind == canary.Latency
		if !kind.Justifies(s.RollbackOnLatency) || w.now < nextCheck {
			w.second(1)
			continue
		}
		if run.Suspicions++; run.Suspicions == 1 {
			run.SuspectedAfter = w.now - s.Fault.After
		}
		key := canary.Key{Revision: revision, Baseline: baseline, Round: strconv.Itoa(run.Suspicions)}
		r := w.monitor.Compare(key, w.options(!s.RollbackOnLatency))
		for i := 0; !r.BaselineUnfit && (i < checkSeconds || i < maxCheckSeconds && r.Undecided); i++ {
			w.second(0.9)
			run.Rejected = w.rejected
			if r = w.monitor.Compare(key, w.options(!s.RollbackOnLatency)); r.Regression != "" {
				return w.rollBack(run, r)
			}
		}
		nextCheck, unfit = w.now+checkSeconds, r.BaselineUnfit
	}
	run.Promoted = true
	return run
}

// Runs holds the results of one scenario.
type Runs []Run

// Repeat simulates n rollouts with consecutive seeds.
func Repeat(simulate func(Scenario, uint64) Run, s Scenario, firstSeed uint64, n int) Runs {
	runs := make(Runs, n)
	for i := range runs {
		runs[i] = simulate(s, firstSeed+uint64(i))
	}
	return runs
}

// Where returns the runs that satisfy a condition.
func (rs Runs) Where(condition func(Run) bool) Runs {
	return slices.DeleteFunc(slices.Clone(rs), func(r Run) bool { return !condition(r) })
}

// RolledBack returns the runs that were rolled back.
func (rs Runs) RolledBack() Runs { return rs.Where(func(r Run) bool { return r.Regression != "" }) }

// Within returns the runs that were rolled back within a number of the revision's requests.
func (rs Runs) Within(requests int) Runs {
	return rs.RolledBack().Where(func(r Run) bool { return r.Requests <= requests })
}

// Promoted returns the runs in which the revision kept or got all traffic.
func (rs Runs) Promoted() Runs { return rs.Where(func(r Run) bool { return r.Promoted }) }

// Suspected returns the runs with a suspicion.
func (rs Runs) Suspected() Runs { return rs.Where(func(r Run) bool { return r.Suspicions > 0 }) }

// Quantile returns the q-quantile of a value, or 0 if there are no runs.
func (rs Runs) Quantile(q float64, value func(Run) int) int {
	if len(rs) == 0 {
		return 0
	}
	values := make([]int, len(rs))
	for i, r := range rs {
		values[i] = value(r)
	}
	slices.Sort(values)
	return values[int(q*float64(len(values)-1))]
}
