package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Release failures are caused by the deployed program or its settings. They are not retried.
const (
	FailureCannotStart saga.Code = "CannotStart" // missing command, directory or user
	FailureCrashLoop   saga.Code = "CrashLoop"   // an instance exited repeatedly
	FailureNotReady    saga.Code = "NotReady"    // an instance missed the ready timeout
	// FailureReleaseCommand means that the release command failed or timed out, or that its result is unknown.
	FailureReleaseCommand saga.Code = "ReleaseCommandFailed"
	// FailureRehearsal means that the revision failed the requests that a gateway tried before giving it traffic.
	FailureRehearsal saga.Code = "RehearsalFailed"
	FailureSmokeTest saga.Code = "SmokeTestFailed" // or it timed out

	// FailureHandoverUndone means that a platform failure undid an exclusive handover. The release is not to blame, but
	// is treated alike, because each attempt is an outage.
	FailureHandoverUndone saga.Code = "HandoverUndone"

	// FailureNoBaseline means that the revision from a backup, which was to protect the release, cannot start. It is not
	// retried either, because only an operator can decide to do without it.
	FailureNoBaseline saga.Code = "NoBaseline"

	// These come from other workloads of the application.
	FailureDependency saga.Code = "DependencyFailed" // one that had to come first failed
	FailureRelease    saga.Code = "ReleaseFailed"    // one of the same release and program failed

	// The remaining codes are those of rollbacks.
	FailureTasks        saga.Code = "TaskFailures" // of a pool
	FailureGate         saga.Code = "GateFailed"
	FailureErrorRate              = saga.Code(canary.ErrorRate)
	FailureLatency                = saga.Code(canary.Latency)
	FailureUnresponsive           = saga.Code(canary.Unresponsive)
	FailureBreaksCaller           = saga.Code(ReasonBreaksCaller)
	FailureInconclusive           = saga.Code(ReasonInconclusive)
)

// Platform failures, including [saga.CodePlatformError], are retried with the same revision.
const (
	FailureHostUnreachable saga.Code = "HostUnreachable"
	FailureHostError       saga.Code = "HostError"          // for example, a full disk or no free port
	FailureNoCapacity      saga.Code = "NoCapacity"         // no host can take the instances that an operator asked for
	FailureOverridden      saga.Code = "InstanceOverridden" // an exclusive drain or restart waits for an override to end
	FailureVolumeInUse     saga.Code = "VolumeInUse"        // a host reports another writer of a volume
	FailureTrafficConflict saga.Code = "TrafficConflict"    // traffic targets another revision, which cannot run
	FailureVolumeMoved     saga.Code = "VolumeMoved"        // starting the revision would reverse a [VolumeMove]

	FailureGateUnavailable = saga.Code(ReasonGateUnavailable) // the smoke test could not run
)

// IsReleaseFailure reports whether code blames the program or its settings, not the platform.
func IsReleaseFailure(code saga.Code) bool {
	switch code {
	case FailureReleaseCommand, FailureRehearsal, FailureCannotStart, FailureCrashLoop,
		FailureNotReady, FailureErrorRate, FailureLatency, FailureUnresponsive, FailureInconclusive:
		return true
	case FailureSmokeTest, FailureGate, FailureBreaksCaller, FailureNoBaseline:
		return true
	case FailureTasks, FailureDependency, FailureRelease, FailureHandoverUndone:
		return true
	}
	return podAdvice[code] != ""
}

// FailedReleaseHint tells the operator what to do after the deployed program failed with code. phase is that of the
// service's rollout.
func FailedReleaseHint(service string, code saga.Code, phase Phase) string {
	if code == FailureNoBaseline {
		return "The instances that are newer than the backup keep serving, but cannot be returned to. " +
			"Deploy a version that you trust with --no-auto-rollback. Later releases are protected again."
	}
	check := cmp.Or(podAdvice[code], "`fairlead logs "+service+"`")
	if code == FailureCannotStart { // nothing ran, so there are no logs
		check = "the image or command, directory and user"
	}
	if code == FailureDependency || code == FailureRelease {
		check = "the workload that failed first"
	}
	if code == FailureHandoverUndone {
		check = "the cause in `fairlead events " + service + "`"
	}
	if phase == PhaseRollingBack {
		return fmt.Sprintf("The rollback has stalled. Check %s, then deploy a fix, run `fairlead retry %s`, "+
			"or keep the new revision with `fairlead promote %[2]s`.", check, service)
	}
	return fmt.Sprintf("The release is not retried automatically. Check %s, then "+
		"deploy a fix, run `fairlead retry %s`, or discard it with `fairlead abort %[2]s`.", check, service)
}

// failedAndNotRetried reports whether saga r failed because of the deployed program or its settings,
// and no deploy, rollback, retry or abort has been requested since.
func (d Desired) failedAndNotRetried(r saga.Record) bool {
	return r.State == saga.Failed && IsReleaseFailure(r.Code) && d.StandingOf(r.Generation).SameRelease()
}

