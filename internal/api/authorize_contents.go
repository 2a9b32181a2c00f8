package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/external/sourcelist"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// checkContents authorizes the parts of a request that reach beyond the object that it names.
func (p *permissions) checkContents(ctx context.Context, request any) error {
	switch request.(type) {
	case *fairleadv1.DeployRequest, *fairleadv1.DeployJobRequest, *fairleadv1.DeleteServiceRequest, *fairleadv1.DeleteJobRequest,
		*fairleadv1.SetTrafficRequest, *fairleadv1.RollbackServiceRequest, *fairleadv1.AbortServiceRequest, *fairleadv1.PauseServiceRequest,
		*fairleadv1.RestartServiceRequest:
		if err := p.checkDependents(ctx, cmp.Or(stringField(request, "service"), stringField(request, "job"))); err != nil {
			return err
		}
	}
	switch m := request.(type) {
	case *fairleadv1.DeployRequest:
		return p.checkDeploy(ctx, m)
	case *fairleadv1.DeployJobRequest:
		if err := cmp.Or(p.checkCreate(ctx, m.GetJob(), m.GetExpectedGeneration() == 0), p.checkJobInterruption(ctx, m.GetJob())); err != nil {
			return err
		}
		return p.checkTemplate(ctx, m.GetSpec().GetTemplate(), func() (service.Desired, error) {
			j, _, _, err := records.Get(ctx, p.store, job.KindJob, m.GetJob())
			if j.Generation < m.GetExpectedGeneration() {
				return service.Desired{}, err
			}
			return requestedBy(j), err
		})
	case *fairleadv1.CancelRunRequest:
		return p.checkCancel(ctx, m.GetRun())
	case *fairleadv1.RunJobRequest:
		return p.checkRun(ctx, m)
	case *fairleadv1.RegisterRequest:
		return p.checkConsulTags(nil, m.GetTags())
	case *fairleadv1.SetTrafficRequest:
		targets := slices.AppendSeq(revisionNames(m.GetTraffic()), maps.Values(m.GetTags()))
		return p.checkRevisions(ctx, m.GetService(), targets, p.checkReturn)
	case *fairleadv1.RollbackServiceRequest:
		if target := cmp.Or(m.GetTo(), m.GetExpectedRevision()); target != "" || !m.GetDryRun() { // a dry run finds the target
			return p.checkRevisions(ctx, m.GetService(), []string{cmp.Or(target, anyRevision)}, p.checkReturn)
		}
	case *fairleadv1.AbortServiceRequest:
		return p.checkInterruption(ctx, m.GetService(), true)
	case *fairleadv1.PauseServiceRequest:
		return p.checkInterruption(ctx, m.GetService(), false)
	}
	return nil
}

// requestedBy returns the template and attachments of a job's last deploy.
func requestedBy(j job.Job) service.Desired {
	return service.Desired{Template: j.Spec.Template, Attachments: j.Spec.Template.Attachments()}
}

// checkRun authorizes a run, which uses the job's previous template until the new one is in effect.
func (p *permissions) checkRun(ctx context.Context, m *fairleadv1.RunJobRequest) error {
	if len(m.GetEnv()) == 0 && p.deploysAnything() {
		return nil
	}
	j, _, _, err := records.Get(ctx, p.store, job.KindJob, m.GetJob())
	t := j.EffectiveSpec().Template
	if len(m.GetEnv()) > 0 { // variables such as LD_PRELOAD choose the code that a program runs
		err = cmp.Or(err, p.checkAccount(j.Spec.Template), p.checkAccount(t))
	}
	return cmp.Or(err, p.checkAttachments(ctx, t, func() (service.Desired, error) { return requestedBy(j), nil }))
}

// checkConsulTags keeps a scoped user from adding tags. Proxies such as Traefik read them as routes for any host name.
func (p *permissions) checkConsulTags(old, tags []string) error {
	if p.deploysAnything() || !slices.ContainsFunc(tags, func(tag string) bool { return !slices.Contains(old, tag) }) {
		return nil
	}
	err := p.denied(rbac.DeployServices, "for every service, which adding a Consul tag needs")
	err.Hint = "ask an administrator to add it to the service's consulTags"
	return err
}

