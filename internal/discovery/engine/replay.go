package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

const (
	// warmupTicks is how many earlier seconds a replay runs first, to restore the failure rates.
	warmupTicks = 1800
	// sameEventTicks is how many seconds apart two replays may see an ejection, or a shortage of
	// healthy instances, for it to count as the same event.
	sameEventTicks = 60
)

// ReplayResult describes what a proposed health contract would have done with the retained evidence.
type ReplayResult struct {
	From, To time.Time
	// Seconds is the part of the window in which the service had instances, and Lost the part of that
	// without retained evidence.
	Seconds, Lost int
	// Recorded counts the actual transitions in the window, and Reproduced those that a replay of the
	// current contract also yields.
	Recorded, Reproduced int
	Removals             []Removal // chronological
	AvoidedRemovals      []Removal // under the current contract but not the proposed one
	Trips                []GuardTrip
}

// Removal is an ejection that occurred when recorded health data was replayed to test a contract.
type Removal struct {
	Instance string
	At       time.Time
	Rule     eligibility.Rule
	Reason   string
	// AlsoCurrent is true if the current contract also ejected the instance.
	AlsoCurrent bool
}

// GuardTrip is a moment in a replay at which a proposed health contract left too few healthy
// instances in a zone: InRotation out of Counted. AlsoCurrent means the current contract did too.
type GuardTrip struct {
	At                  time.Time
	Group, Zone         string
	InRotation, Counted int
	AlsoCurrent         bool
}

// HasRegressions reports whether the proposed health contract ejects an instance, or leaves too few
// healthy ones in a zone, where the current contract does not.
func (t ReplayResult) HasRegressions() bool {
	return slices.ContainsFunc(t.Removals, func(r Removal) bool { return !r.AlsoCurrent }) ||
		slices.ContainsFunc(t.Trips, func(r GuardTrip) bool { return !r.AlsoCurrent })
}

// Inconclusive returns a reason if too much evidence is missing to rule out regressions, and
// otherwise "". Any regressions found are still valid.
func (t ReplayResult) Inconclusive() string {
	if replayed := t.Seconds - t.Lost; 2*replayed < t.Seconds {
		return fmt.Sprintf("in the %d s window, %d s of health data is missing, so regressions cannot be ruled out", t.Seconds, t.Lost)
	}
	return ""
}

// ReplayContract reports what health contract c would have done with a service's recorded health
// data. since is the length of the period to replay, which ends now.
func (e *Engine) ReplayContract(ctx context.Context, name string, c eligibility.Contract, since time.Duration) (ReplayResult, error) {
	t := e.currentTerm()
	if t == nil {
		return ReplayResult{}, errcode.New(errcode.Unavailable, "retry in a few seconds", "cannot replay health data: discovery is still starting")
	}
	t.mu.Lock()
	c = t.settings.adjust(name, c)
	t.mu.Unlock()
	seconds := int64(since / time.Second)
	past, records, err := t.loadReplayInput(ctx, name, seconds)
	if err != nil {
		return ReplayResult{}, err
	}
	if len(past.Members) == 0 {
		return ReplayResult{}, errcode.New(errcode.NotFound, "", "service %s has no recorded health data", name)
	}
	timeOf := tickClock(records, past.To, e.cfg.Now())
	base, proposed := evaluate.Replay(past), evaluate.DryRun(past, c)
	from := min(firstTick(past, seconds), past.From)
	out := ReplayResult{From: timeOf(from), To: timeOf(past.To), Seconds: int(past.To - from + 1)}
	out.Lost = out.Seconds - countRetainedTicks(past)
	out.Recorded, out.Reproduced = countReproduced(base, records, past)
	currentRemovals, proposedRemovals := removals(base, timeOf), removals(proposed, timeOf)
	for i, r := range proposedRemovals {
		proposedRemovals[i].AlsoCurrent = slices.ContainsFunc(currentRemovals, r.same)
	}
	for _, r := range currentRemovals {
		if !slices.ContainsFunc(proposedRemovals, r.same) {
			out.AvoidedRemovals = append(out.AvoidedRemovals, r)
		}
	}
	out.Removals, out.Trips = proposedRemovals, trips(proposed, base, timeOf)
	return out, nil
}

// firstTick returns the tick at which a replay of the last given seconds starts. It is never before
// the service's first instance was registered, and does not depend on what evidence is retained.
func firstTick(past evaluate.History, seconds int64) int64 {
	born := past.To
	for _, m := range past.Members {
		born = min(born, m.RegisteredAt)
	}
	return max(past.To-seconds+1, born, 1)
}

