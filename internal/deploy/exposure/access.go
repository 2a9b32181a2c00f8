package exposure

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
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
	ReasonHeld             alert.Reason = "AwaitingConfirmation"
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
	// ExposedLocally is set if the service's exposure is cluster-local, which no deploy changes.
	ExposedLocally bool
	// Paths restricts parts of the service.
	Paths rules.Paths
	// Opening is set while the service is cluster-local only because the deploy that makes it public is unfinished.
	Opening bool
	// Held is set while the region's [policy.Hold] closes a public service. See [Access.InEffect].
	Held bool
	// HasOtherSources is set if the service lists a source that Fairlead does not deploy.
	HasOtherSources bool
	// TCP is the gateways' port for the service, and ServicePort the one at which workloads call it. Both may be zero.
	TCP         routing.TCPPort
	ServicePort int
	// Routed is set if gateways serve the service, whatever its visibility, to the callers that they
	// authenticate: the workloads that its policy allows, and the regions to which it is exported.
	Routed bool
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
	if protocol != view.TCP && e.Value.TCPPort != 0 {
		e = record[policy.Exposure]{} // the protocol has changed since, and nobody has asked to admit requests
	}
	a := Access{
		Service: s.Service, Visibility: routing.Hidden, Exposed: e.Exists(), ExposedLocally: e.Value.ClusterLocal, HasOtherSources: others,
		Callers: p.Value.AllowedCallers, Restricted: authz.Restricts(p.Value.AllowedCallers), Paths: p.Value.Paths,
		HostNames: append([]string{naming.LocalHost(s.Service)}, hosts...),
	}
	wantsPublic := s.Desired.Exists() && !s.Desired.Value.ClusterLocal && !e.Value.ClusterLocal
	a.Opening = wantsPublic && s.ClusterLocal()
	corrupt := e.corrupt || p.corrupt // the policy may have had protected paths
	notExposed := !s.Deployed() && !e.Value.External && !(others && e.Exists()) || ix.ListsSources(s.Service) && !e.Exists()
	a.Routed = !s.IsPool() && !corrupt && !notExposed
	switch {
	case s.IsPool():
		a.Reason, a.HostNames = ReasonPool, nil
	case protocol == view.TCP:
		t := s.MainTemplate()
		if a.Reason, a.ServicePort = ReasonTCP, cmp.Or(t.ServicePort, t.Container.Port); len(p.Value.Ports) > 0 {
			a.ServicePort = p.Value.Ports[0].Number
		}
		if e.Value.TCPPort != 0 && len(a.Paths) == 0 { // nothing could enforce them
			a.TCP = routing.TCPPort{Number: e.Value.TCPPort, Internal: clusterLocal}
		}
	case corrupt:
		a.Reason = ReasonCorrupt
	case notExposed:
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
	a.Held = ix.hold.Closes(s.Service) && a.IsPublic()
	return a
}

// EnforcesCallerPaths reports whether every instance that gets a service's calls is behind a proxy that knows their
// callers, and can read them.
func (a Access) EnforcesCallerPaths(s *service.Snapshot) bool {
	if !s.Deployed() || a.HasOtherSources {
		return false
	}
	for _, split := range s.Routes.Value.Current.Splits {
		for _, revision := range split.Allowed {
			if t := s.Revision(revision).Value.Template; !t.MTLS || t.EffectiveProtocol() == view.TCP {
				return false
			}
		}
	}
	return true
}

// IsPublic reports whether the service is meant to be served on the gateways' public listeners, or on a public TCP port.
func (a Access) IsPublic() bool {
	return a.Visibility == routing.Public || a.TCP.Number != 0 && !a.TCP.Internal
}

// InEffect returns the access that gateways give now, which is cluster-local while a is held.
func (a Access) InEffect() Access {
	if a.Held {
		a.Visibility, a.TCP.Internal = max(a.Visibility, routing.Internal), a.TCP.Number != 0
	}
	return a
}

// OpensWithoutCallers reports whether more clients could reach a service if its policy listed no callers. Under
// default deny no workload could, but gateways would serve a service that is not cluster-local.
func (ix *Index) OpensWithoutCallers(s *service.Snapshot) bool {
	a := ix.Access(s)
	if ix.mode == authz.Deny {
		return a.Reason == ReasonCallerRestricted && !s.ClusterLocal()
	}
	return a.Restricted
}

