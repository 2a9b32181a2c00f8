package api

import (
	"cmp"
	"context"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// checkJoin requires a permission for every workload of an application to add one to it. Their deployers would
// otherwise include it in their releases, and then wait for it or fail with it. The first one needs a permission
// for all possible ones, because it could get the later ones' calls by short name.
func (p *permissions) checkJoin(ctx context.Context, application string, loadCurrent func() (service.Desired, error)) error {
	if !naming.IsDNSLabel(application) || p.grants.Allow(rbac.DeployServices, rbac.Object{Name: application + "-*"}) {
		return nil
	}
	if current, err := loadCurrent(); err != nil || current.Template.Application == application {
		return err
	}
	members, err := (&state.Reader{Store: p.store}).Application(ctx, application)
	ok := len(members) > 0
	for i := 0; i < len(members) && ok && err == nil; i++ {
		ok, err = p.allows(ctx, rbac.DeployServices, members[i].Name)
	}
	if ok || err != nil {
		return err
	}
	denial := p.denied(rbac.DeployServices, "for every workload of application "+application)
	denial.Hint = "use another application or none, or ask someone who may deploy " + application + "-* to add the workload"
	return denial
}

// checkAccountRemoval requires RunAsRoot to disturb m's release if that gives up an account, which its failure would keep.
func (p *permissions) checkAccountRemoval(m *service.Member) error {
	if !m.RemovesAccount() || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	return p.deniedDuringRemoval("to interrupt the release that removes the account of " + m.Name)
}

func (p *permissions) deniedDuringRemoval(scope string) error {
	err := p.denied(rbac.RunAsRoot, scope)
	err.Hint = "wait until that release has finished, or ask an administrator"
	return err
}

// checkJobInterruption is [permissions.checkInterruption] for a job. Once its new template has failed, a fix may be deployed.
func (p *permissions) checkJobInterruption(ctx context.Context, name string) error {
	if naming.CheckServiceName(name) != nil || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	j, version, _, err := records.Get(ctx, p.store, job.KindJob, name)
	return cmp.Or(err, p.checkAccountRemoval(j.Member(version)))
}

// checkCancel authorizes canceling a run, or all runs of a job. Canceling a run on deploy fails its release.
func (p *permissions) checkCancel(ctx context.Context, target string) error {
	name := target
	if job.IsRunName(target) {
		name = job.JobOf(target)
	}
	if naming.CheckServiceName(name) != nil || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	if name != target {
		// A run that does not exist yet may be the run on deploy by the time that it is canceled.
		r, _, found, err := records.Get(ctx, p.store, job.KindRun, job.Run{Job: name, Name: target}.Key())
		if err != nil || found && r.DeployDigest == "" {
			return err
		}
	}
	return cmp.Or(p.checkJobInterruption(ctx, name), p.checkDependents(ctx, name))
}

// checkDependents requires RunAsRoot to change a workload while the removal of another one's account depends on it.
func (p *permissions) checkDependents(ctx context.Context, name string) error {
	if naming.CheckServiceName(name) != nil || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	j, _, _, err := records.Get(ctx, p.store, job.KindJob, name)
	d, _, _, desiredErr := records.Get(ctx, p.store, service.KindDesired, name)
	application := cmp.Or(j.Spec.Template.Application, d.Template.Application)
	// A workload with a corrupt record is not a member, and must remain deletable.
	if err := cmp.Or(records.IgnoreCorrupt(err), records.IgnoreCorrupt(desiredErr)); err != nil || application == "" {
		return err
	}
	members, err := (&state.Reader{Store: p.store}).Application(ctx, application)
	if err != nil || !members.AccountRemovalNeeds(name) {
		return err
	}
	return p.deniedDuringRemoval("to change " + name + " while a release that removes an account depends on it")
}