// loadReplayInput loads the history needed to replay the given number of a service's latest seconds.
func (t *term) loadReplayInput(ctx context.Context, name string, seconds int64) (evaluate.History, []history.Record, error) {
	t.mu.Lock()
	past := evaluate.History{Service: name, Contract: t.settings.effective(name), Guard: t.settings.policy(name).Guard.Policy(), To: t.eval.Now()}
	registered := t.eval.Registrations(name)
	t.mu.Unlock()
	past.From = max(past.To-seconds+1, 1)
	retained, err := t.archiver.Evidence.LoadService(ctx, past.From-warmupTicks, name)
	if err != nil && len(retained.Ticks) == 0 {
		return past, nil, fmt.Errorf("cannot read the health data of service %s: %w", name, err)
	}
	past.Ticks = retained.Ticks
	slices.SortFunc(past.Ticks, func(a, b evidence.Tick) int { return cmp.Compare(a.Number, b.Number) })
	if len(past.Ticks) > 0 { // the window cannot start before the retained evidence
		past.From = max(past.From, past.Ticks[0].Number)
	}
	records, err := t.loadTransitions(ctx, name, t.engine.cfg.Now().Add(-time.Duration(past.To-past.From+warmupTicks)*time.Second))
	if err != nil {
		return past, nil, err
	}
	if past.PastContracts, err = t.earlierContracts(ctx, name, past); err != nil {
		return past, nil, err
	}
	past.Members = replayMembers(records, registered, past)
	return past, records, nil
}

// loadTransitions returns a service's stored transitions and those archived since the given time,
// oldest first.
func (t *term) loadTransitions(ctx context.Context, name string, since time.Time) (all []history.Record, err error) {
	all, err = records.List[history.Record](ctx, t.engine.cfg.Store, history.KindTransition, name+".")
	if err != nil {
		return nil, fmt.Errorf("cannot read the recorded transitions: %w", err)
	}
	all, err = t.archiver.Archive.Transitions(ctx, name, all, func(all []history.Record) bool {
		return !slices.ContainsFunc(all, func(r history.Record) bool { return !r.At.After(since) })
	})
	if err != nil {
		t.log.Warn("replaying a health contract with incomplete archived history", "service", name, "error", err)
	}
	return all, nil
}

// earlierContracts returns the service's former health contracts that a replay of past needs, each
// with the second at which it was replaced.
func (t *term) earlierContracts(ctx context.Context, name string, past evaluate.History) (out []evaluate.PastContract, err error) {
	changes, err := records.List[history.PolicyChange](ctx, t.engine.cfg.Store, history.KindPolicyChange, name+".")
	if err != nil {
		return nil, fmt.Errorf("cannot read policy changes: %w", err)
	}
	t.mu.Lock()
	sealed := t.sealedAt
	t.mu.Unlock()
	for _, p := range changes {
		if p.Service != name || p.Kind != "contract" || len(p.Before) == 0 {
			continue
		}
		c := eligibility.Default()
		until := past.To - int64(sealed.Sub(p.At)/time.Second) // the first tick sealed after the change
		if json.Unmarshal(p.Before, &c) != nil || until < past.From-warmupTicks {
			continue
		}
		t.mu.Lock()
		c = t.settings.adjust(name, c)
		t.mu.Unlock()
		out = append(out, evaluate.PastContract{Until: until, Contract: c})
	}
	slices.SortFunc(out, func(a, b evaluate.PastContract) int { return cmp.Compare(a.Until, b.Until) })
	return out, nil
}

// replayMembers returns the instances that existed during the period that past covers, with their
// initial states and later registry changes.
func replayMembers(records []history.Record, registered []evaluate.Registration, past evaluate.History) (out []evaluate.InstanceHistory) {
	byHandle := map[uint32][]history.Record{}
	for _, r := range records {
		byHandle[r.Row.Handle] = append(byHandle[r.Row.Handle], r)
	}
	for _, e := range registered {
		if len(byHandle[e.Handle]) == 0 { // no transitions
			out = append(out, evaluate.InstanceHistory{Row: e.Instance, RegisteredAt: e.RegisteredAt})
		}
	}
	for _, own := range byHandle {
		if m, ok := replayMember(own, past); ok {
			out = append(out, m)
		}
	}
	slices.SortFunc(out, func(a, b evaluate.InstanceHistory) int { return cmp.Compare(a.Row.Handle, b.Row.Handle) })
	return out
}