// checkSettings authorizes the fields of a service's settings that reach beyond the service.
func (p *permissions) checkSettings(ctx context.Context, name string, oldSpec, newSpec proto.Message) error {
	if _, ok := oldSpec.(*fairleadv1.ExportSpec); ok {
		return p.checkVacantName(ctx, name, false)
	}
	old, ok := oldSpec.(*fairleadv1.ServiceSettings)
	if !ok {
		return nil
	}
	spec := newSpec.(*fairleadv1.ServiceSettings)
	if owner := spec.GetPolicy().GetOwner(); !p.grants.Allow(rbac.DeployServices, rbac.Object{Name: name, Owner: owner}) {
		err := p.denied(rbac.DeployServices, fmt.Sprintf("for the owner %q", owner))
		err.Hint = "keep the current owner in the policy, or ask an administrator to change it"
		return err
	}
	owner, err := ownership.Owner(ctx, p.store, name)
	// Static endpoints can be any address, including those of other teams' instances.
	if !sourcelist.SameSelections(old, spec, false) || spec == nil && owner == ownership.Static {
		if err := p.check(ctx, rbac.OperateCluster, ""); err != nil {
			return fmt.Errorf("cannot change its endpoints: %w", err)
		}
	}
	// An alias can be any name, including one by which programs call another service.
	if slices.ContainsFunc(spec.GetAliases(), func(alias string) bool { return !slices.Contains(old.GetAliases(), alias) }) {
		if err := p.check(ctx, rbac.OperateCluster, ""); err != nil {
			return fmt.Errorf("cannot add an alias: %w", err)
		}
	}
	if err := p.checkConsulTags(old.GetConsulTags(), spec.GetConsulTags()); err != nil {
		return err
	}
	if !sourcelist.SameSelections(old, spec, true) || spec == nil && (owner == ownership.Orchestrator || old == nil && owner == ownership.Sources) {
		if err := p.check(ctx, rbac.ConfigureCluster, ""); err != nil {
			return fmt.Errorf("cannot change its sources: %w", err)
		}
	}
	if err != nil || spec != nil && proto.Equal(old, spec) {
		return err
	}
	inherited := spec.GetExposure() != nil || spec.GetPolicy().GetFailover() != nil
	return cmp.Or(p.checkVacantName(ctx, name, inherited), p.checkHostNames(ctx, name, spec.GetExposure().GetHostNames()))
}

// checkVacantName authorizes any change to a name that has no service. The first service to take the name gets its
// settings. If those have failover, or the change concerns that or an exposure (inherited), it needs OperateCluster.
func (p *permissions) checkVacantName(ctx context.Context, name string, inherited bool) error {
	if p.grants.Allow(rbac.OperateCluster, rbac.Object{}) || naming.CheckServiceName(name) != nil {
		return nil
	}
	if vacant, failover, err := ownership.IsVacant(ctx, p.store, name); err != nil || !vacant || !failover && !inherited {
		return err
	}
	err := p.denied(rbac.OperateCluster, "to configure "+name+", which is not a service in this region")
	err.Hint = "create the service first, or ask an operator to make this change"
	return err
}

func (p *permissions) checkDeploy(ctx context.Context, m *fairleadv1.DeployRequest) error {
	if err := naming.CheckServiceName(m.GetService()); err != nil {
		return err
	}
	d, _, found, err := records.Get(ctx, p.store, service.KindDesired, m.GetService())
	if err != nil {
		return err
	}
	// The deploy can succeed only at its expected generation, which must not be a later one than d.
	replaces := found && !d.Deleted && d.Generation >= m.GetExpectedGeneration() && m.GetExpectedGeneration() != 0
	if !replaces {
		d = service.Desired{}
	}
	return cmp.Or(
		p.checkCreate(ctx, m.GetService(), !replaces),
		p.checkHostNames(ctx, m.GetService(), m.GetHostNames()),
		p.checkRevisions(ctx, m.GetService(), revisionNames(m.GetTraffic()), p.checkReturn),
		p.checkInterruption(ctx, m.GetService(), false),
		p.checkTemplate(ctx, m.GetTemplate(), func() (service.Desired, error) { return d, nil }),
	)
}

