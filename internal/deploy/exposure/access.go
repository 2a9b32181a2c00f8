package exposure

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Reasons for a service's visibility.
const (
	ReasonPublic           alert.Reason = "Public"
	ReasonExposed          alert.Reason = "Exposed"
	ReasonClusterLocal     alert.Reason = "ClusterLocal"
	ReasonCallerRestricted alert.Reason = "CallerRestricted"
	ReasonDefaultDeny      alert.Reason = "DefaultDeny"
	ReasonNotExposed       alert.Reason = "NotExposed"
	ReasonTCP              alert.Reason = "TCPService"
	ReasonPool             alert.Reason = "WorkerPool"
	ReasonCorrupt          alert.Reason = "AccessRecordCorrupt"
)

// Access is the decision on which gateway listeners serve a service.
type Access struct {
	Service    string
	Visibility routing.Visibility
	Reason     alert.Reason
	HostNames  []string // starting with NAME.localhost
	// Callers is the list in the service's policy. Restricted is set if it excludes some callers.
	Callers    []string
	Restricted bool
	Exposed    bool
	// HasOtherSources is set if the service lists a source that Fairlead does not deploy.
	HasOtherSources bool
}

// Access decides how the service can be reached. s is empty if the service is not deployed.
func (ix *Index) Access(s *service.Snapshot) Access {
	e, p := ix.exposures[s.Service], ix.policies[s.Service]
	others := ix.sources[s.Service].Value.External() || ix.sources[s.Service].corrupt
	protocol, hosts, clusterLocal := p.Value.DeclaredProtocol(), e.Value.HostNames, e.Value.ClusterLocal
	if s.Deployed() {
		hosts, clusterLocal = slices.Concat(hosts, s.EffectiveDesired().HostNames), clusterLocal || s.ClusterLocal()
	}
	if s.Deployed() && !others {
		protocol = s.Protocol()
	}
	a := Access{
		Service: s.Service, Visibility: routing.Hidden, Exposed: e.Exists(), HasOtherSources: others,
		Callers: p.Value.AllowedCallers, Restricted: authz.Restricts(p.Value.AllowedCallers),
		HostNames: append([]string{naming.LocalHost(s.Service)}, hosts...),
	}
	switch {
	case s.IsPool():
		a.Reason, a.HostNames = ReasonPool, nil
	case protocol == view.TCP:
		a.Reason = ReasonTCP
	case e.corrupt, p.corrupt && !e.Exists():
		a.Reason = ReasonCorrupt
	case !s.Deployed() && !e.Value.External && !(others && e.Exists()), ix.ListsSources(s.Service) && !e.Exists():
		a.Reason = ReasonNotExposed
	case a.Restricted && !e.Exists():
		a.Reason = ReasonCallerRestricted
	case clusterLocal && !e.Exists() && ix.mode == authz.Deny && len(a.Callers) == 0:
		a.Reason = ReasonDefaultDeny // the internal listener would admit every workload
	case clusterLocal:
		a.Visibility, a.Reason = routing.Internal, ReasonClusterLocal
	case e.Exists():
		a.Visibility, a.Reason = routing.Public, ReasonExposed
	default:
		a.Visibility, a.Reason = routing.Public, ReasonPublic
	}
	return a
}

// unreachableCauses explains each reason for which no listener serves a service.
var unreachableCauses = map[alert.Reason]string{
	ReasonTCP:        "they do not carry tcp. For its addresses, run `fairlead resolve {service}`.",
	ReasonPool:       "{service} is a worker pool, which has no port.",
	ReasonNotExposed: "it is not exposed. To change that, run `fairlead expose {service}`.",
	ReasonCallerRestricted: "its policy restricts callers. " +
		"To admit every client of a gateway, run `fairlead expose {service}`.",
	ReasonDefaultDeny: "it is cluster-local, and the region denies by default. " +
		"To admit every client of an internal listener, run `fairlead expose {service} --visibility cluster-local`.",
	ReasonCorrupt: "its stored policy or exposure is corrupt. " +
		"Replace it with `fairlead set {service} policy=@FILE` or `fairlead expose {service}`.",
}

// Condition describes the decision for operators. The detail "visibility" is always set.
func (a Access) Condition() alert.Alert {
	c := alert.Alert{Reason: a.Reason, Details: map[string]string{"visibility": a.Visibility.String()}}
	switch a.Visibility {
	case routing.Public:
		c = c.Append("Reachable on all gateway listeners as {hosts}.", a.HostNames)
	case routing.Internal:
		c = c.Append("Cluster-local: reachable as {hosts} only at a gateway's --internal-listen address.", a.HostNames)
	default:
		return c.Append("Not reachable through gateways: "+unreachableCauses[a.Reason], a.Service)
	}
	return c.AppendIf(a.Restricted, " The policy's allowedCallers does not apply to these requests.")
}
