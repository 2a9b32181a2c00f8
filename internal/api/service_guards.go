package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file refuses changes that are allowed, but probably have an effect that their author does not expect.

// checkUnforcedDeploy checks a deploy, unless it is forced. declared lists the secrets that come with it.
func (d *deps) checkUnforcedDeploy(ctx context.Context, req *pb.DeployRequest, declared ...string) error {
	name := req.GetService()
	if req.GetForce() || naming.CheckServiceName(name) != nil {
		return nil
	}
	next := templatepb.TemplateFromProto(req.GetTemplate())
	p, _, _, _ := records.Get(ctx, d.Store, policy.Kind, name) // a corrupt one hides the service
	if err := d.checkTemplateEnforces(ctx, name, next, p.Paths); err != nil {
		return err
	}
	current, _, found, _ := records.Get(ctx, d.Store, service.KindDesired, name) // the deploy reports an error
	if !found || current.Deleted {
		return nil
	}
	err := cmp.Or(d.checkReattachment(ctx, current, next), d.checkServiceSecrets(ctx, name, next, declared), d.checkMTLSTraffic(ctx, name, req.GetTraffic()))
	if err == nil && next.MTLS && !current.Template.MTLS {
		err = d.checkMTLSClients(ctx, name)
	}
	return err
}

// checkReattachment refuses an attachment that a deploy has removed from a revision that still serves, if that gives it back
// to a team. The team can cause a rollback, after which the next deploy starts from that revision's template.
func (d *deps) checkReattachment(ctx context.Context, current service.Desired, next workload.Template) error {
	if !slices.ContainsFunc(next.Attachments(), func(a workload.Attachment) bool { return !slices.Contains(current.Attachments, a) }) {
		return nil
	}
	c, revisions := d.readRevisions(ctx, current.Service)
	for _, a := range current.Reattached(next, c, revisions) {
		if shared, err := d.isShared(ctx, current.Service, current.Tenant, a); err != nil {
			return err
		} else if shared {
			return errcode.New(errcode.Conflict, "remove it again or, to share it, add --force",
				"an earlier deploy removed %s %s from %s, and this one would give it back to users who may not use it otherwise",
				a.Kind, a.Name, current.Service).WithReason("Reattached")
		}
	}
	return nil
}

// isShared reports whether someone who may deploy a workload lacks the permission for a. That includes tenant, the last scoped
// user who changed it, whose code may still be running after their role has been taken away.
func (d *deps) isShared(ctx context.Context, workload, tenant string, a workload.Attachment) (bool, error) {
	team := func(grants ...rbac.Grant) *permissions {
		return &permissions{authorizer: d.authorizer, grants: grants, owners: map[string]string{}}
	}
	all, err := users.AllGrants(ctx, d.Store)
	shared := slices.ContainsFunc(all, func(g rbac.Grant) bool {
		return team(g).check(ctx, rbac.DeployServices, workload) == nil && team(g).checkAttachment(ctx, a) != nil
	})
	if shared || err != nil || tenant == "" {
		return shared, err
	}
	grants, err := users.GrantsOf(ctx, d.Store, tenant)
	return team(grants...).checkAttachment(ctx, a) != nil, err
}

// checkServiceSecrets applies checkLostVariables to the secrets whose latest version belongs to a revision that does not serve.
func (d *deps) checkServiceSecrets(ctx context.Context, name string, next workload.Template, declared []string) error {
	return d.checkLostVariables(ctx, next, declared, func(latest workload.SecretSelector) bool {
		c, revisions := d.readRevisions(ctx, name)
		return slices.ContainsFunc(revisions, func(r service.Revision) bool {
			return !c.Serves(r.Name) && slices.Contains(r.Template.SecretSelectors(), latest)
		})
	})
}

// checkJobSecrets applies checkLostVariables to a job whose last release has failed or been rolled back.
func (d *deps) checkJobSecrets(ctx context.Context, name string, next workload.Template, declared ...string) error {
	return d.checkLostVariables(ctx, next, declared, func(workload.SecretSelector) bool {
		j, _, _, _ := records.Get(ctx, d.Store, job.KindJob, name) // the deploy reports an error
		return j.Deployment.Release.Rollback || j.FailedWithRelease()
	})
}