// checkCreate requires a grant for the name of a new workload. An owner's grant is not enough, because
// a new workload has no owner.
func (p *permissions) checkCreate(ctx context.Context, name string, creates bool) error {
	if creates && !p.grants.Allow(rbac.DeployServices, rbac.Object{Name: name}) {
		return p.denied(rbac.DeployServices, "to create "+name)
	}
	if !creates || p.grants.Allow(rbac.OperateCluster, rbac.Object{}) {
		return nil
	}
	// The workload would share an identity, and so all its access, with the binding's pods or tasks.
	if bound, err := enrollment.IsBound(ctx, p.store, name); err != nil || !bound {
		return err
	}
	err := p.denied(rbac.OperateCluster, "to create "+name+", whose identity is bound to another workload")
	err.Hint = "choose another name, or ask an administrator to create the workload or delete the identity binding"
	return err
}

var attachmentPermissions = map[string]rbac.Permission{
	workload.AttachedSecret: rbac.ReadSecrets, workload.AttachedPullSecret: rbac.ReadSecrets,
	workload.AttachedVolume: rbac.DeployServices, workload.AttachedQueue: rbac.WriteQueues,
}

func (p *permissions) checkAttachment(ctx context.Context, a workload.Attachment) error {
	return p.check(ctx, attachmentPermissions[a.Kind], strings.TrimPrefix(a.Name, service.BucketVolumePrefix))
}

// checkTemplate authorizes the template of a deploy. loadCurrent returns the previous one.
func (p *permissions) checkTemplate(ctx context.Context, m *fairleadv1.Template, loadCurrent func() (service.Desired, error)) error {
	t := templatepb.TemplateFromProto(m)
	return cmp.Or(p.checkAccount(t), p.checkAccess(ctx, t, loadCurrent))
}

// checkAccess authorizes what a workload would have access to. The caller needs no permission for
// the application, attachments and registry that it has now, which loadCurrent returns. That lets an
// administrator share a secret with another team's service.
func (p *permissions) checkAccess(ctx context.Context, t workload.Template, loadCurrent func() (service.Desired, error)) error {
	if err := p.checkJoin(ctx, t.Application, loadCurrent); err != nil {
		return err
	}
	for _, registry := range p.localRegistries(t) {
		if p.grants.Allow(rbac.OperateCluster, rbac.Object{}) {
			break
		}
		if current, err := loadCurrent(); err != nil {
			return err
		} else if !slices.Contains(p.localRegistries(current.Template), registry) {
			err := p.denied(rbac.OperateCluster, "to use the loopback registry "+registry)
			err.Hint = "use another registry, or ask an administrator to start the control plane and hosts with --insecure-registry " + registry
			return err
		}
	}
	if err := p.checkHostAccess(t, loadCurrent); err != nil {
		return err
	}
	return p.checkAttachments(ctx, t, loadCurrent)
}

// checkHostAccess requires OperateCluster for host access that the workload lacks now, because what that reaches
// belongs to the machine and to no scope.
func (p *permissions) checkHostAccess(t workload.Template, loadCurrent func() (service.Desired, error)) error {
	if len(t.HostAccess) == 0 || p.grants.Allow(rbac.OperateCluster, rbac.Object{}) {
		return nil
	}
	current, err := loadCurrent()
	if err != nil {
		return err
	}
	for _, kind := range t.HostAccess {
		if !current.Template.HasHostAccess(kind) {
			denial := p.denied(rbac.OperateCluster, "to give a workload the host access "+kind)
			denial.Hint = "ask an operator or an administrator to deploy it once with --host-access"
			return denial
		}
	}
	return nil
}

// checkAttachments requires a permission for each of t's attachments that the workload's last deploy lacks.
func (p *permissions) checkAttachments(ctx context.Context, t workload.Template, loadCurrent func() (service.Desired, error)) error {
	for _, a := range t.Attachments() {
		denial := p.checkAttachment(ctx, a)
		if denial == nil {
			continue
		}
		if current, err := loadCurrent(); err != nil {
			return err
		} else if !slices.Contains(current.Attachments, a) {
			return fmt.Errorf("cannot use %s %s: %w", a.Kind, a.Name, denial)
		}
	}
	return nil
}

// localRegistries returns the loopback registries of t's images.
func (p *permissions) localRegistries(t workload.Template) (registries []string) {
	for _, c := range t.Containers() {
		if registry := p.registry.LocalRegistry(c.Container.Image); registry != "" {
			registries = append(registries, registry)
		}
	}
	return registries
}

