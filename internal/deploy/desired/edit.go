package desired

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Scale sets either a service's fixed instance count or its autoscaling settings, and returns the new
// generation.
func (w *Writer) Scale(ctx context.Context, r Request, instances int, a service.Autoscaling) (int32, error) {
	return w.update(ctx, r, "scale", func(c *change) (service.Desired, error) {
		// The count also applies to revisions with other templates, if they serve or are about to.
		s, err := c.rollout, c.rolloutErr
		for _, rev := range s.revisions {
			if s.catalog.Serves(rev.Name) || c.oldState.TargetsRevision(rev.Name) {
				err = cmp.Or(err, service.Desired{Instances: instances, Autoscaling: a}.CheckInstanceCount(rev.Template))
			}
		}
		switch {
		case err != nil:
			return service.Desired{}, err
		case repeatsOpenScale(*c.oldState, instances, a):
			return *c.oldState, nil
		case !a.Enabled():
			return c.oldState.Scale(instances, r.Author)
		case instances != 0:
			return service.Desired{}, service.ErrCountAndAutoscaling
		}
		return c.oldState.Autoscale(a, r.Author)
	})
}

// repeatsOpenScale reports whether the last change asks for the same size, and has not ended. A new one would
// supersede it.
func repeatsOpenScale(d service.Desired, instances int, a service.Autoscaling) bool {
	last := d.LastChange()
	open := last != nil && last.Kind == service.ChangeScale && last.Outcome.State == ""
	return open && d.Autoscaling == a && (a.Enabled() && instances == 0 || !a.Enabled() && d.Instances == instances)
}

// Restart requests the replacement of a service's instances and returns the new generation.
func (w *Writer) Restart(ctx context.Context, r Request) (int32, error) {
	return w.update(ctx, r, "restart", func(c *change) (service.Desired, error) {
		if d := c.oldState; d.Instances == 0 {
			return service.Desired{}, errcode.New(errcode.Invalid, "to start it, run: "+d.StartCommand(), "cannot restart %s: it is stopped", d.Service)
		}
		lost, _, _, err := records.Get(ctx, w.Store, service.KindRestore, service.RestoreName)
		next := c.oldState.Restart(r.Author)
		next.RestartGeneration = max(next.RestartGeneration, restartOffset(lost)+next.Generation)
		return next, err
	})
}

// restartOffset returns a number above those of the restarts that a restored store lacks, because hosts
// ignore a number that they have passed. It is the time of the restore, in seconds since 2020.
func restartOffset(lost service.LostPeriod) int32 {
	restored, _ := ulid.Parse(lost.To) // the zero value if there was no restore
	seconds := restored.Timestamp().Sub(time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)).Seconds()
	return int32(min(max(seconds, 0), 2e9))
}

// SetTraffic changes the traffic split or points tags at revisions, and returns the new generation.
func (w *Writer) SetTraffic(ctx context.Context, r Request, split []service.Target, tags map[string]string) (int32, error) {
	return w.updateRollout(ctx, r, "traffic", func(c *change, s rolloutState) (service.Desired, error) {
		next, err := service.SetTraffic(*c.oldState, slices.Clone(split), tags, s.revisions)
		keepsLatest := len(split) == 1 && len(tags) == 0 &&
			cmp.Or(split[0].Revision, service.LatestRevision) == service.LatestRevision && split[0].Percent == 100
		if keepsLatest && s.catalog.Rollout.Phase == service.PhaseRollingBack {
			// That is already the desired split, so it can only mean that a stalled rollback should end.
			if kept, _, promoteErr := service.Promote(*c.oldState, s.catalog, s.revisions, s.sagas, true); promoteErr == nil {
				next, err = kept, nil
			}
		}
		if err == nil && next.Generation == c.oldState.Generation {
			if len(split) == 0 || s.catalog.Rollout.Phase != service.PhaseConfirming {
				return next, s.checkTrafficInEffect(next)
			}
			next = service.EndCheck(next)
		}
		c.action += " " + formatTraffic(next)
		return next, err
	})
}

