package desired

import (
	"cmp"
	"context"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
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
	records.Put(&tx, job.KindJob, r.Service, version, old.Deploy(spec, spec.Template.Digest(w.Store.Incarnation()), r.Author))
	err = tx.Commit(ctx, w.Store)
	return tx.Sequence, true, err
}