// checkAccount requires RunAsRoot for a process that runs under a chosen account. Only the host knows
// what that account can do, so every account is treated like root.
func (p *permissions) checkAccount(t workload.Template) error {
	if t.Account() == "" || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	err := p.denied(rbac.RunAsRoot, "to run a process as the user "+t.User)
	err.Hint = "let the host choose the user with --user '', or ask an administrator to make this change"
	return err
}

// anyRevision stands for a revision that is chosen after the request has been authorized.
const anyRevision = "*"

func revisionNames(traffic []*fairleadv1.TrafficTarget) []string {
	return wire.MapSlice(traffic, (*fairleadv1.TrafficTarget).GetRevision)
}

// checkInterruption checks the revisions that a deploy, pause or abort may keep in service or give traffic back to:
// those that have traffic, the baseline of a rollout that is still taking steps and, for an abort, the latest
// revision, whose template it restores. Once the release that was to replace them has failed, a fix may be deployed.
func (p *permissions) checkInterruption(ctx context.Context, name string, abort bool) error {
	if naming.CheckServiceName(name) != nil || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	c, _, _, err := records.Get(ctx, p.store, service.KindCatalog, name)
	d, _, _, desiredErr := records.Get(ctx, p.store, service.KindDesired, name)
	sagas, sagasErr := records.List(ctx, p.store, service.KindSaga, name+".")
	var targets []string
	check := p.checkFormerAccount
	if abort {
		targets, check = append(targets, c.Latest), p.checkReturn
	}
	failed := func(r saga.Record) bool { return r.Kind == service.WorkDeploy && d.BlockedBy(r) }
	if !slices.ContainsFunc(sagas, failed) && !d.Deleted {
		for _, share := range c.Traffic {
			if share.Percent > 0 {
				targets = append(targets, share.Revision)
			}
		}
	}
	if c.Rollout.Phase == service.PhaseProgressing || abort && c.Rollout.SetsTraffic() {
		targets = append(targets, c.Rollout.Baseline)
	}
	return cmp.Or(err, desiredErr, sagasErr, p.checkRevisions(ctx, name, targets, check))
}

// checkRevisions applies check to the service's desired state and each revision that targets name.
func (p *permissions) checkRevisions(ctx context.Context, name string, targets []string,
	check func(context.Context, service.Desired, service.Revision) error,
) error {
	if len(targets) == 0 || p.grants.AllowAny(rbac.RunAsRoot) || naming.CheckServiceName(name) != nil {
		return nil
	}
	revisions, err := records.List(ctx, p.store, service.KindRevision, name+"-")
	d, _, _, desiredErr := records.Get(ctx, p.store, service.KindDesired, name)
	err = cmp.Or(err, desiredErr)
	revisions = slices.DeleteFunc(revisions, func(r service.Revision) bool { return r.Service != name })
	for _, r := range revisions {
		selects := func(t string) bool {
			return t == anyRevision || t == r.Name || service.ResolveAlias(revisions, t) == r.Name
		}
		if err == nil && slices.ContainsFunc(targets, selects) {
			err = check(ctx, d, r)
		}
	}
	return err
}

// checkReturn authorizes giving traffic to r. Otherwise a deployer could undo an administrator's removal of
// r's account, application or attachments.
func (p *permissions) checkReturn(ctx context.Context, d service.Desired, r service.Revision) error {
	if err := p.checkAccess(ctx, r.Template, func() (service.Desired, error) { return d, nil }); err != nil {
		return fmt.Errorf("cannot keep or return to %s: %w", r.Name, err)
	}
	return p.checkFormerAccount(ctx, d, r)
}

// checkFormerAccount requires RunAsRoot if r runs under an account that the service no longer has.
func (p *permissions) checkFormerAccount(_ context.Context, d service.Desired, r service.Revision) error {
	if p.checkAccount(r.Template) == nil || d.Template.Account() == r.Template.Account() {
		return nil
	}
	err := p.denied(rbac.RunAsRoot, "to keep or return to "+r.Name+", which runs as the user "+r.Template.User)
	err.Hint = "name another revision (with rollback, use --to), let the new revision take all traffic first, or ask an administrator"
	return err
}