// Abort cancels the rollout in progress and returns the new generation.
func (w *Writer) Abort(ctx context.Context, r Request) (int32, error) {
	return w.updateRollout(ctx, r, "abort", func(c *change, s rolloutState) (service.Desired, error) {
		return service.Abort(*c.oldState, s.catalog, s.revisions, s.sagas)
	})
}

// PromoteOptions is the input of Promote.
type PromoteOptions struct {
	Full bool // end all steps
	// If ExpectedRevision is set, Promote fails unless that revision is progressing and is at ExpectedStep.
	ExpectedRevision string
	ExpectedStep     int
}

// Promote ends the current step of the service's canary or slow start. It returns the new generation, the
// promoted revision and its next share.
func (w *Writer) Promote(ctx context.Context, r Request, o PromoteOptions) (generation int32, revision string, percent int, err error) {
	generation, err = w.updateRollout(ctx, r, "promote", func(c *change, s rolloutState) (next service.Desired, err error) {
		now := s.catalog.Rollout
		expected := now.Phase == service.PhaseProgressing && now.Revision == o.ExpectedRevision && now.Step == o.ExpectedStep
		if revision = now.Revision; o.ExpectedRevision != "" && !expected {
			return next, errcode.New(errcode.Conflict, "review its current step, then promote it again",
				"the rollout of %s is no longer at that step; nothing was changed", r.Service)
		}
		next, percent, err = service.Promote(*c.oldState, s.catalog, s.revisions, s.sagas, o.Full)
		c.action += fmt.Sprintf(" %s to %d%%", revision, percent)
		return next, err
	})
	return generation, revision, percent, err
}

// Retry runs a failed deploy, rollback or traffic change again, and returns the new generation.
func (w *Writer) Retry(ctx context.Context, r Request) (int32, error) {
	return w.updateRollout(ctx, r, "retry", func(c *change, s rolloutState) (service.Desired, error) {
		return service.Retry(*c.oldState, s.sagas)
	})
}

// Pause stops the rollout in progress before its next step and returns the new generation.
func (w *Writer) Pause(ctx context.Context, r Request) (int32, error) {
	return w.updateRollout(ctx, r, "pause", func(c *change, _ rolloutState) (service.Desired, error) {
		return service.Pause(*c.oldState)
	})
}

// Resume continues a paused rollout and returns the new generation.
func (w *Writer) Resume(ctx context.Context, r Request) (int32, error) {
	return w.updateRollout(ctx, r, "resume", func(c *change, _ rolloutState) (service.Desired, error) {
		return service.Resume(*c.oldState)
	})
}

// RollbackOptions is the input of Rollback.
type RollbackOptions struct {
	To               string // the target revision; empty means the one that served previously
	ExpectedRevision string // if set, the rollback fails unless it picks this revision
	DryRun           bool   // report the target revision without changing anything
	OldSecrets       bool   // also return to the versions of secrets that the revision had
	// Check, if set, can refuse the chosen revision.
	Check func(revision string) error
}

// RollbackResult describes the rollback that was chosen.
type RollbackResult struct {
	service.RollbackChoice
	Warnings       alert.List
	RenewedSecrets []string // see [service.Renewal]
}

