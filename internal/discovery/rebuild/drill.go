package rebuild

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	// Objective is the time within which a recovery must finish.
	Objective = 5 * time.Minute
	// drillTimeout ends a drill that has missed the objective by far.
	drillTimeout = 3 * Objective
	// minCoverage is the share of the evidence without which a drill cannot pass.
	minCoverage          = 0.95
	maxListedDifferences = 20
)

// Result is the outcome of a drill.
type Result string

// The outcomes of a drill.
const (
	Passed       Result = "passed"
	Failed       Result = "failed"
	Inconclusive Result = "inconclusive"
)

// Reason is why a drill did not pass.
type Reason string

// The first two reasons fail a drill. The others make it inconclusive.
const (
	VerdictsDiffer    Reason = "VerdictsDiffer"
	TooSlow           Reason = "TooSlow"
	NoInstances       Reason = "NoInstances"
	TooLittleEvidence Reason = "TooLittleEvidence"
	StoreUnavailable  Reason = "StoreUnavailable"
)

// Report describes a finished drill.
type Report struct {
	Result Result `json:"result"`
	Reason Reason `json:"reason,omitempty"`
	// Duration is the time of a recovery without a standby's copy. It is [Leader.Takeover] plus the time to read
	// the store and the bucket, replay the evidence and assemble the views, without the drill's pauses.
	Duration        time.Duration      `json:"duration"`
	Compared        int                `json:"compared"`
	Skipped         map[SkipReason]int `json:"skipped,omitempty"`
	DifferenceCount int                `json:"differenceCount,omitempty"`
	Differences     []Difference       `json:"differences,omitempty"` // the first maxListedDifferences
	Coverage        Coverage           `json:"coverage"`
}

// Drill rebuilds all verdicts from the store and the bucket as a new leader would, and compares them
// with the live verdicts at the same tick. It changes nothing, and returns an error only if ctx or
// leadership ends.
func (l *Leader) Drill(ctx context.Context) (Report, error) {
	ctx, stop := l.whileLeading(ctx)
	defer stop()
	report := l.drill(ctx)
	return report, context.Cause(ctx)
}

func (l *Leader) drill(ctx context.Context) Report {
	live := l.snapshot("")
	if len(live.instances) == 0 {
		return Report{Result: Inconclusive, Reason: NoInstances}
	}
	l.FlushEvidence()
	waitUntil(ctx, func() bool { return !l.Evidence.Buffers(live.tick) }) // a failure shows in the coverage
	if !l.waitStored(ctx, live.tick) {
		return Report{Result: Inconclusive, Reason: StoreUnavailable}
	}
	ctx, cancel := context.WithTimeout(ctx, drillTimeout)
	defer cancel()
	start := time.Now()
	d := drill{live: live, after: max(live.firstTick-1, live.tick-MaxTicks)}
	err := d.rebuild(ctx, l)
	report := Report{Duration: time.Since(start) - d.pacer.paused + l.Takeover, Coverage: d.gaps.Coverage, Skipped: map[SkipReason]int{}}
	if err == nil && ctx.Err() == nil {
		d.compare(l, &report)
	}
	switch c := report.Coverage; {
	case report.DifferenceCount > 0:
		report.Result, report.Reason = Failed, VerdictsDiffer
	case report.Duration > Objective:
		report.Result, report.Reason = Failed, TooSlow
	case err != nil:
		report.Result, report.Reason, report.Coverage.Error = Inconclusive, StoreUnavailable, err.Error()
	case c.Seconds < minTicks || c.Fraction() < minCoverage || c.UnreadableFiles > 0 ||
		d.gaps.lastMissing > live.tick-minTicks || report.Skipped[EvidenceMissing] > 0:
		report.Result, report.Reason = Inconclusive, TooLittleEvidence
	case report.Compared == 0:
		report.Result, report.Reason = Inconclusive, NoInstances
	default:
		report.Result = Passed
	}
	return report
}

// drill holds the state of one drill.
type drill struct {
	live    snapshot
	after   int64                     // the replay starts after this tick
	latest  map[string]history.Record // the last stored verdict change, by instance ID
	gaps    gapFinder
	pacer   pacer
	rebuilt *evaluate.Evaluator
}

