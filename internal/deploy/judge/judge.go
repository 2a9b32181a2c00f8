// Package judge decides whether a release is good. A release is a new revision of a service or a pool, or a source
// that gains traffic, and its baseline is what it replaces.
//
// [Judge] turns [Evidence] into a [Verdict], [ChangeFor] turns that into a [Change], and [StandingOf] says whether a
// later release may fall back to this one. All three are pure functions. Package rollout gathers the evidence and
// makes the changes.
package judge

// Stage is the part of a rollout in which a release is judged.
type Stage string

const (
	// While the release gains traffic in steps:
	Canary        Stage = "canary"         // a step must show that it is no worse than the baseline
	Ramp          Stage = "ramp"           // the steps of a slow start or surge limit only take time
	UnguardedRamp Stage = "unguarded ramp" // the same, without automatic rollback

	// Once it has the share that was requested:
	Watching Stage = "watching" // the rollback window is open
	Checking Stage = "checking" // the baseline has a small share, to confirm a suspicion
	Closing  Stage = "closing"  // the window has just ended
	Overtime Stage = "overtime" // it ended without a result, so the next requests still count
	Expired  Stage = "expired"  // it is too late for a rollback

	// The periods of an experiment, which interrupts a step or the watch to test whether the release breaks a caller:
	Withdrawn      Stage = "withdrawn"
	Returned       Stage = "returned"
	WithdrawnAgain Stage = "withdrawn again"

	// A pool has tasks instead of requests, and only one of its revisions runs.
	PoolWatching Stage = "pool watching"
	PoolClosing  Stage = "pool closing"
)

// A rule returns a verdict, or abstains.
type rule func(Evidence) Verdict

var abstain Verdict

// rules lists the rules of each stage in order of precedence. The last one never abstains.
var rules = map[Stage][]rule{
	Canary: {
		convicted, crashing, regressed, gateViolated, stepLacksInstances,
		breaksOthersCaller, accused, callerFails, stepRunning, stepCannotPass, untestableCaller, gateNotMet, stepResult,
	},
	Ramp:          {convicted, crashing, regressed, breaksOthersCaller, accused, callerFails, stepRunning, stepPassed},
	UnguardedRamp: {stepRunning, stepPassed},
	Watching: {
		dependencyDown, convicted, convictedAfterOutage, noTraffic, crashing, regressed, gateViolated, awaitingInstances,
		seemsWorse, breaksOthersCaller, accused, callerFails, disputed, untestableCaller, windowOpen,
	},
	Closing: {
		dependencyDown, convicted, convictedAfterOutage, noTraffic, crashing, regressed, gateViolated, awaitingInstances,
		seemsWorse, breaksOthersCaller, accused, disputed, windowResult,
	},
	Overtime:       {dependencyDown, noTraffic, crashingOnceAwake, gateViolated, seemsWorse, breaksOthersCaller, accused, disputed, windowResult},
	Expired:        {dependencyDown, noTraffic, seemsWorse, breaksOthersCaller, accused, disputed, windowResult},
	Checking:       {checkInterrupted, convicted, crashing, regressed, checkResult},
	Withdrawn:      {convicted, crashing, periodResult},
	Returned:       {convicted, crashing, periodResult},
	WithdrawnAgain: {convicted, crashing, periodResult},
	PoolWatching:   {dependencyDown, crashing, failsMoreTasks, poolWindowOpen},
	PoolClosing:    {dependencyDown, crashing, failsMoreTasks, poolWindowResult},
}

// Judge returns the verdict of the first rule of the release's stage that has one.
func Judge(e Evidence) Verdict {
	for _, rule := range rules[e.Stage] {
		if v := rule(e); v != abstain {
			return v
		}
	}
	panic("no verdict in the stage " + string(e.Stage))
}
