package rebuild

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// The default and the limits of [Request.Window].
const (
	DefaultWindow = 10 * time.Minute
	MinWindow     = minTicks * time.Second
	MaxWindow     = time.Hour
)

const (
	// leadInTicks is how much evidence from before the window is replayed, so that failure rates and
	// recovery timers are accurate when it starts.
	leadInTicks = 120
	// maxChangesPerTick limits how long the shards are occupied, and the records waiting to be stored.
	maxChangesPerTick = 2000
	// maxIdleRounds limits the attempts to replace verdicts that change in every tick.
	maxIdleRounds = 3
)

// Request selects the verdicts to recompute.
type Request struct {
	Service string        `json:"service,omitempty"` // empty means all
	Window  time.Duration `json:"window"`            // zero means DefaultWindow
	// Apply replaces the live verdicts. Otherwise the result is a preview.
	Apply bool `json:"-"`
	// Instances, unless empty, lists the IDs of the only instances that may change.
	Instances []string `json:"-"`
}

// Recomputation is the planned or actual effect of a [Request].
type Recomputation struct {
	Coverage Coverage
	// ReplayedSeconds is the part of the window that was used, which follows the last missing tick.
	ReplayedSeconds int
	// Inconclusive is set if that part is too short. Nothing changes then.
	Inconclusive bool
	Instances    int
	Changes      []Difference // sorted by service and instance
	Skipped      map[SkipReason]int
	// OlderQuarantines counts the quarantines that continue because they began before the window.
	OlderQuarantines int
	Services         map[string]HealthyCounts // those with changes
}

// HealthyCounts counts a service's running instances, and those that its verdicts put in rotation.
type HealthyCounts struct{ Instances, Before, After int }

