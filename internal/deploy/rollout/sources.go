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
	for _, name := range slices.Sorted(maps.Keys(desired)) {
		if gain := desired[name] - current[name]; gain > desired[next.Revision]-current[next.Revision] {
			next.Revision = name
		} else if -gain > current[next.Baseline]-desired[next.Baseline] {
			next.Baseline = name
		}
	}
	stepping, back := m.Phase == service.PhaseProgressing, next.Baseline == m.Revision && next.Revision == m.Baseline
	undoes := back && desired[m.Revision] <= m.From[m.Revision]
	if next.Revision == "" || next.Baseline == "" || !Retains(desired, current) {
		return m.Forgotten()
	}
	if stepping && undoes || next.withdrawsCanary(m) {
		return m.Forgotten()
	}
	switch sameTrial := next.Revision == m.Revision || back && !undoes && (stepping || len(strategy.Canary) == 0); {
	case !m.Active() || !Retains(desired, m.From):
	case sameTrial: // another share for the same source
		next.Revision, next.Baseline, next.From = m.Revision, m.Baseline, m.From
	case stepping: // a rollback must not return to an unfinished canary
		m.Phase = ""
		return m.Next(m.From, desired, strategy, now)
	}
	next.Strategy, next.Since = strategy.WithDefaults(false), now
	next.Strategy.Canary = slices.DeleteFunc(slices.Clone(strategy.Canary), func(p int) bool {
		return p <= current[next.Revision] || p >= desired[next.Revision]
	})
	next.Strategy.PauseAt = slices.DeleteFunc(slices.Clone(strategy.PauseAt), func(p int) bool { return !slices.Contains(next.Strategy.Canary, p) })
	if len(next.Strategy.Canary) == 0 {
		next.Strategy = next.Strategy.WithoutSteps()
	}
	next.Phase = service.PhaseProgressing
	return next.atStep(0)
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
	if m.Percent = m.To[m.Revision]; step < len(m.Strategy.Canary) {
		m.Percent = m.Strategy.Canary[step]
	} else {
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
	if m.RolledBackAt = m.Percent; m.Phase == service.PhaseConfirming {
		m.RolledBackAt = m.To[m.Revision]
	}
	m.Phase, m.Percent = service.PhaseRolledBack, m.From[m.Revision]
	m.Message = fmt.Sprintf("The move from %s to %s was rolled back at %d%%: %s.", m.Baseline, m.Revision, m.RolledBackAt, m.Cause)
	return m
}