// replayMember builds an instance's history from its recorded health changes. ok is false if the
// instance exited before the period that past covers.
func replayMember(transitions []history.Record, past evaluate.History) (m evaluate.InstanceHistory, ok bool) {
	first := transitions[0]
	m.Row, m.RegisteredAt = first.Row, first.State.RegisteredAt
	m.Row.Gone, m.Row.Terminating, m.Row.EverReady = false, false, false
	for _, r := range transitions {
		if r.Tick < past.From { // the last record before the window gives the initial state
			m.Row, m.State, m.Facts = r.Row, &r.State, nil
			continue
		}
		m.Facts = append(m.Facts, evaluate.Fact{Tick: r.Tick, Row: r.Row, OperatorEjected: r.Rule == eligibility.OperatorEjected})
	}
	if m.State != nil && m.Row.Gone && len(m.Facts) == 0 {
		return m, false // exited before the window
	}
	if m.State == nil && m.RegisteredAt < past.From && len(past.Ticks) > 0 && m.RegisteredAt < past.Ticks[0].Number {
		m.State = stateBefore(first, past.Ticks[0].Number-1)
		m.Row.EverReady = m.State.Ready
	}
	return m, true
}

// stateBefore approximates an instance's health state at second at, before the change recorded in r.
func stateBefore(r history.Record, at int64) *eligibility.State {
	s := &eligibility.State{RegisteredAt: r.State.RegisteredAt, EvaluatedAt: at, Verdict: r.From, Rule: r.FromRule, Since: at, Weight: 1000, Ready: r.FromRule != eligibility.Starting}
	if r.From == eligibility.Ineligible {
		s.Weight = 0
	}
	return s
}

// countRetainedTicks returns how many seconds from past.From to past.To have recorded health data.
func countRetainedTicks(past evaluate.History) (n int) {
	for _, t := range past.Ticks {
		if t.Number >= past.From && t.Number <= past.To {
			n++
		}
	}
	return n
}

// countReproduced returns how many verdict changes were recorded in the period that past covers, and
// how many of them also occur, at the same second, in base, a replay of that period.
func countReproduced(base evaluate.ReplayResult, records []history.Record, past evaluate.History) (recorded, same int) {
	type change struct {
		handle uint32
		tick   int64
		to     eligibility.Verdict
		rule   eligibility.Rule
	}
	replayed := map[change]bool{}
	for _, x := range base.Transitions {
		replayed[change{x.Handle, x.Tick, x.To, x.Rule}] = true
	}
	for _, r := range records {
		if r.Tick < past.From || r.Tick > past.To {
			continue
		}
		recorded++
		if replayed[change{r.Row.Handle, r.Tick, r.To, r.Rule}] {
			same++
		}
	}
	return recorded, same
}

// removals returns a replay's ejections for poor health. timeOf converts tick numbers to times.
func removals(t evaluate.ReplayResult, timeOf func(int64) time.Time) (out []Removal) {
	for _, x := range t.Transitions {
		if x.To == eligibility.Ineligible && x.From != eligibility.Ineligible && x.Rule.IsEvidenceBased() && x.Rule != eligibility.SelfReportedDraining {
			out = append(out, Removal{Instance: x.Instance, At: timeOf(x.Tick), Rule: x.Rule, Reason: x.Explain().Reason})
		}
	}
	return out
}

// same reports whether r and x eject the same instance at about the same time.
func (r Removal) same(x Removal) bool {
	return r.Instance == x.Instance && r.At.Sub(x.At).Abs() <= sameEventTicks*time.Second
}

// trips returns the occasions on which the proposed contract left too few healthy instances in a
// zone. It marks those that also occur in base, the replay of the current contract.
func trips(proposed, base evaluate.ReplayResult, timeOf func(int64) time.Time) (out []GuardTrip) {
	for _, x := range proposed.Trips {
		out = append(out, GuardTrip{
			At: timeOf(x.Tick), Group: x.Group, Zone: x.Zone, InRotation: x.InRotation, Counted: x.Counted,
			AlsoCurrent: slices.ContainsFunc(base.Trips, func(y evaluate.Trip) bool {
				return y.Group == x.Group && y.Zone == x.Zone && max(y.Tick-x.Tick, x.Tick-y.Tick) <= sameEventTicks
			}),
		})
	}
	return out
}

// tickClock returns a function that converts a tick (a numbered second) to a time for display. It
// counts from the closest earlier record, or else back from now, which is the time of tick last.
func tickClock(records []history.Record, last int64, now time.Time) func(tick int64) time.Time {
	return func(tick int64) time.Time {
		i, _ := slices.BinarySearchFunc(records, tick+1, func(r history.Record, at int64) int { return cmp.Compare(r.Tick, at) })
		if i > 0 && !records[i-1].At.IsZero() {
			return records[i-1].At.Add(time.Duration(tick-records[i-1].Tick) * time.Second)
		}
		return now.Add(-time.Duration(last-tick) * time.Second)
	}
}
