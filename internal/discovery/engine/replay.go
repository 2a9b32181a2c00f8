package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	// replayWarmupTicks is how much extra history is loaded when a health contract is tested on
	// recorded evidence. It lets the failure rates settle before the tested period starts.
	replayWarmupTicks = 1800
	// sameEventTicks is the tolerance for matching events, such as ejections, between two such tests.
	sameEventTicks = 60
	// maxReplayLoads limits the concurrent reads of archived evidence, each of which keeps a CPU busy.
	maxReplayLoads = 2
)

var errReplayUnavailable = errcode.New(errcode.Unavailable, "retry in a few seconds", "cannot replay health data: discovery is still starting")

// ReplayResult describes what a proposed health contract would have done with recorded evidence.
type ReplayResult struct {
	From, To time.Time
	// Seconds is how long the service existed in the period. MissingSeconds of those have no evidence.
	Seconds, MissingSeconds int
	// RecordedChanges counts the real verdict changes in the period. ReproducedChanges counts those
	// that also occur in a replay of the current contract.
	RecordedChanges, ReproducedChanges int
	Ejections                          []ReplayedEjection // under the proposed contract, oldest first
	AvoidedEjections                   []ReplayedEjection // under the current contract but not the proposed one
	GuardActivations                   []GuardActivation
	// FailureCodesChanged is true if the contracts differ in their failure codes, which cannot be replayed.
	FailureCodesChanged bool
}

// ReplayedEjection is an ejection that occurred when a health contract was tested on recorded
// evidence.
type ReplayedEjection struct {
	Instance string
	At       time.Time
	Rule     eligibility.Rule
	Reason   string
	// UnderBothContracts is true if the current and the proposed contract both eject the instance.
	UnderBothContracts bool
}

// GuardActivation is a moment at which a proposed health contract would have activated the fraction
// guard, by leaving too few healthy instances in a zone.
type GuardActivation struct {
	At                  time.Time
	Group, Zone         string // request group and zone
	InRotation, Counted int    // healthy and total instances
	UnderBothContracts  bool   // the current contract activated the guard too
}

// HasRegressions reports whether the proposed health contract ejects an instance, or leaves too few
// healthy ones in a zone, where the current contract does not.
func (rr ReplayResult) HasRegressions() bool {
	return slices.ContainsFunc(rr.Ejections, func(r ReplayedEjection) bool { return !r.UnderBothContracts }) ||
		slices.ContainsFunc(rr.GuardActivations, func(r GuardActivation) bool { return !r.UnderBothContracts })
}

// Inconclusive returns a reason if too much evidence is missing to rule out regressions, and
// otherwise "". Any regressions found are still valid.
func (rr ReplayResult) Inconclusive() string {
	if replayed := rr.Seconds - rr.MissingSeconds; 2*replayed < rr.Seconds {
		return fmt.Sprintf("in the %d s window, %d s of health data is missing, so regressions cannot be ruled out", rr.Seconds, rr.MissingSeconds)
	}
	return ""
}

// ReplayContract reports what a proposed health contract would have done with a service's recorded
// evidence. The replayed period ends now.
func (e *Engine) ReplayContract(ctx context.Context, service string, c eligibility.Contract, period time.Duration) (ReplayResult, error) {
	t := e.currentLeaderState()
	if t == nil {
		return ReplayResult{}, errReplayUnavailable
	}
	c = t.replays.adjust(service, c)
	periodSeconds := int64(period / time.Second)
	input, records, err := t.replays.load(ctx, service, "", periodSeconds, replayWarmupTicks)
	if err != nil {
		return ReplayResult{}, err
	}
	if len(input.Instances) == 0 {
		return ReplayResult{}, errcode.New(errcode.NotFound, "", "service %s has no recorded health data", service)
	}
	tickToTime := newTickToTime(records, input.LastTick, e.cfg.Now())
	base, proposed := evaluate.Replay(input, nil), evaluate.Replay(input, &c)
	from := min(replayStartTick(input, periodSeconds), input.FirstTick)
	out := ReplayResult{From: tickToTime(from), To: tickToTime(input.LastTick), Seconds: int(input.LastTick - from + 1)}
	out.FailureCodesChanged = !c.FailureCodes.Equal(input.Contract.FailureCodes)
	out.MissingSeconds = out.Seconds - countTicksWithEvidence(input)
	out.RecordedChanges, out.ReproducedChanges = countReproduced(base, records, input)
	currentRemovals, proposedRemovals := replayedEjections(base, tickToTime), replayedEjections(proposed, tickToTime)
	for i, r := range proposedRemovals {
		proposedRemovals[i].UnderBothContracts = slices.ContainsFunc(currentRemovals, r.sameEvent)
	}
	for _, r := range currentRemovals {
		if !slices.ContainsFunc(proposedRemovals, r.sameEvent) {
			out.AvoidedEjections = append(out.AvoidedEjections, r)
		}
	}
	out.Ejections, out.GuardActivations = proposedRemovals, guardActivations(proposed, base, tickToTime)
	return out, nil
}

