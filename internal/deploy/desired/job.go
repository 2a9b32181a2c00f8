package desired

import (
	"cmp"
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// DeployJob creates or replaces the job named r.Service. It returns the version of the job's record,
// and whether that record is new.
func (w *Writer) DeployJob(ctx context.Context, r Request, spec job.Spec) (version uint64, changed bool, err error) {
	spec.Template.Kind = service.JobWorkload
	if err := cmp.Or(naming.CheckServiceName(r.Service), service.CheckApplication(r.Service, spec.Template.Application), spec.Validate()); err != nil {
		return 0, false, err
	}
	if spec.DependsOn, err = service.NormalizeDependencies(r.Service, spec.Template.Application, spec.DependsOn); err != nil {
		return 0, false, err
	}
	if job.IsRunName(r.Service) {
		return 0, false, errcode.New(errcode.Invalid, "choose a name that does not end in a hyphen and five or more digits, or a time",
			"the name %s is reserved for a run of the job %s", r.Service, job.JobOf(r.Service))
	}
	if err := w.chooseRuntime(ctx, r.Service, &spec.Template); err != nil {
		return 0, false, err
	}
	if spec.Template, err = w.resolveUploads(ctx, r, spec.Template); err != nil {
		return 0, false, err
	}
	if err := w.pinImages(ctx, r, &spec.Template); err != nil {
		return 0, false, err
	}
	defer w.Artifacts.PauseGC()()
	err = retryOnConflict(func() (err error) {
		version, changed, err = w.tryDeployJob(ctx, r, spec)
		return err
	})
	return version, changed, err
}

func (w *Writer) tryDeployJob(ctx context.Context, r Request, spec job.Spec) (version uint64, changed bool, err error) {
	old, version, found, err := records.Get(ctx, w.Store, job.KindJob, r.Service)
	if err := cmp.Or(err, old.CheckNotDeleted(), checkTakeover(r.Service, old.Spec.Template, spec.Template)); err != nil {
		return 0, false, err
	}
	if old.Generation != r.ExpectedGeneration {
		return 0, false, errcode.New(errcode.Conflict, "check `fairlead status "+r.Service+"`, then retry",
			"job %s was changed by another request; this change was not applied", r.Service)
	}
	if spec.Template, err = w.Secrets.Resolve(ctx, spec.Template); err != nil {
		return 0, false, err
	}
	if found && old.Spec.Equal(spec) && old.Deployment.Stage != job.StageFailed {
		return version, false, nil
	}
	var tx records.Tx
	if err := cmp.Or(w.Secrets.Claim(ctx, &tx, spec.Template), w.checkUploaded(ctx, r, spec.Template)); err != nil {
		return 0, false, err
	}
	if err := w.claimVolumes(ctx, &tx, r.Service, old.Spec.Template, spec.Template); err != nil {
		return 0, false, err
	}
	if !found {
		if err := ownership.Claim(ctx, w.Store, &tx, r.Service, ownership.Job); err != nil {
			return 0, false, err
		}
		if old.UserNumber, err = w.allocateUserNumber(ctx, &tx, r.Service, r.Author.By); err != nil {
			return 0, false, err
		}
	}
	old.Name = r.Service
	next := old.Deploy(spec, spec.Template.Digest(w.Store.Incarnation()), r.Author)
	if err := w.endSharedAccess(ctx, &tx, old, &next); err != nil {
		return 0, false, err
	}
	records.Put(&tx, job.KindJob, r.Service, version, next)
	err = tx.Commit(ctx, w.Store)
	return tx.Sequence, true, err
}

// endSharedAccess ensures that no run has an attachment that next takes from a team, once tx has committed. It drops the
// earlier templates that have one, which runs could still use, and fails if an open run has one.
func (w *Writer) endSharedAccess(ctx context.Context, tx *records.Tx, old job.Job, next *job.Job) error {
	kept := next.Spec.Template.Attachments()
	for _, a := range slices.Concat(old.Spec.Template.Attachments(), old.EffectiveSpec().Template.Attachments()) {
		if w.IsShared == nil || slices.Contains(kept, a) {
			continue
		}
		if shared, err := w.IsShared(ctx, next.Name, next.Tenant, a); err != nil {
			return err
		} else if !shared {
			continue
		}
		has := func(t service.Template) bool { return slices.Contains(t.Attachments(), a) }
		d := &next.Deployment
		if i := slices.IndexFunc(d.Earlier, func(e job.EarlierTemplate) bool { return has(e.Template) }); i >= 0 {
			d.Earlier = d.Earlier[:i]
		}
		// Every new run changes the status, so it is read first.
		_, version, _, err := records.Get(ctx, w.Store, job.KindStatus, next.Name)
		runs, listErr := records.List(ctx, w.Store, job.KindRun, next.Name+"/")
		if err := cmp.Or(err, listErr); err != nil {
			return err
		}
		if i := slices.IndexFunc(runs, func(r job.Run) bool { return r.Open() && has(r.Spec.Template) }); i >= 0 {
			return errcode.New(errcode.Conflict, "wait for it, or run `fairlead job cancel "+next.Name+"`; nothing was changed",
				"cannot remove %s %s, which is shared with a team: run %s still has it", a.Kind, a.Name, runs[i].Name).WithReason("AttachmentInUse")
		}
		if check := (store.Check{Key: records.Key(job.KindStatus, next.Name), Version: version}); !slices.Contains(tx.Checks, check) {
			tx.Checks = append(tx.Checks, check)
		}
	}
	return nil
}
