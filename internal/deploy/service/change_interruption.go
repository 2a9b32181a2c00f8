package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// This file decides whether a later change ends or pauses an open saga.

// CancelReason describes the later change that ends the open saga r, or returns "".
func (s Operations) CancelReason(r saga.Record) string {
	return cmp.Or(s.AbortReason(r), s.SupersededReason(r))
}

// AbortReason returns a message if an operator aborted the saga, or "" otherwise.
func (s Operations) AbortReason(r saga.Record) string {
	d := &s.Desired.Value
	if d.StandingOf(r.Generation) != Aborted || !slices.Contains(abortable, r.Kind) {
		return ""
	}
	return fmt.Sprintf("requested by an operator in generation %d", d.abortGeneration())
}

func isPausable(r saga.Record) bool { return r.Kind == WorkDeploy || r.Kind == WorkTraffic }

// PauseReason returns a message if saga r must wait because an operator paused the rollout, or "".
func (s Operations) PauseReason(r saga.Record) string {
	if !s.Desired.Value.Paused || !isPausable(r) {
		return ""
	}
	switch at := r.CurrentStep(); {
	case r.Kind == WorkTraffic && s.CurrentRollout().StartedTrafficChange():
		return "" // a pause holds the rollout's next step, and must not delay its rollback
	case at == "finalize" || at == "record" || at == "", s.Routes.Value.Queueing():
		// The final step only records the published routes, and queued requests must not wait.
		return ""
	default:
		return fmt.Sprintf("paused before the %s step; to continue, run: fairlead rollout resume %s", at, s.Service)
	}
}

// SupersededReason describes the newer request that replaces an open saga, or returns "".
func (s Operations) SupersededReason(r saga.Record) string {
	if r.Kind == WorkDelete || !s.Desired.Exists() {
		return ""
	}
	d := &s.Desired.Value
	if d.Deleted {
		return fmt.Sprintf("generation %d deletes the service", d.Generation)
	}
	switch r.Kind {
	case WorkDeploy:
		rev := s.Revision(r.Subject)
		if rev.Exists() && !s.MatchesDesired(rev.Value) {
			return fmt.Sprintf("generation %d requests a different release", d.Generation)
		}
	case WorkTraffic:
		// A newer generation with the same traffic does not supersede the saga.
		if recorded := r.Effects[EffectDesiredTraffic]; recorded != "" && recorded != s.Routing().DesiredTrafficKey() {
			return fmt.Sprintf("generation %d requests different traffic settings", d.Generation)
		}
		if s.CurrentRollout().overtakes(r) {
			return fmt.Sprintf("generation %d does not wait for the rollback", d.Generation)
		}
	case WorkScale, WorkRestart:
		if d.StandingOf(r.Generation) != Current { // the planner starts another if the release is still the same
			return fmt.Sprintf("generation %d changed the service", d.Generation)
		}
	}
	return ""
}
