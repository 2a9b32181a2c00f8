package desired

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Release calls stage, and makes the deploys that it requests in each of the applications a release. Invalid
// names are ignored. ctx must have a transaction, so that no deploy can start before it knows what to wait for.
// mayDeploy has the author's permissions. For APP-*, it says whether they cover every such name.
func (w *Writer) Release(ctx context.Context, applications []string, mayDeploy func(name string) (bool, error), stage func() error) (err error) {
	before := map[string]service.Application{}
	for _, name := range applications {
		if _, read := before[name]; !read && naming.IsDNSLabel(name) {
			if before[name], err = w.ReadApplication(ctx, name); err != nil {
				return err
			}
		}
	}
	if err := stage(); err != nil {
		return err
	}
	for name, old := range before {
		a, err := w.State.Application(ctx, name)
		if err != nil {
			return err
		}
		scope, err := releaseScope(name, a, mayDeploy)
		if err != nil {
			return err
		}
		members, err := a.StartRelease(old, scope)
		for _, m := range members {
			err = cmp.Or(err, w.storeRelease(ctx, m, a.Hold(m)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// releaseScope returns the [service.Release.Scope] for an author.
func releaseScope(name string, a service.Application, mayDeploy func(string) (bool, error)) (scope []string, _ error) {
	if all, err := mayDeploy(name + "-*"); all || err != nil {
		return nil, err
	}
	for _, m := range a {
		if ok, err := mayDeploy(m.Name); err != nil {
			return nil, err
		} else if ok {
			scope = append(scope, m.Name)
		}
	}
	return scope, nil
}

// ReadApplication returns an application's workloads, and makes the transaction in ctx conditional on their
// requested state.
func (w *Writer) ReadApplication(ctx context.Context, name string) (service.Application, error) {
	a, err := w.State.Application(ctx, name)
	if err != nil || len(a) == 0 {
		return nil, err
	}
	var tx records.Tx
	for _, m := range a {
		if m.Template.Kind == workload.JobWorkload {
			tx.RequireVersion(job.KindJob, m.Name, m.Version)
		} else {
			tx.RequireVersion(service.KindDesired, m.Name, m.Version)
		}
	}
	return a, tx.Commit(ctx, w.Store)
}

// storeRelease adds m's release to the generation that the transaction has just written.
func (w *Writer) storeRelease(ctx context.Context, m *service.Member, h service.Hold) error {
	if m.Template.Kind != workload.JobWorkload {
		return w.annotate(ctx, m.Name, func(d *service.Desired) { d.Release = m.Release })
	}
	return w.updateJob(ctx, m.Name, func(j job.Job) (job.Job, error) {
		j.Deployment.Release = m.Release
		j, _ = j.Obey(h)
		return j, nil
	})
}

// annotate changes a service's desired state without starting a generation.
func (w *Writer) annotate(ctx context.Context, name string, edit func(*service.Desired)) error {
	d, version, err := w.State.Desired(ctx, name)
	if err != nil {
		return err
	}
	edit(&d)
	var tx records.Tx
	tx.Essential = true
	records.Put(&tx, service.KindDesired, name, version, d)
	return tx.Commit(ctx, w.Store)
}

// updateJob stores the record that modify returns for an existing job.
func (w *Writer) updateJob(ctx context.Context, name string, modify func(job.Job) (job.Job, error)) error {
	old, version, found, err := records.Get(ctx, w.Store, job.KindJob, name)
	if err != nil || !found {
		return cmp.Or[error](err, errcode.New(errcode.NotFound, "to list jobs, run: fairlead get jobs", "job %q not found", name))
	}
	next, err := modify(old)
	if err != nil {
		return err
	}
	var tx records.Tx
	if t := next.Spec.Template; !t.Equal(old.Spec.Template) {
		if err := w.checkPreviews(ctx, preview.Workload{Name: name, Template: t}); err != nil {
			return err
		}
		if err := cmp.Or(next.Spec.Validate(), w.Secrets.Claim(ctx, &tx, t), w.claimVolumes(ctx, &tx, name, old.Spec.Template, t)); err != nil {
			return err
		}
	}
	tx.Essential = true
	records.Put(&tx, job.KindJob, name, version, next)
	return tx.Commit(ctx, w.Store)
}

// RetryJob resumes a job whose new template has failed.
func (w *Writer) RetryJob(ctx context.Context, r Request) error {
	return w.updateJob(ctx, r.Service, func(j job.Job) (job.Job, error) { return j.Retry(r.Author) })
}

// RenewSecrets makes the workloads in the plan of an application's rollback keep the current values of their secrets.
// One whose release changed nothing else is left as it is.
func (w *Writer) RenewSecrets(ctx context.Context, application string, plan []service.Undo) (err error) {
	var rotated []string
	for i := range plan {
		u := &plan[i]
		if u.KeptReason != "" || u.Back == 0 {
			continue
		}
		if u.Renewal, err = w.Secrets.Renew(ctx, u.Restored(), *u.History[0].Template); err != nil {
			return fmt.Errorf("%s: %w", u.Name, err)
		}
		if u.Renewal.Repeats(*u.History[0].Template) {
			u.KeptReason, rotated = service.KeptSecretsOnly, append(rotated, u.Renewal.Secrets...)
		}
	}
	if len(rotated) > 0 && !slices.ContainsFunc(plan, func(u service.Undo) bool { return u.KeptReason == "" }) {
		slices.Sort(rotated)
		return service.OnlySecretsError(application, slices.Compact(rotated))
	}
	return nil
}

// Undo performs one workload's part in the rollback of its application. It returns the generation to wait for, or zero.
func (w *Writer) Undo(ctx context.Context, u service.Undo, author service.Author) (int32, error) {
	var target service.Version
	if u.KeptReason == "" {
		target = u.History[u.Back]
		target.Template = new(u.Restored())
	}
	r := Request{Service: u.Name, Author: author}
	switch {
	case u.Template.Kind == workload.JobWorkload:
		return 0, w.updateJob(ctx, u.Name, func(j job.Job) (job.Job, error) {
			return j.Undo(u, cmp.Or(target.Template, u.Template).Digest(w.Store.Incarnation()), author), nil
		})
	case u.KeptReason != "":
		if u.State == service.MemberWaiting { // it would otherwise start with a release that no longer exists
			if _, err := w.Abort(ctx, r); err != nil && errcode.CodeOf(err) != errcode.Invalid {
				return 0, err
			}
		}
		return 0, w.annotate(ctx, u.Name, func(d *service.Desired) { d.KeptRelease = u.Undone })
	}
	return w.updateRollout(ctx, r, "rollback of the application to "+target.Revision, func(c *change, s rolloutState) (service.Desired, error) {
		next := service.Rollback(*c.oldState, s.catalog, service.RollbackChoice{Revision: target.Revision}, s.revisions)
		next = next.WithRenewal(u.Renewal, *c.oldState, target.Revision, s.revisions)
		next.Release = u.Next
		if !slices.ContainsFunc(s.revisions, func(r service.Revision) bool { return r.Name == target.Revision }) {
			return next, errcode.New(errcode.Conflict, "run the rollback again", "revision %s has just been deleted", target.Revision)
		}
		return next, cmp.Or(w.checkIdentity(ctx, next), w.Secrets.Claim(ctx, &c.Tx, next.Template), next.Validate())
	})
}

// checkTakeover refuses to move a workload from one application to another, whose names may overlap.
func checkTakeover(name string, current, requested workload.Template) error {
	if have, want := current.Application, requested.Application; have != "" && want != "" && have != want {
		return errcode.New(errcode.Exists, "rename the workload or application "+want,
			"%s belongs to application %s, so application %s cannot use that name", name, have, want)
	}
	return nil
}