// Recompute replays the evidence in the request's window under the current health contracts, starting
// from the verdicts that were stored when the window began. Instances whose verdict or rule then
// differs from the live one take the rebuilt state, including its flap count and quarantine.
//
// It uses only evidence that follows the last missing tick, because a gap could hide a failure or a
// recovery. The replay catches up with the live evaluator before verdicts are replaced.
func (l *Leader) Recompute(ctx context.Context, req Request) (Recomputation, error) {
	if req.Window = cmp.Or(req.Window, DefaultWindow); req.Window < MinWindow || req.Window > MaxWindow {
		return Recomputation{}, errcode.New(errcode.Invalid, "set --window to between 1m and 1h", "window %s is out of range", req.Window)
	}
	if !l.Recomputing.TryLock() {
		return Recomputation{}, errcode.New(errcode.Conflict, "retry when it has finished", "another recomputation is running")
	}
	defer l.Recomputing.Unlock()
	ctx, stop := l.whileLeading(ctx)
	defer stop()
	r := recomputer{leader: l, req: req, live: l.snapshot(req.Service), changed: map[uint32]bool{}}
	if req.Service != "" && len(r.live.contracts) == 0 {
		return Recomputation{}, errcode.New(errcode.NotFound, "run `fairlead get` to list the services", "service %s not found", req.Service)
	}
	err := r.run(ctx)
	if err = cmp.Or(context.Cause(ctx), err); err != nil && req.Apply && len(r.out.Changes) > 0 {
		err = fmt.Errorf("stopped after replacing %d verdicts: %w", len(r.out.Changes), err)
	}
	slices.SortFunc(r.out.Changes, func(a, b Difference) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	return r.out, err
}

// recomputer holds the state of one call to Recompute.
type recomputer struct {
	leader  *Leader
	req     Request
	live    snapshot
	start   int64 // the window starts after this tick
	rebuilt *evaluate.Evaluator
	allowed map[string]bool // Request.Instances
	changed map[uint32]bool // by numeric ID
	out     Recomputation
}

func (r *recomputer) run(ctx context.Context) error {
	r.out = Recomputation{Instances: len(r.live.instances), Services: map[string]HealthyCounts{}}
	if len(r.live.instances) == 0 {
		return nil
	}
	if err := r.replayWindow(ctx); err != nil || r.out.Inconclusive {
		return err
	}
	if r.req.Apply {
		// This commit verifies leadership and stores the call's audit record before anything changes.
		body, err := json.Marshal(r.req)
		if err == nil {
			err = r.leader.Commit(ctx, []store.Write{{Key: store.Key{Kind: "recompute", Name: "latest"}, Unconditional: true, Body: body}})
		}
		if err != nil {
			return fmt.Errorf("cannot record the recomputation: %w", err)
		}
	}
	r.allowed = make(map[string]bool, len(r.req.Instances))
	for _, id := range r.req.Instances {
		r.allowed[id] = true
	}
	for idle := 0; idle < maxIdleRounds; {
		replaced, err := r.catchUpAndReplace(ctx)
		if err != nil || !r.req.Apply {
			return err
		}
		done := r.out.Skipped[ChangedMeanwhile] == 0
		if (replaced > 0 || !done) && !r.leader.waitStored(ctx, r.rebuilt.Now()) {
			return errStoreSlow
		}
		if done {
			break
		}
		if replaced == 0 {
			idle++
		}
	}
	return nil
}

var errStoreSlow = errcode.New(errcode.Unavailable, "check that the store is reachable, then retry", "recent verdict changes are not stored yet")

// replayWindow rebuilds the verdicts as of the snapshot.
func (r *recomputer) replayWindow(ctx context.Context) error {
	end := r.live.tick
	r.start = max(end-int64(r.req.Window/time.Second), r.live.firstTick-1)
	if !r.leader.waitQueued(ctx) {
		return errStoreSlow // Recompute reports the cause if ctx has ended
	}
	gaps, err := r.replay(ctx, max(r.start-leadInTicks, r.live.firstTick-1))
	r.out.Coverage = gaps.Coverage
	for err == nil && gaps.lastMissing != 0 {
		if earliest := gaps.lastMissing + evaluate.WarmupTicks; earliest > r.start {
			if r.start = earliest; end-r.start < minTicks {
				r.out.Inconclusive = true
				return nil
			}
		}
		gaps, err = r.replay(ctx, gaps.lastMissing)
	}
	r.out.ReplayedSeconds = int(end - r.start)
	r.out.Inconclusive = r.out.ReplayedSeconds < minTicks // new instances have little evidence, but no gap
	return err
}

// replay rebuilds the verdicts from the evidence that follows the given tick.
func (r *recomputer) replay(ctx context.Context, after int64) (gaps gapFinder, err error) {
	states, q := map[uint32]*eligibility.State{}, store.Query{Kind: history.KindTransition.Name}
	if r.req.Service != "" {
		q.Prefix = r.req.Service + "."
	}
	err = scanStore(ctx, r.leader.Store, q, silent, func(_ store.Key, change *history.Record) {
		id := change.Registration.NumericID
		states[id] = checkpoint(states[id], change, r.start)
	})
	if err != nil {
		return gaps, err
	}
	var instances []registry.Instance
	for _, x := range r.live.instances {
		if s := states[x.numericID]; s != nil && s.Rule.IsEvidenceBased() {
			instances = append(instances, registry.Instance{ID: x.id, NumericID: x.numericID, Service: x.service, Source: x.source})
		}
	}
	r.rebuilt = r.live.newEvaluator(after)
	evaluate.Rebuild(r.rebuilt, instances, states, gaps.read(ctx, r.leader.Evidence.Retained, after, r.start, r.live.tick))
	return gaps, ctx.Err()
}

// checkpoint returns the state from which to replay a window that starts after the given tick. It is
// called for an instance's stored changes in order, with its previous result or nil.
func checkpoint(previous *eligibility.State, change *history.Record, start int64) *eligibility.State {
	switch {
	case change.Tick <= start:
	case !change.FromRule.IsEvidenceBased(): // evidence cannot reproduce a start or the end of an override
	case previous == nil && change.From != eligibility.Ineligible: // earlier changes are archived
		return &eligibility.State{
			RegisteredAt: change.State.RegisteredAt, ReadyAt: change.State.ReadyAt, Verdict: change.From,
			Rule: change.FromRule, Weight: 1000, Ready: true,
		}
	case previous == nil:
	case change.RecomputedAfter != 0 && change.RecomputedAfter < previous.Since: // a longer window has corrected previous
	default:
		return previous
	}
	return new(change.State)
}

// catchUpAndReplace replays the evidence that has arrived meanwhile. When both evaluators are at the
// same tick, it compares them and replaces verdicts. Later evidence then applies to the new states.
func (r *recomputer) catchUpAndReplace(ctx context.Context) (replaced int, _ error) {
	for ctx.Err() == nil {
		resume := r.leader.Shards.PauseTicks()
		now := r.leader.Shards.LastTick()
		if now == r.rebuilt.Now() {
			defer resume()
			return r.replace()
		}
		resume()
		var gaps gapFinder
		for t := range gaps.read(ctx, r.leader.Evidence.Retained, r.rebuilt.Now(), now, now) {
			r.rebuilt.Advance(t)
		}
		if gaps.lastMissing != 0 {
			return 0, errcode.New(errcode.Unavailable, "check that the bucket is reachable, then retry",
				"cannot read the latest evidence: %s", cmp.Or(gaps.Error, "it is missing"))
		}
	}
	return 0, ctx.Err()
}

// replace adds the differences from the live verdicts to r.out and, unless this is a preview, removes
// them. Ticks must be paused.
func (r *recomputer) replace() (replaced int, err error) {
	r.leader.Shards.Visit(func(e *evaluate.Evaluator, _ func(evaluate.Transition)) {
		for name, c := range e.Contracts() {
			if before, ok := r.live.contracts[name]; ok && !reflect.DeepEqual(c.Contract, before.Contract) {
				err = errcode.New(errcode.Conflict, "run the command again", "the health contract of service %s changed during the recomputation", name)
			}
		}
	})
	if err != nil {
		return 0, err
	}
	r.out.Instances, r.out.OlderQuarantines, r.out.Skipped = 0, 0, map[SkipReason]int{}
	r.leader.Shards.Visit(func(e *evaluate.Evaluator, replace func(evaluate.Transition)) {
		for _, name := range slices.Sorted(maps.Keys(e.Contracts())) {
			if _, ok := r.live.contracts[name]; ok {
				replaced += r.replaceInService(e, name, maxChangesPerTick-replaced, replace)
			}
		}
	})
	return replaced, nil
}

// replaceInService is like replace for one service. It changes at most limit verdicts.
func (r *recomputer) replaceInService(e *evaluate.Evaluator, name string, limit int, replace func(evaluate.Transition)) (replaced int) {
	contract := r.live.contracts[name].Contract
	counts, counted := r.out.Services[name]
	running, healthy, hasChanges := 0, 0, counted
	for x := range e.Health(name).Instances() {
		r.out.Instances++
		running, healthy = running+boolToInt(x.State.Ready && !x.Record.Gone), healthy+boolToInt(x.State.InRotation())
		t, ok := r.plan(e, x, &contract, replaced >= limit)
		if !ok {
			continue
		}
		hasChanges, r.changed[t.NumericID] = true, true
		counts.After += boolToInt(t.State.InRotation()) - boolToInt(x.State.InRotation())
		r.out.Changes = append(r.out.Changes, Difference{
			Service: name, Instance: t.Instance, Explanation: t.Explain().Reason,
			Live: eligibility.Decision{Verdict: t.From, Rule: t.FromRule}, Rebuilt: eligibility.Decision{Verdict: t.To, Rule: t.Rule},
		})
		if r.req.Apply {
			t.RecomputedAfter = r.start
			replace(t)
			replaced++
		}
	}
	if !counted {
		counts = HealthyCounts{Instances: running, Before: healthy, After: healthy + counts.After}
	}
	if hasChanges {
		r.out.Services[name] = counts
	}
	return replaced
}

// plan returns the change to make to an instance, if any. Otherwise it counts the reason in r.out.
func (r *recomputer) plan(
	live *evaluate.Evaluator, x evaluate.InstanceState, c *eligibility.Contract, tickIsFull bool,
) (t evaluate.Transition, ok bool) {
	id, now := x.Record.NumericID, live.Now()
	rebuilt := r.rebuilt.State(id)
	var skip SkipReason
	switch {
	case r.changed[id] || len(r.allowed) > 0 && !r.allowed[x.Record.ID]:
		return t, false
	case x.Overridden || x.State.Rule == eligibility.OperatorEjected:
		skip = Overridden
	case x.Record.Gone || x.Record.Expired || x.Record.Distrusted || !x.State.Rule.IsEvidenceBased():
		skip = NotRunning
	case rebuilt == nil || !rebuilt.HasRecentEvidence(c, now) || rebuilt.Rule == eligibility.FailWhenStale:
		skip = NoRecentEvidence
	default:
		if t, ok = live.PlanReplacement(id, rebuilt); !ok {
			r.out.OlderQuarantines += boolToInt(x.State.Quarantine.Until > now && x.State.Since <= r.start)
			return t, false
		}
		// The history holds one change per instance and tick, so the next round makes this one.
		if x.State.EvaluatedAt <= now && !(r.req.Apply && (x.State.Since >= now || tickIsFull)) {
			return t, true
		}
		skip = ChangedMeanwhile
	}
	r.out.Skipped[skip]++
	return t, false
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
