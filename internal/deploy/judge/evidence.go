package judge

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Evidence is all that is known about a release. The zero value of each part means that it shows nothing wrong.
type Evidence struct {
	Service, Release string
	Strategy         service.Strategy // with its defaults
	MaySleep         bool             // the service stops its instances while it has no requests

	Stage Stage
	// Elapsed is the time in this step, window or check. WindowLeft is the rest of the rollback window.
	Elapsed, WindowLeft time.Duration
	// Share is the percentage of the traffic that the release has, and RequestedShare the one that it should end with.
	Share, RequestedShare int

	Baseline  Baseline
	Instances Instances
	Outage    Outage

	// Conviction is set if a proxy has sent the same requests to both sides, and found that the release fails them.
	Conviction routing.Conviction
	// AllGatewaysCounted is set if the conviction has the counts of every gateway.
	AllGatewaysCounted bool
	Accusation         Accusation
	// Requests compares rates, and so covers the requests that cannot be sent twice or pass through no gateway. While
	// the baseline has no traffic, it describes only the release, and History takes the baseline's place.
	Requests canary.Result
	// StepRequests is the part of Requests.Compared that belongs to the current step.
	StepRequests uint64
	History      History
	Errors       Errors
	Checks       Checks
	Tasks        Tasks
	Callers      Callers
	Gates        []Gate
}

// Baseline describes what a rollback would return to.
type Baseline struct {
	Name    string
	Share   int
	State   BaselineState
	Failure string // why it is in the state FailedToStart
	// HasOlder is set if it is unverified, so that there is an earlier fallback. HasNewer is set if a later one was
	// tried first.
	HasOlder, HasNewer bool
}

// BaselineState says whether the baseline can take traffic.
type BaselineState int

const (
	Available     BaselineState = iota // it runs, or can be started
	CannotShare                        // it cannot have traffic at the same time as the release
	Dead                               // none of its instances works
	FailedToStart                      // an attempt to give it traffic has failed
)

// Instances describes the release's instances.
type Instances struct {
	State  InstanceState
	Detail string // a clause that describes a CrashLoop or NotStarting
	// Exits counts their unexpected exits during the rollout, and Repeating the instances that have had several.
	Exits, Repeating int
}

// InstanceState is the condition of a release's instances, compared with the baseline's.
type InstanceState int

const (
	Working       InstanceState = iota
	Restarted                   // one has exited within a step's duration, and none of the baseline's ever has
	NoneReady                   // but they may still start
	Awaited                     // a source has no healthy instance yet, and the others serve its share
	CrashLoop                   // they keep exiting, and the baseline's do not
	NotStarting                 // none has been ready for too long, and the baseline's are not down too
	BothBroken                  // those of both sides keep exiting, or do not start
	BothFailCheck               // those of both sources fail the health check, which may be wrong
)

func (i Instances) serving() bool { return i.State == Working || i.State == Restarted }

func (i Instances) shareFailure() bool { return i.State == BothBroken || i.State == BothFailCheck }

// Outage describes the latest failure of the release's dependencies, during which its failures are not its own.
type Outage struct {
	State       OutageState
	Unavailable []string // the dependencies that have yet to return
}

// OutageState says how long ago a dependency was unavailable.
type OutageState int

const (
	NoOutage  OutageState = iota
	Recent                // instances that failed during it may be waiting to start again
	JustEnded             // also, a proxy may still hold a conviction from before the release had reconnected
	Ongoing               // which includes the time that the release needs to reconnect
)

// History compares the release with requests from before it. Traffic may have changed since, so that is only ever
// grounds for a suspicion.
type History struct {
	Of        string // the revision or source that served them
	Requests  canary.Summary
	Suspicion canary.Regression
}

// Errors says whether the release's errors have stopped.
type Errors struct {
	Trend ErrorTrend
	// SucceededSince counts the requests after the last error, if there are enough to mention.
	SucceededSince uint64
}

// ErrorTrend says how long ago a release last failed a request.
type ErrorTrend int

const (
	Continuing ErrorTrend = iota
	Paused                // long enough that no user is sent to the baseline because of them
	Ended                 // long enough to drop a suspicion
)

// Checks describes the times that the baseline was given traffic to confirm a suspicion.
type Checks struct {
	Count   int // including the current one
	Last    CheckResult
	Suspect alert.Reason // what the current one is to confirm
}

// CheckResult is what the last check has shown.
type CheckResult int

const (
	FoundNothing     CheckResult = iota
	FoundBothFailing             // so the cause is not the release
	FoundUnfit                   // the baseline answers 4xx to requests that the release accepts
)

// Tasks counts the recent attempts at a pool's tasks, as requests.
type Tasks struct{ Release, Baseline canary.Summary }

// isDisputed reports whether the two sides differ in a way that more requests would not settle.
func (e Evidence) isDisputed() bool {
	r := e.Requests
	failsNewEndpoint := r.Undecided && r.BaselineUnfit
	return r.Rejecting || r.Dissenter != "" || failsNewEndpoint
}

// Suspicion returns the way in which the release seems worse than its history, or "".
func (e Evidence) Suspicion() canary.Regression {
	kind := e.History.Suspicion
	if kind == "" && e.failsAsHistoryDid() {
		kind = canary.ErrorRate
	}
	if kind == canary.ErrorRate && e.Errors.Trend == Ended {
		return ""
	}
	return kind
}

// failsAsHistoryDid reports whether the release fails often, and a history that is no better or is unknown cannot
// show it. The history may be that of an outage which has since ended.
func (e Evidence) failsAsHistoryDid() bool {
	own := e.Requests.Revision
	if e.History.Of == "" || own.Requests < minTellingRequests {
		return false
	}
	return failsOften(own) && errorRate(own) >= 0.9*errorRate(e.History.Requests)
}

const (
	// minTellingRequests is the number of requests that tell a broken release from a working one.
	minTellingRequests = 20
	// A side fails often if a quarter of its requests, and at least minFailures, have failed.
	minFailures = 5
)

func failsOften(s canary.Summary) bool { return s.Errors >= minFailures && 4*s.Errors >= s.Requests }

func errorRate(s canary.Summary) float64 { return float64(s.Errors) / float64(max(s.Requests, 1)) }
