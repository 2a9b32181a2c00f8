package judge

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// Standing says whether a later release may be rolled back to a watched one.
type Standing string

const (
	Unchanged  Standing = "unchanged" // the evidence says nothing about it
	Distrusted Standing = "distrusted"
	// Promising means that it is tried before the fallback. That takes no requests: one that fails is given up, but one
	// that is skipped takes its endpoints and migrations along.
	Promising Standing = "promising"
	// Fallback means that no rollback goes further back.
	Fallback Standing = "fallback"
)

// replacesDeadAfter is how long a release must work before it replaces a dead baseline as the fallback.
const replacesDeadAfter = 30 * time.Second

// StandingOf returns the standing of a watched release, given the verdict v on e.
func StandingOf(e Evidence, v Verdict) Standing {
	own := e.Requests.Revision
	switch {
	case v.Outcome == Fail, v.Reason == service.ReasonNoTraffic, v.Reason == service.ReasonDependencyUnavailable:
		return Unchanged
	case v.Outcome == Pass, e.Stage == PoolClosing:
		return Fallback
	case v.Need == NeedsCheck, v.Need == NeedsExperiment, v.Need == NeedsOperator, 4*own.Errors > own.Requests:
		return Distrusted
	case e.Instances.serving() && (e.endedQuietly() || e.beatsBrokenBaseline()):
		return Fallback
	case e.Instances.Repeating > 0:
		return Distrusted
	case e.Stage == PoolWatching:
		return standingByTasks(e.Tasks)
	}
	return Promising
}

// endedQuietly reports whether the window is over, and further requests cannot be expected to verify the release.
// Without this, a service with few or unreported requests would fall back to its first revision forever.
func (e Evidence) endedQuietly() bool {
	switch e.Stage {
	case Closing, Overtime:
		return e.Requests.Revision.Requests > 0 || e.History.Requests.Requests == 0
	case Expired:
		return true
	}
	return false
}

func (e Evidence) beatsBrokenBaseline() bool {
	switch {
	case e.Instances.Exits > 0:
		return false
	case e.Baseline.State == Dead && e.Elapsed >= replacesDeadAfter:
		return true
	}
	return failsOften(e.History.Requests) && e.Requests.Revision.Requests >= minTellingRequests
}

// standingByTasks requires results from a pool's revision if its baseline has them, because its successor will be
// compared with it.
func standingByTasks(t Tasks) Standing {
	switch {
	case !t.baselineKnown():
		return Promising
	case t.excess() >= taskMargin:
		return Distrusted
	case t.Release.Requests < minKnownTasks:
		return Unchanged
	}
	return Promising
}

// BaselineFails reports whether a step's comparison shows that the baseline fails requests, alone or with the release.
func BaselineFails(r canary.Result) bool {
	measured := r.Revision.Requests >= minFailures && r.Baseline.Errors >= minFailures
	return r.BothFailing || measured && errorRate(r.Baseline) > 2*errorRate(r.Revision)
}
