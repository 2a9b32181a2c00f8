package api

import (
	"cmp"
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file refuses changes that are allowed, but probably have an effect that their author does not expect.

// checkUnforcedDeploy checks the deploy of an existing service, unless it is forced.
func (d *deps) checkUnforcedDeploy(ctx context.Context, req *pb.DeployRequest) error {
	name := req.GetService()
	if req.GetForce() || naming.CheckServiceName(name) != nil {
		return nil
	}
	current, _, found, _ := records.Get(ctx, d.Store, service.KindDesired, name) // the deploy reports an error
	if !found || current.Deleted {
		return nil
	}
	next := workloadpb.TemplateFromProto(req.GetTemplate())
	err := cmp.Or(d.checkReattachment(ctx, current, next), d.checkMTLSTraffic(ctx, name, req.GetTraffic()))
	if err == nil && next.MTLS && !current.Template.MTLS {
		err = d.checkMTLSClients(ctx, name)
	}
	return err
}

// checkReattachment refuses an attachment that a deploy has removed from a revision that still serves, if that gives it back
// to a team. The team can cause a rollback, after which the next deploy starts from that revision's template.
func (d *deps) checkReattachment(ctx context.Context, current service.Desired, next service.Template) error {
	for _, a := range next.Attachments() {
		if slices.Contains(current.Attachments, a) {
			continue
		}
		c, revisions := d.readRevisions(ctx, current.Service)
		kept := func(r service.Revision) bool { return c.Serves(r.Name) && slices.Contains(r.Template.Attachments(), a) }
		if !slices.ContainsFunc(revisions, kept) && !slices.Contains(current.Template.Attachments(), a) {
			continue
		}
		grants, err := users.AllGrants(ctx, d.Store)
		if err != nil {
			return err
		}
		for _, g := range grants {
			team := &permissions{authorizer: d.authorizer, grants: rbac.Grants{g}, owners: map[string]string{}}
			if team.check(ctx, rbac.DeployServices, current.Service) == nil && team.checkAttachment(ctx, a) != nil {
				return errcode.New(errcode.Conflict, "remove it again or, to share it, add --force",
					"an earlier deploy removed %s %s from %s, and this one would give it back to users who may not use it otherwise",
					a.Kind, a.Name, current.Service).WithReason("Reattached")
			}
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

// checkMTLSClients returns an error if the service may have a client or sink that cannot use mutual TLS, unless the region
// requires that anyway.
func (d *deps) checkMTLSClients(ctx context.Context, name string) error {
	if required, err := d.state.RequiresMTLS(ctx); required || err != nil {
		return err
	}
	if !d.Leader.Leading() {
		return errcode.New(errcode.Unavailable, "send the request to the leader, or add --force",
			"cannot turn on mTLS: only the leader knows whether every client can use it").WithReason(rpcauth.ReasonLeaderRequired)
	}
	sinks, err := d.defaults.Sinks()
	return cmp.Or(err, d.defaults.MTLS.CheckClients(ctx, sinks, name))
}