// replayStartTick returns the first tick of a period that lasts periodSeconds and ends at input.LastTick.
// The result is never earlier than the registration of the service's first instance.
func replayStartTick(input evaluate.History, periodSeconds int64) int64 {
	born := input.LastTick
	for _, m := range input.Instances {
		born = min(born, m.RegisteredAt)
	}
	return max(input.LastTick-periodSeconds+1, born, 1)
}

// replayLoader reads a service's past from the store and the bucket.
type replayLoader struct {
	*leaderState
	loads chan struct{} // a semaphore
}

// adjust returns a contract as it would apply to the service now.
func (l *replayLoader) adjust(service string, c eligibility.Contract) eligibility.Contract {
	return l.inputs.Load().adjust(service, c, l.summaries.get(service).declared.FollowReadiness)
}

// load loads a service's evidence and verdict changes for the last periodSeconds, and
// warmupTicks before them. Unless instance is empty, it loads only that instance's evidence.
func (l *replayLoader) load(ctx context.Context, service, instance string, periodSeconds, warmupTicks int64) (evaluate.History, []history.Record, error) {
	select {
	case l.loads <- struct{}{}:
		defer func() { <-l.loads }()
	case <-ctx.Done():
		return evaluate.History{}, nil, ctx.Err()
	}
	in := l.inputs.Load()
	input := evaluate.History{
		Service: service, Contract: l.adjust(service, in.baseContract(service)), LastTick: l.LastTick(), FractionGuard: in.policy(service).Guard,
	}
	var registered []evaluate.InstanceHistory
	l.shardOf(service).query(func(sh *shard) {
		for x := range sh.eval.Health(service).Instances() {
			registered = append(registered, evaluate.InstanceHistory{Instance: *x.Record, RegisteredAt: x.State.RegisteredAt})
		}
	})
	input.FirstTick = max(input.LastTick-periodSeconds+1, 1)
	records, err := l.loadTransitions(ctx, service, l.engine.cfg.Now().Add(-time.Duration(periodSeconds+warmupTicks)*time.Second))
	if err != nil {
		return input, nil, err
	}
	selected := map[uint32]bool{}
	for _, r := range records {
		selected[r.Registration.NumericID] = instance == "" || r.Instance == instance
	}
	for _, x := range registered {
		selected[x.Instance.NumericID] = instance == "" || x.Instance.ID == instance
	}
	input.Ticks, err = l.archiver.Evidence.LoadInstances(ctx, input.FirstTick-warmupTicks, selected)
	if err != nil && len(input.Ticks) == 0 {
		return input, nil, fmt.Errorf("cannot read the health data of service %s: %w", service, err)
	}
	slices.SortFunc(input.Ticks, func(a, b evidence.Tick) int { return cmp.Compare(a.Number, b.Number) })
	if len(input.Ticks) > 0 { // the window cannot start before the retained evidence
		input.FirstTick = max(input.FirstTick, input.Ticks[0].Number)
	}
	if input.PastContracts, err = l.earlierContracts(ctx, service, input); err != nil {
		return input, nil, err
	}
	input.Instances = instanceHistories(records, registered, input)
	return input, records, nil
}