// Rollback pins all traffic to an earlier revision until the next release, and restores its configuration.
func (w *Writer) Rollback(ctx context.Context, r Request, o RollbackOptions) (generation int32, choice RollbackResult, err error) {
	cs, err := w.State.ClusterState(ctx)
	if err != nil {
		return 0, choice, err
	}
	generation, err = w.updateRollout(ctx, r, "rollback", func(c *change, s rolloutState) (next service.Desired, err error) {
		choice.RollbackChoice, err = service.ChooseRollback(*c.oldState, s.catalog, s.revisions, o.To)
		// An operator who reacts to the same failure must not go back one revision too far.
		if rollout := s.catalog.Rollout; o.To == "" && choice.Revision != rollout.Baseline && s.rolledBackAutomatically(*c.oldState) {
			return next, errcode.New(errcode.Invalid, "to go back further, choose a revision with --to",
				"revision %s was already rolled back automatically to %s; nothing was changed", rollout.Revision, rollout.Baseline)
		}
		if err != nil {
			return next, err
		}
		if o.ExpectedRevision != "" && choice.Revision != o.ExpectedRevision {
			return next, errcode.New(errcode.Conflict, "run the rollback again",
				"the rollback target of %s is now %s instead of %s; nothing was changed",
				r.Service, choice.Revision, o.ExpectedRevision)
		}
		if o.Check != nil {
			if err := o.Check(choice.Revision); err != nil {
				return next, err
			}
		}
		for _, rev := range s.revisions {
			lost := func(s service.Slot) bool { return cs.IsRetired(s.Host) || cs.Expired[s.Host] }
			if rev.Name == choice.Revision && (len(rev.In(cs).CrashingSlots()) > 0 || slices.ContainsFunc(rev.Slots, lost)) {
				choice.Warm = false
			}
		}
		next = service.Rollback(*c.oldState, s.catalog, choice.RollbackChoice, s.revisions)
		if err := w.checkIdentity(ctx, next); err != nil {
			return next, err
		}
		if err := w.Secrets.Claim(ctx, &c.Tx, next.Template); err != nil {
			return next, errcode.New(errcode.CodeOf(err), "choose another revision with --to, or deploy again",
				"cannot roll back to %s: %w", choice.Revision, err)
		}
		serving := s.catalog.NewestServing(s.revisions).Template
		if o.To == "" && choice.Replaces(s.catalog) {
			if err := cmp.Or(serving.CheckKeepsVolumes(next.Template, choice.Revision), serving.CheckKeepsMTLS(next.Template, choice.Revision)); err != nil {
				return next, err
			}
		}
		if !o.OldSecrets && choice.Replaces(s.catalog) {
			renewal, err := w.Secrets.Renew(ctx, next.Template, serving)
			if err := cmp.Or(err, s.catalog.CheckRenewal(renewal, s.revisions)); err != nil {
				return next, err
			}
			next = next.WithRenewal(renewal, *c.oldState, choice.Revision, s.revisions)
			choice.RenewedSecrets, choice.Warm = renewal.Secrets, choice.Warm && len(renewal.Secrets) == 0
		}
		choice.Warnings = choice.RollbackChoice.Warnings(s.catalog, s.revisions, next.Template)
		if o.DryRun {
			return *c.oldState, nil
		}
		c.action += " to " + choice.Revision + " (" + choice.Reason + ")"
		return next, next.Validate()
	})
	return generation, choice, err
}

// update stores the desired state that modify returns, and returns the resulting generation. After a
// write conflict, it calls modify again. action names the change in the event log.
func (w *Writer) update(ctx context.Context, r Request, action string, modify func(*change) (service.Desired, error)) (int32, error) {
	for attempt := 1; ; attempt++ {
		old, version, err := w.State.Desired(ctx, r.Service)
		switch {
		case err != nil:
			return 0, err
		case old.Deleted:
			return 0, errcode.New(errcode.Conflict, "run `fairlead deploy` to recreate it", "service %s is being deleted", r.Service)
		case r.ExpectedGeneration != 0 && r.ExpectedGeneration != old.Generation:
			return 0, generationConflictError(old, fmt.Sprintf("check `fairlead status %s`, then retry", r.Service))
		}
		c := &change{oldState: &old, version: version, action: action, tenant: r.Author.Tenant}
		// Each command also stores how earlier changes have ended. If the controller's records cannot be read, that is
		// left to a later command, so that a recovery is not held up.
		if c.rollout, c.rolloutErr = w.readRollout(ctx, r.Service); c.rolloutErr == nil {
			old = service.ChangeLog{Desired: &old, Catalog: &c.rollout.catalog, Sagas: c.rollout.sagas}.Settled()
		}
		if c.newState, err = modify(c); err != nil || c.newState.Generation == old.Generation {
			return old.Generation, err
		}
		c.newState.SetAuthor(r.Author)
		kept := c.newState.Template.Attachments()
		c.newState.Attachments = slices.DeleteFunc(slices.Clone(old.Attachments), func(a workload.Attachment) bool { return !slices.Contains(kept, a) })
		err = w.commitWithQueue(ctx, c)
		if attempt == maxAttempts || store.AsConflict(err) == nil && !errors.Is(err, errcode.Conflict) {
			return c.newState.Generation, err
		}
	}
}

