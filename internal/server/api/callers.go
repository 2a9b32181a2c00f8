package api

import (
	"context"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/server/defaultaccess"
	"github.com/fairlead-platform/fairlead/internal/server/sinks"
)

// callerAPI serves the RPCs that control which workloads may resolve services.
type callerAPI struct {
	defaults  *defaultaccess.Manager
	discovery *discoveryAPI
}

func (a *callerAPI) GetDefaultAccess(ctx context.Context, _ *fairleadv1.GetDefaultAccessRequest) (*fairleadv1.GetDefaultAccessResponse, error) {
	s, err := a.defaults.Status(ctx, "")
	out := &fairleadv1.GetDefaultAccessResponse{Mode: string(s.Mode), ObservedSince: timestampProto(s.ObservedSince), Truncated: s.Truncated}
	for _, x := range s.Services {
		m := &fairleadv1.AffectedService{Service: x.Service, Allow: x.Allow, Expose: x.Expose}
		for _, c := range x.Callers {
			m.Callers = append(m.Callers, &fairleadv1.UnlistedCaller{Caller: c.Caller, Anonymous: c.Anonymous, LastSeen: timestampProto(c.LastSeen)})
		}
		out.Services = append(out.Services, m)
	}
	return out, err
}

func (a *callerAPI) SetDefaultAccess(ctx context.Context, req *fairleadv1.SetDefaultAccessRequest) (*fairleadv1.SetDefaultAccessResponse, error) {
	return &fairleadv1.SetDefaultAccessResponse{}, a.defaults.Set(ctx, authz.Mode(req.GetMode()), req.GetForce())
}

func (a *callerAPI) AllowCallers(ctx context.Context, req *fairleadv1.AllowCallersRequest) (*fairleadv1.AllowCallersResponse, error) {
	r, err := a.discovery.newChangeRequest(ctx, req.GetService())
	if err != nil {
		return nil, err
	}
	access, err := a.defaults.Access(ctx, r.Service)
	if err != nil {
		return nil, err
	}
	if access.Reason == exposure.ReasonPublic && authz.Restricts(slices.Concat(access.Callers, req.GetCallers())) && !req.GetForce() {
		return nil, errcode.New(errcode.Invalid, "to keep it public, first run `fairlead expose "+r.Service+"`; to make it private, add --force",
			"gateways would stop serving %s, because they cannot check allowed callers", r.Service)
	}
	list, err := a.discovery.settings.AllowCallers(ctx, r, req.GetCallers())
	return &fairleadv1.AllowCallersResponse{AllowedCallers: list}, err
}

// sinkUses returns a use for each sink. m may be nil.
func sinkUses(m *sinks.Manager) (uses []authz.Use, err error) {
	if m == nil {
		return nil, nil
	}
	all, err := m.List()
	for _, s := range all {
		uses = append(uses, authz.Use{Service: s.Spec.GetService(), Caller: authz.RoleSink + "/" + s.Name})
	}
	return uses, err
}

// callerSections returns the section that explains who may resolve a service, unless that is everyone
// by default. It is only informative, so it is omitted if the store fails.
func callerSections(ctx context.Context, m *defaultaccess.Manager, service string) []*fairleadv1.ExplainSection {
	s, err := m.Status(ctx, service)
	access, accessErr := m.Access(ctx, service)
	var lines alert.List
	switch {
	case err != nil || accessErr != nil || access.Reason == exposure.ReasonPool || s.Mode == authz.Allow && len(access.Callers) == 0:
		return nil
	case access.Restricted:
		lines.Add("CallersListed", "Only these callers may resolve the service: {callers}.", access.Callers)
	case len(access.Callers) > 0:
		lines.Add("OpenToAll", "The policy lets every caller resolve the service.")
	case s.Mode == authz.Report:
		lines.Add("DefaultReport", "The policy lists no callers. All may resolve the service while the region is in report mode.")
	default:
		lines.Add("DefaultDeny", "No workload may resolve the service, because the region denies by default. Run `fairlead policy allow {service} CALLER`.", service)
	}
	for _, x := range s.Services {
		names := convertAll(x.Callers[:min(len(x.Callers), maxListedClients)], func(c defaultaccess.Caller) string { return c.Caller })
		lines.Add("UnlistedCallers", "Default deny affects {count} of its callers: {callers}. Run `fairlead policy default`.", len(x.Callers), names)
	}
	return []*fairleadv1.ExplainSection{{Title: "callers", Lines: conditionsProto(lines)}}
}
