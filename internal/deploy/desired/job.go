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
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// DeployJob creates or replaces the job named r.Service. It returns the version of the job's record,
// and whether that record is new.
func (w *Writer) DeployJob(ctx context.Context, r Request, spec job.Spec) (version uint64, changed bool, err error) {
	if spec, err = w.completeJob(ctx, r, spec); err != nil {
		return 0, false, err
	}
	defer w.Artifacts.PauseGC()()
	err = retryOnConflict(func() (err error) {
		version, changed, err = w.tryDeployJob(ctx, r, spec)
		return err
	})
	return version, changed, err
}

// completeJob is like [Writer.complete] for a job.
func (w *Writer) completeJob(ctx context.Context, r Request, spec job.Spec) (_ job.Spec, err error) {
	spec.Template.Kind = workload.JobWorkload
	if err := cmp.Or(naming.CheckServiceName(r.Service), service.CheckApplication(r.Service, spec.Template.Application), spec.Validate()); err != nil {
		return spec, err
	}
	if spec.DependsOn, err = service.NormalizeDependencies(r.Service, spec.Template.Application, spec.DependsOn); err != nil {
		return spec, err
	}
	if job.IsRunName(r.Service) {
		return spec, errcode.New(errcode.Invalid, "choose a name that does not end in a hyphen and five or more digits, or a time",
			"the name %s is reserved for a run of the job %s", r.Service, job.JobOf(r.Service))
	}
	err = w.completeTemplate(ctx, r, &spec.Template)
	return spec, err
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
	if err := w.checkPreviews(ctx, preview.Workload{Name: r.Service, Template: spec.Template, Scheduled: spec.Schedule.Cron != ""}); err != nil {
		return 0, false, err
	}
	if spec.Template, err = w.Secrets.Resolve(ctx, spec.Template); err != nil {
		return 0, false, err
	}
	var tx records.Tx
	if found { // even if nothing changes, because a rollback may have removed the attachment
		if err := w.checkOpenRuns(ctx, &tx, old, spec.Template); err != nil {
			return 0, false, err
		}
	}
	if found && old.Spec.Equal(spec) && old.Deployment.Stage != job.StageFailed {
		return version, false, nil
	}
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
	if !found || !old.Spec.Template.Equal(spec.Template) {
		old.UserNumber = service.UserNumberChosenBy(old.UserNumber, r.Author, spec.Template)
		if err := w.checkConfinement(ctx, spec.Template, old.UserNumber); err != nil {
			return 0, false, err
		}
	}
	old.Name, old.UserNumber = r.Service, withWorkloadUID(old.UserNumber)
	next := old.Deploy(spec, spec.Template.Digest(w.Store.Incarnation()), r.Author)
	if err := w.dropSharedTemplates(ctx, &next); err != nil {
		return 0, false, err
	}
	records.Put(&tx, job.KindJob, r.Service, version, next)
	err = tx.Commit(ctx, w.Store)
	return tx.Sequence, true, err
}

// checkOpenRuns fails if an open run has an attachment that t lacks, and that a team has only through the job. It makes tx
// conditional on no run being added meanwhile.
func (w *Writer) checkOpenRuns(ctx context.Context, tx *records.Tx, old job.Job, t workload.Template) error {
	_, version, _, err := records.Get(ctx, w.Store, job.KindStatus, old.Name) // first, because every new run changes it
	runs, listErr := records.List(ctx, w.Store, job.KindRun, old.Name+"/")
	if err := cmp.Or(err, listErr); err != nil {
		return records.IgnoreCorrupt(err)
	}
	for _, r := range slices.DeleteFunc(runs, func(r job.Run) bool { return !r.Open() }) {
		if a, err := w.sharedBeyond(ctx, old.Name, r.Spec.Template, t, r.Tenant, old.Tenant); err != nil {
			return err
		} else if a != nil {
			return errcode.New(errcode.Conflict, "wait for it, or run `fairlead job cancel "+old.Name+"`; nothing was changed",
				"cannot remove %s %s, which is shared with a team: run %s still has it", a.Kind, a.Name, r.Name).WithReason("AttachmentInUse")
		}
	}
	if len(old.EffectiveSpec().Template.AccessBeyond(t)) > 0 {
		tx.RequireVersion(job.KindStatus, old.Name, version)
	}
	return nil
}

// dropSharedTemplates removes the earlier templates from the first that has an attachment which j now lacks, and that a team had only
// through j. Runs could otherwise still use it.
func (w *Writer) dropSharedTemplates(ctx context.Context, j *job.Job) error {
	for i, earlier := range j.Deployment.Earlier {
		if a, err := w.sharedBeyond(ctx, j.Name, earlier.Template, j.Spec.Template, j.Tenant); a != nil || err != nil {
			j.Deployment.Earlier = j.Deployment.Earlier[:i]
			return err
		}
	}
	return nil
}

// sharedBeyond returns an attachment of old that next lacks and that is shared with a team or one of the tenants, or nil.
func (w *Writer) sharedBeyond(ctx context.Context, workload string, old, next workload.Template, tenants ...string) (*workload.Attachment, error) {
	for _, a := range old.Attachments() {
		if w.IsShared == nil || slices.Contains(next.Attachments(), a) {
			continue
		}
		for _, tenant := range tenants {
			if shared, err := w.IsShared(ctx, workload, tenant, a); shared || err != nil {
				return &a, err
			}
		}
	}
	return nil, nil
}