// rolloutState holds the records in which the controller tracks a service's revisions and deploys.
type rolloutState struct {
	catalog        service.Catalog
	catalogVersion uint64
	revisions      []service.Revision
	sagas          []saga.Record
}

// checkTrafficInEffect returns an error if something keeps d's split from taking effect. Repeating the
// command that set it would then not help.
func (s rolloutState) checkTrafficInEffect(d service.Desired) error {
	if s.catalog.Rollout.SetsTraffic() || s.catalog.Rollout.Unanswered(d) || slices.ContainsFunc(s.sagas, d.BlockedBy) {
		return errcode.New(errcode.Invalid, "to see what the rollout needs, run: fairlead status "+d.Service,
			"service %s already has the requested traffic settings, but a rollout is unfinished or has failed", d.Service)
	}
	return nil
}

// rolledBackAutomatically reports whether the latest release is being rolled back or was, and no
// operator has replaced or aborted it.
func (s rolloutState) rolledBackAutomatically(d service.Desired) bool {
	switch r := s.catalog.Rollout; r.Phase {
	case service.PhaseRollingBack:
		return d.StandingOf(r.Generation) != service.Aborted
	case service.PhaseRolledBack:
		return r.Unanswered(d) || slices.ContainsFunc(s.sagas, func(x saga.Record) bool { return x.Subject == r.Revision && d.BlockedBy(x) })
	}
	return false
}

// updateRollout stores the desired state that modify computes from the service's rollout state, and
// returns the resulting generation. If the catalog changes meanwhile, it calls modify again. action
// names the change in the event log.
func (w *Writer) updateRollout(ctx context.Context, r Request, action string, modify func(*change, rolloutState) (service.Desired, error)) (int32, error) {
	return w.update(ctx, r, action, func(c *change) (service.Desired, error) {
		if c.rolloutErr != nil {
			return service.Desired{}, c.rolloutErr
		}
		c.RequireVersion(service.KindCatalog, r.Service, c.rollout.catalogVersion)
		return modify(c, c.rollout)
	})
}

// formatTraffic formats the desired traffic split for the event log.
func formatTraffic(d service.Desired) string {
	if len(d.Traffic) == 0 {
		return "to the latest revision"
	}
	parts := make([]string, 0, len(d.Traffic))
	for _, t := range d.Traffic {
		text := fmt.Sprintf("%d%% to %s", t.Percent, cmp.Or(t.Revision, "the latest revision"))
		if t.Tag != "" {
			text += " (tag " + t.Tag + ")"
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, ", ")
}

func (w *Writer) readRollout(ctx context.Context, name string) (s rolloutState, err error) {
	if s.catalog, s.catalogVersion, _, err = records.Get(ctx, w.Store, service.KindCatalog, name); err != nil {
		return s, err
	}
	if s.revisions, err = w.State.Revisions(ctx, name); err == nil {
		s.sagas, err = w.State.Sagas(ctx, name)
	}
	return s, err
}

// EnableMTLS deploys a service again with mutual TLS, and otherwise unchanged.
func (w *Writer) EnableMTLS(ctx context.Context, r Request) (int32, error) {
	return w.updateRollout(ctx, r, "deploy with mTLS", func(c *change, s rolloutState) (service.Desired, error) {
		next, err := c.oldState.WithMTLS(s.catalog, s.revisions)
		return next, cmp.Or(err, w.checkIdentity(ctx, next))
	})
}