func (d *drill) rebuild(ctx context.Context, l *Leader) error {
	d.pacer.resumed = time.Now()
	if after, err := l.Evidence.ReplayStart(ctx, d.after); err == nil { // a failure shows in the coverage
		d.after = after
	}
	var instances []registry.Instance
	d.latest = make(map[string]history.Record, len(d.live.instances))
	err := scanStore(ctx, l.Store, store.Query{Kind: history.KindInstance.Name}, silent, func(_ store.Key, x *registry.Instance) {
		if d.pacer.pause(ctx); !x.Gone {
			instances = append(instances, *x)
		}
	})
	if err == nil {
		err = scanStore(ctx, l.Store, store.Query{Kind: history.KindTransition.Name}, silent, func(_ store.Key, r *history.Record) {
			if d.pacer.pause(ctx); d.latest[r.Instance].Tick <= r.Tick {
				r.Reason, r.EvidenceSummary, r.Next = "", nil, "" // to save memory
				d.latest[r.Instance] = *r
			}
		})
	}
	if err != nil {
		return err
	}
	states := map[uint32]*eligibility.State{}
	for i, x := range instances {
		if r, ok := d.latest[x.ID]; ok && r.Registration.NumericID == x.NumericID {
			// A new leader renews all leases, which is not a difference.
			states[x.NumericID], instances[i].Expired = new(r.State), r.Rule == eligibility.LeaseExpired
		}
	}
	d.rebuilt = d.live.newEvaluator(d.after)
	evaluate.Rebuild(d.rebuilt, instances, states, func(yield func(evidence.Tick) bool) {
		for t := range d.gaps.read(ctx, l.Evidence.Stored, d.after, d.after, d.live.tick) {
			if d.pacer.pause(ctx); !yield(t) {
				return
			}
		}
	})
	for name := range d.live.contracts {
		d.pacer.pause(ctx)
		d.rebuilt.SetRoute(routing.Route{Service: name, Splits: []routing.Split{{Percent: 100, Group: name, Allowed: []string{routing.AnyRevision}}}})
		d.rebuilt.Publish(name, true)
	}
	return nil
}

// A drill works in bursts and then pauses, so that it takes about an eighth of a core from the leader.
const (
	drillBurst      = 50 * time.Millisecond
	drillPauseRatio = 7
	maxDrillPause   = time.Second // a longer burst was mostly spent waiting for the store or the bucket
)

// pacer limits the share of time that a drill spends working.
type pacer struct {
	resumed time.Time
	paused  time.Duration // in total
}

// pause sleeps if a burst of work is complete. It stops doing so in time for a drill that meets the
// Objective to finish within drillTimeout.
func (p *pacer) pause(ctx context.Context) {
	if worked := time.Since(p.resumed); worked >= drillBurst && p.paused < Objective {
		start := time.Now()
		retry.Sleep(ctx, min(drillPauseRatio*worked, maxDrillPause))
		p.resumed = time.Now()
		p.paused += p.resumed.Sub(start)
	}
}

// compare adds the counts of compared and skipped instances, and the differences, to r.
func (d *drill) compare(l *Leader, r *Report) {
	slices.SortFunc(d.live.instances, func(a, b liveInstance) int {
		return cmp.Or(cmp.Compare(a.service, b.service), cmp.Compare(a.id, b.id))
	})
	for _, x := range d.live.instances {
		stored, state := d.latest[x.id], d.rebuilt.State(x.numericID)
		replayedAfter := max(stored.Tick, d.after)
		var skip SkipReason
		switch {
		case x.gone || x.Rule == eligibility.Starting:
			skip = NotRunning
		case x.ahead || stored.Tick > d.live.tick || stored.Registration.Gone ||
			(state == nil || stored.Tick == 0) && l.hasExited(x.numericID): // its records were deleted during the scan
			skip = ChangedMeanwhile
		case state == nil:
			r.addDifference(Difference{x.service, x.id, x.Decision, eligibility.Decision{}, "the instance is not in the store"})
		case state.Verdict == x.Verdict && state.Rule == x.Rule:
		case d.live.contracts[x.service].ChangedAt > replayedAfter:
			skip = ContractChanged
		case d.gaps.lastMissing > replayedAfter:
			skip = EvidenceMissing
		default:
			status, _ := d.rebuilt.Status(x.numericID)
			r.addDifference(Difference{x.service, x.id, x.Decision, eligibility.Decision{Verdict: state.Verdict, Rule: state.Rule}, status.Explanation.Reason})
		}
		if skip != "" {
			r.Skipped[skip]++
		} else {
			r.Compared++
		}
	}
}

func (r *Report) addDifference(d Difference) {
	if r.DifferenceCount++; len(r.Differences) < maxListedDifferences {
		r.Differences = append(r.Differences, d)
	}
}

// hasExited reports whether an instance has exited or been removed by now.
func (l *Leader) hasExited(numericID uint32) bool {
	exited := true
	l.Shards.Visit(func(e *evaluate.Evaluator, _ func(evaluate.Transition)) {
		if x := e.Instance(numericID); x != nil {
			exited = x.Gone
		}
	})
	return exited
}