// checkLostVariables refuses to take variables from an inherited template because an abandoned release has changed their secret.
// A Compose file sets the secret and the program together, but only the program is rolled back.
func (d *deps) checkLostVariables(ctx context.Context, t workload.Template, declared []string, abandoned func(workload.SecretSelector) bool) error {
	for _, ref := range t.ResolvedSecrets() {
		if !ref.AllKeys || ref.Version != 0 || ref.Path != "" || slices.Contains(declared, ref.Name) {
			continue
		}
		s, _ := d.Secrets.Get(ctx, ref.Name) // the deploy reports an error
		if lost := s.KeysLostSince(ref.ResolvedVersion); len(lost) > 0 && abandoned(workload.SecretSelector{Name: ref.Name, Version: s.Latest}) {
			hint := fmt.Sprintf("apply a file that sets it, or choose its version: --secret-env %s:%d keeps them, and --secret-env %[1]s does not",
				ref.Name, ref.ResolvedVersion)
			return errcode.New(errcode.Conflict, hint, "secret %s was changed for a release that failed or was rolled back, and no longer has %s",
				ref.Name, strings.Join(lost, ", ")).WithReason("SecretAbandoned")
		}
	}
	return nil
}

// readRevisions returns a service's catalog and revisions. The change that is being checked reports an unreadable record.
func (d *deps) readRevisions(ctx context.Context, name string) (service.Catalog, []service.Revision) {
	c, _, _, _ := records.Get(ctx, d.Store, service.KindCatalog, name)
	revisions, _ := d.state.Revisions(ctx, name)
	return c, revisions
}

// checkMTLSTraffic applies checkMTLSClients to a traffic split that moves a share from plaintext to mutual TLS.
func (d *deps) checkMTLSTraffic(ctx context.Context, name string, traffic []*pb.TrafficTarget) error {
	if len(traffic) == 0 || naming.CheckServiceName(name) != nil {
		return nil
	}
	c, revisions := d.readRevisions(ctx, name)
	gain := 0
	for _, r := range revisions {
		if !r.Template.MTLS {
			continue
		}
		gain -= service.PercentOf(c.Traffic, r.Name)
		for _, t := range traffic {
			target := service.ResolveAlias(revisions, t.GetRevision())
			if target == r.Name || cmp.Or(target, service.LatestRevision) == service.LatestRevision && r.Name == c.Latest {
				gain += int(t.GetPercent())
			}
		}
	}
	if gain <= 0 {
		return nil
	}
	return d.checkMTLSClients(ctx, name)
}

// checkMTLSClients is checkPlaintextClients, unless the region requires mutual TLS anyway.
func (d *deps) checkMTLSClients(ctx context.Context, name string) error {
	if required, err := d.state.RequiresMTLS(ctx); required || err != nil {
		return err
	}
	return d.checkPlaintextClients(ctx, name)
}

// checkPlaintextClients returns an error if the service may have a client or sink that cannot use mutual TLS.
func (d *deps) checkPlaintextClients(ctx context.Context, name string) error {
	if !d.Leader.Leading() {
		return errcode.New(errcode.Unavailable, "send the request to the leader, or add --force",
			"cannot turn on mTLS: only the leader knows whether every client can use it").WithReason(rpcauth.ReasonLeaderRequired)
	}
	sinks, err := d.defaults.Sinks()
	return cmp.Or(err, d.defaults.MTLS.CheckClients(ctx, sinks, name))
}

// checkDeployedClients applies checkPlaintextClients if the service's deployed instances use mutual TLS.
func (d *deps) checkDeployedClients(ctx context.Context, name string) error {
	current, _, _, _ := records.Get(ctx, d.Store, service.KindDesired, name)
	c, revisions := d.readRevisions(ctx, name)
	if !current.Template.MTLS && !slices.ContainsFunc(revisions, func(r service.Revision) bool { return r.Template.MTLS && c.Serves(r.Name) }) {
		return nil
	}
	return d.checkPlaintextClients(ctx, name)
}