// BlockedBy reports whether saga r is a failed rollout that the operator must retry, replace or
// abort. Only failures caused by the deployed program or its settings count.
func (d Desired) BlockedBy(r saga.Record) bool {
	return d.failedAndNotRetried(r) && (r.Kind == WorkDeploy || !d.SplitChangedSince(r.Generation))
}

// Operations has the rules about the service's sagas: which are running, have failed, or must stop.
type Operations struct{ *Snapshot }

// Operations applies the [Operations] rules to s.
func (s *Snapshot) Operations() Operations { return Operations{s} }

// FailedRelease returns the failed deploy or traffic change that awaits an operator, if any.
func (s Operations) FailedRelease() (saga.Record, bool) {
	doc, ok := list.Find(s.Sagas, func(d Doc[saga.Record]) bool { return s.Desired.Value.BlockedBy(d.Value) })
	return doc.Value, ok
}

// IsFailedRelease reports whether the named revision's deploy failed and awaits an operator.
func (s Operations) IsFailedRelease(revision string) bool {
	return slices.ContainsFunc(s.Sagas, func(r Doc[saga.Record]) bool {
		return r.Value.Subject == revision && s.Desired.Value.BlockedBy(r.Value)
	})
}

// StandingFailure returns the last saga that failed because of the program or its settings, unless a release has been
// requested since. No deploy begins while there is one.
func (s Operations) StandingFailure() (saga.Record, bool) {
	return s.LastSaga(func(r saga.Record) bool {
		if !s.Desired.Value.failedAndNotRetried(r) {
			return false
		}
		return r.Kind != WorkTraffic || !s.CurrentRollout().YieldsToFix()
	})
}

// LastSaga returns the matching saga that belongs to the newest change.
func (s Operations) LastSaga(match func(saga.Record) bool) (last saga.Record, found bool) {
	for i := range s.Sagas {
		if r := &s.Sagas[i].Value; r.Generation >= last.Generation && match(*r) {
			last, found = *r, true
		}
	}
	return last, found
}

// FailedTrafficChange returns the failed traffic change that awaits an operator, if any.
func (s Operations) FailedTrafficChange() (Doc[saga.Record], bool) {
	for i := range s.Sagas {
		if r := &s.Sagas[i].Value; r.Kind == WorkTraffic && s.Desired.Value.BlockedBy(*r) {
			return s.Sagas[i], true
		}
	}
	return Doc[saga.Record]{}, false
}

// FailedTrafficCommand returns the saga of an operator's rollback or traffic command that has failed, if any.
func (s Operations) FailedTrafficCommand() (saga.Record, bool) {
	failed, ok := s.FailedTrafficChange()
	return failed.Value, ok && !s.CurrentRollout().StartedTrafficChange()
}

// CrashingSlots returns the slots of r that have been restarted and have no live process.
func (r RunningRevision) CrashingSlots() []Slot {
	return slices.DeleteFunc(slices.Clone(r.Slots), func(s Slot) bool {
		all := r.Processes(s, r.Cluster)
		return slices.ContainsFunc(all, func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }) ||
			!slices.ContainsFunc(all, func(i fleet.Instance) bool { return i.Restarts > 0 })
	})
}

// Retry returns a desired state that retries a failed deploy or traffic change. A rollout that is
// waiting for an automatic retry skips the rest of its delay.
func Retry(d Desired, sagas []saga.Record) (Desired, error) {
	if err := d.checkExists(); err != nil {
		return Desired{}, err
	}
	if !slices.ContainsFunc(sagas, func(r saga.Record) bool {
		rollout := r.Kind == WorkDeploy || r.Kind == WorkTraffic
		backingOff := r.Open() && !r.RetryAt.IsZero() && d.StandingOf(r.Generation) != Aborted
		return d.BlockedBy(r) || rollout && backingOff
	}) {
		return Desired{}, naming.Invalidf("run `fairlead status "+d.Service+"` to see its rollout",
			"service %s has no failed deploy to retry", d.Service)
	}
	return d.Next(ChangeRetry, Author{}), nil
}

// LastSuccessful returns d without the changes of a deploy or rollback that has not succeeded. A
// new deploy inherits from it. If no deploy has succeeded yet, it returns d.
func (d Desired) LastSuccessful(c Catalog, revs []Revision) Desired {
	if !d.rolloutPending(c, revs) {
		return d
	}
	latest, _ := findRevision(revs, c.Latest)
	return d.revertedTo(latest)
}

// revertedTo returns d with the release of r, and the settings from before the requested deploy.
func (d Desired) revertedTo(r Revision) Desired {
	d = d.withSettings(d.PreviousSettings)
	d.Template, d.Force, d.PreviousSettings = r.Template.Clone(), r.Force, nil
	return d
}