// loadTransitions returns a service's verdict changes, oldest first, going back at least to cutoff.
func (l *replayLoader) loadTransitions(ctx context.Context, service string, cutoff time.Time) (all []history.Record, err error) {
	all, err = records.List(ctx, l.engine.cfg.Store, history.KindTransition, service+".")
	if err != nil {
		return nil, fmt.Errorf("cannot read the history of instance health changes: %w", err)
	}
	all, err = l.archiver.Archive.AppendTransitions(ctx, service, all, func(all []history.Record) bool {
		return !slices.ContainsFunc(all, func(r history.Record) bool { return !r.At.After(cutoff) })
	})
	if err != nil {
		l.log.Warn("replaying a health contract with incomplete archived history", "service", service, "error", err)
	}
	return all, nil
}

// earlierContracts returns the service's previous health contracts, oldest first. It goes back to
// replayWarmupTicks before input.FirstTick.
func (l *replayLoader) earlierContracts(ctx context.Context, service string, input evaluate.History) (out []evaluate.PastContract, err error) {
	changes, err := records.List(ctx, l.engine.cfg.Store, history.KindPolicyChange, service+".")
	if err != nil {
		return nil, fmt.Errorf("cannot read policy changes: %w", err)
	}
	sealed := *l.lastTickAt.Load()
	for _, p := range changes {
		if p.Service != service || p.Kind != "contract" || len(p.OldContract) == 0 {
			continue
		}
		c := eligibility.DefaultContract()
		until := input.LastTick - int64(sealed.Sub(p.At)/time.Second) // the first tick sealed after the change
		if json.Unmarshal(p.OldContract, &c) != nil || until < input.FirstTick-replayWarmupTicks {
			continue
		}
		out = append(out, evaluate.PastContract{ReplacedAt: until, Contract: l.adjust(service, c)})
	}
	slices.SortFunc(out, func(a, b evaluate.PastContract) int { return cmp.Compare(a.ReplacedAt, b.ReplacedAt) })
	return out, nil
}

// instanceHistories returns the history of each instance that existed during the replayed period.
func instanceHistories(records []history.Record, registered []evaluate.InstanceHistory, input evaluate.History) (out []evaluate.InstanceHistory) {
	byNumericID := map[uint32][]history.Record{}
	for _, r := range records {
		byNumericID[r.Registration.NumericID] = append(byNumericID[r.Registration.NumericID], r)
	}
	for _, e := range registered {
		if len(byNumericID[e.Instance.NumericID]) == 0 { // no transitions
			out = append(out, e)
		}
	}
	for _, own := range byNumericID {
		if m, ok := instanceHistory(own, input); ok {
			out = append(out, m)
		}
	}
	slices.SortFunc(out, func(a, b evaluate.InstanceHistory) int {
		return cmp.Compare(a.Instance.NumericID, b.Instance.NumericID)
	})
	return out
}

// instanceHistory builds an instance's history from its recorded verdict changes. ok is false if the
// instance exited before input.FirstTick.
func instanceHistory(transitions []history.Record, input evaluate.History) (m evaluate.InstanceHistory, ok bool) {
	first := transitions[0]
	m.Instance, m.RegisteredAt = first.Registration, first.State.RegisteredAt
	m.Instance.Gone, m.Instance.Terminating, m.Instance.EverReady = false, false, false
	for _, r := range transitions {
		if r.Tick < input.FirstTick { // the last record before the window gives the initial state
			m.Instance, m.State, m.Snapshots = r.Registration, &r.State, nil
			continue
		}
		m.Snapshots = append(m.Snapshots, evaluate.InstanceSnapshot{
			Tick: r.Tick, Instance: r.Registration, OperatorEjected: r.Rule == eligibility.OperatorEjected,
		})
	}
	if m.State != nil && m.Instance.Gone && len(m.Snapshots) == 0 {
		return m, false // exited before the window
	}
	if m.State == nil && m.RegisteredAt < input.FirstTick && len(input.Ticks) > 0 && m.RegisteredAt < input.Ticks[0].Number {
		m.State = stateBefore(first, input.Ticks[0].Number-1)
		m.Instance.EverReady = m.State.Ready
	}
	return m, true
}

