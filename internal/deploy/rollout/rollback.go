package rollout

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// recoveryPeriod is how long the baseline of a failed rollback must be healthy before that is tried again.
const recoveryPeriod = 10 * time.Second

func (r *release) rollBack(reason alert.Reason, cause string) {
	r.RolledBackAt, r.Cause, r.RollbackGeneration = r.share(r.Revision), cause, r.s.Desired.Value.Generation
	r.Findings = service.Findings{Conviction: r.conviction()}
	if r.Phase == service.PhaseConfirming {
		r.RolledBackAt = r.CheckedAt
	}
	r.enter(service.PhaseRollingBack, reason, "%s is being rolled back from %d%%: %s.", r.Revision, r.RolledBackAt, cause)
	r.Percent = r.view().NextPercent()
}

func (r *release) continueRollback() {
	failed, stalled := r.s.Operations().FailedTrafficChange()
	baselineFails := stalled || r.crashes(r.Baseline).dead
	switch {
	case r.adoptConviction():
		r.Percent = 0
	case baselineFails && r.mayGoFurtherBack():
		r.giveUpBaseline()
		r.explain(r.Reason, "%s is being rolled back to %s, because its predecessor does not work either: %s.", r.Revision, r.Baseline, r.Cause)
	case stalled && r.deploying(): // ending the rollout discards the failure, which would otherwise be blamed on the deploy
		r.enter(service.PhaseCanceled, r.Reason, "%s could not be rolled back to %s (%s), and is left to the next deploy.",
			r.Revision, r.Baseline, failed.Value.Error)
	case stalled && r.recoveredFromCrashes():
		r.RolledBackAt, r.Cause, r.RollbackGeneration = 0, "", 0
		r.startWatch()
	case stalled:
		r.awaitBaseline(failed.Value)
	case r.s.Operations().HasOpenSaga(service.WorkTraffic):
	case r.share(r.Revision) == 0:
		r.Percent = 0
		r.enter(service.PhaseRolledBack, r.Reason, "%s was rolled back at %d%%: %s.", r.Revision, r.RolledBackAt, r.Cause)
		r.Message += r.durationText()
	case r.share(r.Revision) <= r.Percent && r.hasRoomToShiftBack():
		r.Percent = r.view().NextPercent()
	}
}

// conviction returns what proxies hold against the revision, or the zero value.
func (r *release) conviction() routing.Conviction {
	var e judge.Evidence
	r.addConvictions(&e, r.cs.Gateways)
	return e.Conviction
}

// adoptConviction records the first conviction that arrives during a rollback, and reports whether it has. See
// [service.Rollout.Convicted] for the effect.
func (r *release) adoptConviction() bool {
	if r.Convicted() {
		return false
	}
	r.Findings.Conviction = r.conviction()
	return r.Convicted()
}

// durationText says how soon a conviction was acted on.
func (r *release) durationText() string {
	if r.Findings.Conviction.Revision == "" || r.Began.IsZero() {
		return ""
	}
	return fmt.Sprintf(" Its rollout lasted %s.", max(r.cs.Now.Sub(r.Began), 0).Round(100*time.Millisecond))
}

func (r *release) deploying() bool { return r.s.Operations().HasOpenSaga(service.WorkDeploy) }

func (r *release) crashed() bool { return r.Reason == alert.Reason(service.FailureCrashLoop) }

func (r *release) mayGoFurtherBack() bool {
	return r.share(r.Revision) > 0 && r.Reason != service.ReasonAborted && r.hasOlderBaseline()
}

// recoveredFromCrashes reports whether the crash loop has ended. Since the baseline could not start either, it may have
// been an outage that affected both.
func (r *release) recoveredFromCrashes() bool {
	own := r.crashes(r.Revision)
	return r.crashed() && r.share(r.Revision) == 100 && own.allHealthy() && own.stable()
}

// hasRoomToShiftBack reports whether a surge limit allows the next step of the rollback.
func (r *release) hasRoomToShiftBack() bool {
	if r.deploying() { // which delays all resizing
		return true
	}
	return r.view().Resized(r.cs) && !r.s.Operations().InstancesInUseBySaga()
}

// awaitBaseline retries a rollback that has stalled once the baseline has recovered, and the revision has not.
func (r *release) awaitBaseline(failed saga.Record) {
	own, recovered := r.crashes(r.Revision), r.crashes(r.Baseline).allHealthy()
	healthyFor, exits := r.counter(r.Baseline+" recovery", uint64(own.exits), failed.ID, recovered, own.unreported)
	stillFails := !r.crashed() || exits > 0 || healthyFor >= r.recoveryTime(r.Revision)
	r.waiting = true
	r.retry = recovered && healthyFor >= recoveryPeriod && stillFails
	r.explain(r.Reason, "%s should be rolled back (%s), but %s failed too: %s. Run `fairlead retry %s`, or deploy a fix. "+
		"To keep %[1]s, run `fairlead promote %[5]s`.", r.Revision, r.Cause, r.Baseline, failed.Error, r.service)
}

// caveats returns the sentences that say what users lose by going to the baseline.
func (r *release) caveats() (text string) {
	own, baseline := r.revision(r.Revision).Template, r.revision(r.Baseline).Template
	rollback := r.Phase == service.PhaseRollingBack || r.Phase == service.PhaseRolledBack
	if !rollback && r.Phase != service.PhaseConfirming {
		return ""
	}
	if own.MTLS && !baseline.MTLS {
		text = " " + r.Baseline + " has no mTLS, so its traffic is plaintext."
	}
	if rollback {
		for _, a := range service.SecretsRolledBack(own, baseline, r.service, false) {
			text += " " + a.Message
		}
	}
	return text
}