// unreachableCauses explains each reason for which no listener serves a service.
var unreachableCauses = map[alert.Reason]string{
	ReasonPool:       "{service} is a worker pool, which has no port.",
	ReasonNotExposed: "it is not exposed. To change that, run `fairlead expose {service}`.",
	ReasonCallerRestricted: "its policy restricts callers. " +
		"To admit every client of a gateway, run `fairlead expose {service}`, with `--visibility cluster-local` if it is deployed that way.",
	ReasonDefaultDeny: "it is cluster-local, and the region denies by default. " +
		"To admit every client of an internal listener, run `fairlead expose {service} --visibility cluster-local`.",
	ReasonCorrupt: "its stored policy or exposure is corrupt. " +
		"Replace it with `fairlead set {service} policy=@FILE` or `fairlead expose {service}`.",
}

// PublicNames returns the host names that are not limited to local clients.
func (a Access) PublicNames() []string {
	return slices.DeleteFunc(slices.Clone(a.HostNames), func(name string) bool {
		host, _ := naming.CutPath(name)
		return naming.IsLocalHost(host)
	})
}

// Summary says in a few words who can reach the service.
func (a Access) Summary() string {
	text := a.gatewaySummary()
	if a.Held {
		text += ", once `fairlead cluster confirm` has opened it"
	}
	if a.Opening {
		text += ", until this release makes it public"
	}
	if a.Restricted {
		text += "; callers: " + strings.Join(a.Callers, ", ")
	}
	if len(a.Paths) > 0 {
		text += "; some paths are restricted"
	}
	return text
}

func (a Access) gatewaySummary() string {
	switch {
	case a.Reason == ReasonPool:
		return "private (a worker pool)"
	case a.TCP.Internal:
		return fmt.Sprintf("private (cluster-local), on the gateways' internal TCP port %d", a.TCP.Number)
	case a.TCP.Number != 0:
		return fmt.Sprintf("public, on the gateways' TCP port %d", a.TCP.Number)
	case a.Visibility == routing.Hidden:
		return "private"
	case a.Visibility == routing.Internal:
		return "private (cluster-local)"
	case len(a.PublicNames()) > 0:
		return "public, as " + strings.Join(a.PublicNames(), ", ")
	}
	return "public only through routes; local clients reach it as " + naming.LocalHost(a.Service)
}

// Condition describes the decision for operators. The details "visibility" and "summary" are always set.
func (a Access) Condition() alert.Alert {
	c := alert.Alert{Reason: a.Reason, Details: map[string]string{"visibility": a.Visibility.String(), "summary": a.Summary()}}
	if a.Held {
		c.Reason, c.Details["visibility"] = ReasonHeld, a.InEffect().Visibility.String()
		return c.Append("Not served publicly since the restore: " + policy.HoldHint + ".")
	}
	if a.Reason == ReasonTCP {
		return a.describeTCP(c)
	}
	if a.Visibility == routing.Public {
		c.Details["hosts"] = strings.Join(a.HostNames, ", ")
	}
	switch {
	case a.Visibility == routing.Public && len(a.PublicNames()) > 0:
		c = c.Append("Reachable on all gateway listeners as {public}, and by local clients as {local}.", a.PublicNames(), naming.LocalHost(a.Service))
	case a.Visibility == routing.Public:
		c = c.Append("Reachable by the gateways' local clients as {local}. Other clients need a host name or a route.", naming.LocalHost(a.Service))
	case a.Visibility == routing.Internal:
		c = c.Append("Cluster-local: workloads call it as http://{service}. Gateways serve it as {hosts} only at their --internal-listen address.",
			a.Service, a.HostNames).
			AppendIf(a.ExposedLocally, " Its exposure keeps it so, until you run `fairlead expose {service} --visibility public`.", a.Service)
	default:
		return c.AppendIf(a.Reason != ReasonPool && a.Reason != ReasonCorrupt, "Allowed workloads call it as http://{service}. ", a.Service).
			Append("Not reachable through gateways: "+unreachableCauses[a.Reason], a.Service)
	}
	return c.AppendIf(a.Restricted, " The policy's allowedCallers does not apply to these requests.")
}

func (a Access) describeTCP(c alert.Alert) alert.Alert {
	published := a.TCP.Number != 0
	return c.AppendIf(a.ServicePort != 0, "Workloads call it as {service}:{port}.", a.Service, a.ServicePort).
		AppendIf(a.ServicePort == 0, "Workloads call it as {service}:PORT, with any port.", a.Service).
		Append(" From your machine, run `fairlead port-forward {service} LOCAL_PORT`.").
		AppendIf(published, " It is exposed on the gateways' port {tcp_port}", a.TCP.Number).
		AppendIf(a.TCP.Internal, ", at their --internal-listen address").
		AppendIf(published && a.Restricted, ", where the policy's allowedCallers does not apply").
		AppendIf(published, ".")
}