// stateBefore approximates an instance's health state at a tick that precedes the recorded change.
func stateBefore(change history.Record, tick int64) *eligibility.State {
	s := &eligibility.State{
		RegisteredAt: change.State.RegisteredAt, EvaluatedAt: tick, Verdict: change.From, Rule: change.FromRule,
		Since: tick, Weight: 1000, Ready: !change.FromRule.IsStarting(),
	}
	if change.From == eligibility.Ineligible {
		s.Weight = 0
	}
	return s
}

// countTicksWithEvidence counts the ticks from input.FirstTick to input.LastTick that have evidence.
func countTicksWithEvidence(input evaluate.History) (n int) {
	for _, t := range input.Ticks {
		if t.Number >= input.FirstTick && t.Number <= input.LastTick {
			n++
		}
	}
	return n
}

// countReproduced counts the verdict changes recorded from input.FirstTick to input.LastTick, and how
// many of them the replay reproduced at the same tick.
func countReproduced(replay evaluate.ReplayResult, records []history.Record, input evaluate.History) (recorded, reproduced int) {
	type change struct {
		numericID uint32
		tick      int64
		to        eligibility.Verdict
		rule      eligibility.Rule
	}
	replayed := map[change]bool{}
	for _, x := range replay.Transitions {
		replayed[change{x.NumericID, x.Tick, x.To, x.Rule}] = true
	}
	for _, r := range records {
		if r.Tick < input.FirstTick || r.Tick > input.LastTick || r.RecomputedAfter != 0 {
			continue
		}
		recorded++
		if replayed[change{r.Registration.NumericID, r.Tick, r.To, r.Rule}] {
			reproduced++
		}
	}
	return recorded, reproduced
}

// replayedEjections returns the ejections for poor health that occurred in a replay of evidence.
func replayedEjections(t evaluate.ReplayResult, tickToTime func(int64) time.Time) (out []ReplayedEjection) {
	for _, x := range t.Transitions {
		if x.To == eligibility.Ineligible && x.From != eligibility.Ineligible && x.Rule.IsEvidenceBased() && x.Rule != eligibility.SelfReportedDraining {
			out = append(out, ReplayedEjection{Instance: x.Instance, At: tickToTime(x.Tick), Rule: x.Rule, Reason: x.Explain().Reason})
		}
	}
	return out
}

// sameEvent reports whether both ejections are of the same instance at about the same time.
func (r ReplayedEjection) sameEvent(x ReplayedEjection) bool {
	return r.Instance == x.Instance && r.At.Sub(x.At).Abs() <= sameEventTicks*time.Second
}

// guardActivations lists when a proposed health contract would have activated the fraction guard, and
// whether the current contract did too.
func guardActivations(proposed, current evaluate.ReplayResult, tickToTime func(int64) time.Time) (out []GuardActivation) {
	for _, x := range proposed.GuardActivations {
		out = append(out, GuardActivation{
			At: tickToTime(x.Tick), Group: x.Group, Zone: x.Zone, InRotation: x.InRotation, Counted: x.Counted,
			UnderBothContracts: slices.ContainsFunc(current.GuardActivations, func(y evaluate.GuardActivation) bool {
				return y.Group == x.Group && y.Zone == x.Zone && max(y.Tick-x.Tick, x.Tick-y.Tick) <= sameEventTicks
			}),
		})
	}
	return out
}

// newTickToTime returns a function that estimates the wall-clock time of a tick, for display. It
// counts from the closest earlier record, or back from the present if there is none.
func newTickToTime(records []history.Record, currentTick int64, now time.Time) func(tick int64) time.Time {
	return func(tick int64) time.Time {
		i, _ := slices.BinarySearchFunc(records, tick+1, func(r history.Record, at int64) int { return cmp.Compare(r.Tick, at) })
		if i > 0 && !records[i-1].At.IsZero() {
			return records[i-1].At.Add(time.Duration(tick-records[i-1].Tick) * time.Second)
		}
		return now.Add(-time.Duration(currentTick-tick) * time.Second)
	}
}
