package api

import (
	"context"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/defaultaccess"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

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

// explainCallers explains who may resolve a service, unless that is everyone by default. The result is
// only informative, so it is empty if the store fails.
func explainCallers(ctx context.Context, m *defaultaccess.Manager, user *permissions, service string) (lines alert.List) {
	s, err := m.Status(ctx, service)
	access, accessErr := m.Access(ctx, service)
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
		lines.Add("DefaultDeny", "No workload may resolve the service, because the region denies by default. "+
			"Run `fairlead set {service} policy.allowedCallers+=CALLER`.", service)
	}
	for _, x := range s.Services {
		names := wire.MapSlice(x.Callers[:min(len(x.Callers), maxListedClients)], func(c *fairleadv1.UnlistedCaller) string {
			return user.shownIdentity(ctx, c.GetCaller())
		})
		lines.Add("UnlistedCallers", "Default deny affects {count} of its callers: {callers}. Run `fairlead status default-access`.", len(x.Callers), names)
	}
	return lines
}
