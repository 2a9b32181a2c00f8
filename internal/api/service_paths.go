package api

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// This file stores a service's paths, and refuses the changes after which nothing could enforce them.

// Reasons for which paths are refused.
const (
	reasonInvalidPath     = "InvalidPath"
	reasonPathsUnenforced = "PathsNotEnforceable"
)

// nextPaths returns what to store for the paths of a spec.
func (h *serviceSettings) nextPaths(ctx context.Context, c *settingsChange, given []*pb.ServicePath, stored rules.Paths) (rules.Paths, error) {
	if samePaths(given, c.Old.GetPaths()) { // they may have lost their authentication service, which must not block other changes
		return stored, nil
	}
	compiled := workloadpb.CompilePaths(given)
	if len(compiled.Problems) > 0 {
		return nil, refuseRoute(reasonInvalidPath, compiled.Problems)
	}
	for _, ref := range compiled.References {
		if err := h.checkAuthenticator(ctx, ref, stored); err != nil {
			return nil, err
		}
	}
	if err := hashPasswords(compiled.Users, workloadpb.CompilePaths(c.Old.GetPaths()).Users); err != nil {
		return nil, err
	}
	next := workloadpb.CompilePaths(given).Entries
	if next.Encode() != stored.Encode() {
		h.awaitRules(ctx, true, c.Add)
	}
	return next, nil
}

func samePaths(a, b []*pb.ServicePath) bool {
	return slices.EqualFunc(a, b, func(x, y *pb.ServicePath) bool { return proto.Equal(x, y) })
}

// checkAuthenticator checks a service that is to decide about requests, as for a route. The stored paths may keep theirs.
func (h *serviceSettings) checkAuthenticator(ctx context.Context, ref workloadpb.RouteReference, stored rules.Paths) error {
	if len(stored.AuthenticatedBy(ref.Service)) > 0 {
		return nil
	}
	route := &workloadpb.Route{References: []workloadpb.RouteReference{ref}}
	if err := h.authorizer.permissions(ctx).checkRoute(ctx, route, &rules.Set{}, nil, true); err != nil {
		return err
	}
	var tx records.Tx
	problems, err := h.resolveRoute(ctx, route, asRequested, &tx)
	if err == nil && len(problems) > 0 {
		p := problems[0]
		return errcode.New(errcode.Invalid, p.GetRemedy(), "%s: %s", p.GetSubject(), p.GetMessage()).WithReason(p.GetReason())
	}
	return cmp.Or(err, tx.Commit(ctx, h.Store))
}

// checkAuthenticatesNothing refuses to end a service that decides about the requests to another's paths.
func (d *deps) checkAuthenticatesNothing(ctx context.Context, name string) error {
	policies, err := ownership.PoliciesAuthenticatedBy(ctx, d.Store, name)
	if len(policies) == 0 {
		return err
	}
	other := "another service"
	if d.authorizer.permissions(ctx).canRead(ctx, policies[0].Name) {
		other = policies[0].Name
	}
	return errcode.New(errcode.Conflict, "first change those paths; to delete it anyway, which closes them, add --force",
		"cannot delete %s: it authenticates the paths of %s", name, other).WithReason(reasonNamedByRoute)
}

// checkPathsEnforced refuses a change of paths, sources or protocol that leaves a service with paths which nothing can
// enforce. access is the result of the change.
func (h *serviceSettings) checkPathsEnforced(ctx context.Context, c *settingsChange, access exposure.Access) error {
	relevant := func(s *pb.ServiceSettings) proto.Message {
		protocol := &pb.ServicePolicy{Protocol: s.GetPolicy().GetProtocol()}
		return &pb.ServiceSettings{Paths: s.GetPaths(), Sources: s.GetSources(), Endpoints: s.GetEndpoints(), Ports: s.GetPorts(), Policy: protocol}
	}
	if len(access.Paths) == 0 || proto.Equal(relevant(c.Old), relevant(c.New)) {
		return nil
	}
	owner, err := ownership.Owner(ctx, h.Store, c.Name)
	if err != nil {
		return err
	}
	d, _, deployed, err := records.Get(ctx, h.Store, service.KindDesired, c.Name)
	runsElsewhere := access.HasOtherSources || !deployed && owner != "" && !listsOnlyDeployed(c.New)
	switch {
	case err != nil:
		return err
	case runsElsewhere && len(access.Paths.CallerLists()) > 0:
		return errcode.New(errcode.Invalid, "remove the callers of its paths, and use policy.allowedCallers",
			"%s has instances that Fairlead does not deploy, so no proxy in front of them could check callers", c.Name).WithReason(reasonPathsUnenforced)
	case deployed && !runsElsewhere:
		return h.checkTemplateEnforces(ctx, c.Name, d.Template, access.Paths)
	case access.Reason == exposure.ReasonTCP:
		return errNoPaths(c.Name)
	}
	return nil
}

func listsOnlyDeployed(s *pb.ServiceSettings) bool {
	return len(s.GetSources()) == 1 && s.GetSources()[0].GetDeployed() != nil
}

// checkTemplateEnforces refuses a template whose instances' proxies could not enforce a service's paths.
func (d *deps) checkTemplateEnforces(ctx context.Context, name string, t workload.Template, paths rules.Paths) error {
	switch {
	case len(paths) == 0 || !t.HasPort():
		return nil
	case t.EffectiveProtocol() == view.TCP:
		return errNoPaths(name)
	case t.MTLS || len(paths.CallerLists()) == 0:
		return nil
	}
	if required, err := d.state.RequiresMTLS(ctx); required || err != nil {
		return err
	}
	return errcode.New(errcode.Invalid, fmt.Sprintf("deploy %s with --mtls, or first remove the callers of its paths", name),
		"without mutual TLS, the instances of %s cannot tell the callers of its paths apart", name).WithReason(reasonPathsUnenforced)
}

func errNoPaths(name string) error {
	return errcode.New(errcode.Invalid, "first remove its paths, and use policy.allowedCallers",
		"the protocol of %s would be tcp, which has no paths to restrict", name).WithReason(reasonPathsUnenforced)
}

// dropsPathRestriction reports whether next leaves some request without a kind of restriction that old gives it.
func dropsPathRestriction(old, next *pb.ServiceSettings) bool {
	return rules.DropsRestriction(workloadpb.CompilePaths(old.GetPaths()).Entries, workloadpb.CompilePaths(next.GetPaths()).Entries)
}

var anyBcryptHash = regexp.MustCompile(bcryptPattern)

// withoutHashes hides the passwords in the text of a policy, which readers of its history could otherwise guess offline.
func withoutHashes(text string) string {
	return anyBcryptHash.ReplaceAllLiteralString(text, apikind.Hidden)
}
