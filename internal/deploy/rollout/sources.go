package rollout

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// KindMove holds the latest move of each service that lists sources. It is written together with the
// shares in [policy.KindSources].
var KindMove = kind.New[Move]("source-rollout")

// Move is the rollout of a change in the weights of a service's sources. Its Revision is the source that
// gains the most traffic, and its Baseline the one that loses the most. Percent is always the former's
// current share. If the change needed no rollout, only Declared is set.
type Move struct {
	service.Rollout
	// Declared is the service's strategy for all moves.
	Declared service.Strategy `json:"declared,omitzero"`
	// From has the shares that a rollback restores, and To those that the weights ask for, by source.
	From map[string]int `json:"from,omitempty"`
	To   map[string]int `json:"to,omitempty"`
	// Started is when an operator requested the move.
	Started time.Time `json:"started,omitzero"`
	// Paused holds the canary at its step.
	Paused bool `json:"paused,omitempty"`
}

// Forgotten returns the record that replaces m if there are no earlier shares to return to.
func (m Move) Forgotten() Move {
	return Move{Declared: m.Declared, Rollout: service.Rollout{Generation: m.Generation + 1}}
}

// Next returns the move from the current shares to the desired ones, which replaces m. The current shares
// must have served, because a rollback restores them.
func (m Move) Next(current, desired map[string]int, strategy service.Strategy, now time.Time) Move {
	next := Move{Declared: m.Declared, From: current, To: desired, Started: now}
	next.Generation = m.Generation + 1
	next.Revision, next.Baseline = largestChanges(current, desired)
	switch next.relationTo(m, strategy) {
	case nothingToJudge:
		return m.Forgotten()
	case sameTrial:
		next.Revision, next.Baseline, next.From = m.Revision, m.Baseline, m.From
	case interruption: // a rollback must not return to an unfinished canary
		m.Phase = ""
		return m.Next(m.From, desired, strategy, now)
	case newTrial:
	}
	next.Strategy = stepsBetween(strategy, current[next.Revision], desired[next.Revision])
	next.Phase, next.Since = service.PhaseProgressing, now
	return next.atStep(0)
}

// largestChanges returns the source that gains the most traffic, and the one that loses the most.
func largestChanges(current, desired map[string]int) (gainer, loser string) {
	gain := func(name string) int { return desired[name] - current[name] }
	for _, name := range slices.Sorted(maps.Keys(desired)) {
		if gain(name) > gain(gainer) {
			gainer = name
		}
		if gain(name) < gain(loser) {
			loser = name
		}
	}
	return gainer, loser
}

// relation is how a move follows from the previous one.
type relation int

const (
	newTrial       relation = iota
	sameTrial               // it gives the same source another share
	interruption            // it tries another source before the previous steps are done
	nothingToJudge          // it moves no traffic, withdraws a trial, or could not be rolled back
)

func (m Move) relationTo(previous Move, strategy service.Strategy) relation {
	stepping := previous.Phase == service.PhaseProgressing
	reverses := m.Baseline == previous.Revision && m.Revision == previous.Baseline
	undoes := reverses && m.To[previous.Revision] <= previous.From[previous.Revision]
	reduces := reverses && !undoes
	switch {
	case m.Revision == "", m.Baseline == "", !Retains(m.To, m.From):
		return nothingToJudge
	case stepping && undoes, m.withdrawsCanary(previous):
		return nothingToJudge
	case !previous.Active(), !Retains(m.To, previous.From):
		return newTrial
	case m.Revision == previous.Revision, reduces && stepping, reduces && len(strategy.Canary) == 0:
		return sameTrial
	case stepping:
		return interruption
	}
	return newTrial
}

// stepsBetween returns s with its defaults, and only the canary steps that lie between two shares.
func stepsBetween(s service.Strategy, from, to int) service.Strategy {
	s = s.WithDefaults(false)
	outside := func(percent int) bool { return percent <= from || percent >= to }
	s.Canary = slices.DeleteFunc(slices.Clone(s.Canary), outside)
	s.PauseAt = slices.DeleteFunc(slices.Clone(s.PauseAt), outside)
	if len(s.Canary) == 0 {
		return s.WithoutSteps()
	}
	return s
}

// withdrawsCanary reports whether m takes all traffic from a source that was being tried beside the one that gains
// it. No rollback may then give it traffic again.
func (m Move) withdrawsCanary(previous Move) bool {
	switch {
	case m.To[m.Baseline] > 0:
		return false
	case m.Revision == previous.Revision: // the last step of a migration
		return false
	case m.Revision == previous.Baseline && m.Baseline == previous.Revision:
		return previous.To[m.Revision] > 0
	}
	return m.From[m.Baseline] < m.From[m.Revision]
}

// Retains reports whether desired still lists every source that has a share in from.
func Retains(desired, from map[string]int) bool {
	for name, percent := range from {
		if _, listed := desired[name]; !listed && percent > 0 {
			return false
		}
	}
	return true
}

// atStep returns m at a step of its canary or, after the last one, with the desired shares.
func (m Move) atStep(step int) Move {
	m.Step, m.Reason = step, service.ReasonShifting
	if step < len(m.Strategy.Canary) {
		m.Percent = m.Strategy.Canary[step]
	} else {
		m.Percent = m.To[m.Revision]
		m.Phase, m.Reason = service.PhaseWatching, service.ReasonWatching
	}
	m.Message = fmt.Sprintf("%s gets %d%% of the traffic while it has healthy instances.", m.Revision, m.Percent)
	return m
}

// Shares returns the share that each source should have now, by name. All move in proportion to Revision's.
func (m Move) Shares() map[string]int {
	progress := float64(m.Percent-m.From[m.Revision]) / float64(m.To[m.Revision]-m.From[m.Revision])
	names, weights := slices.Sorted(maps.Keys(m.To)), []float64(nil)
	for _, name := range names {
		weights = append(weights, float64(m.From[name])+progress*float64(m.To[name]-m.From[name]))
	}
	out := map[string]int{}
	for i, percent := range policy.Apportion(weights) {
		out[names[i]] = percent
	}
	return out
}

// Promoted returns m after an operator has ended its current step, or all of them.
func (m Move) Promoted(full bool) Move {
	if full {
		return m.atStep(len(m.Strategy.Canary))
	}
	return m.atStep(m.Step + 1)
}

// Aborted returns m after an operator has undone it.
func (m Move) Aborted() Move {
	m.Reason, m.Cause = service.ReasonAborted, "an operator undid it"
	return m.rolledBack()
}

func (m Move) rolledBack() Move {
	m.RolledBackAt = m.Percent
	if m.Phase == service.PhaseConfirming {
		m.RolledBackAt = m.To[m.Revision]
	}
	m.Phase, m.Percent = service.PhaseRolledBack, m.From[m.Revision]
	m.Message = fmt.Sprintf("The move from %s to %s was rolled back at %d%%: %s.", m.Baseline, m.Revision, m.RolledBackAt, m.Cause)
	return m
}
