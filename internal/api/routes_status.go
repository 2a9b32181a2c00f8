package api

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// ReportStatus implements [resource.Reporter].
func (h routeHandler[S]) ReportStatus(ctx context.Context, spec S, r *pb.Resource) (err error) {
	snapshot, err := h.Store.Sync(ctx)
	if err != nil {
		return err
	}
	route := workloadpb.CompileRoute(r.GetName(), spec)
	add := func(reason, subject, remedy, format string, args ...any) {
		r.Problems = append(r.Problems, &pb.IntegrationProblem{Reason: reason, Subject: subject, Message: fmt.Sprintf(format, args...), Remedy: remedy})
	}
	if r.Problems, err = h.resolveRoute(h.Store.At(ctx, snapshot), route, &records.Tx{}); err != nil {
		add("ServiceUnreadable", "", "run `fairlead explain` for its services", "cannot read a service that it names: %v", err)
	}
	stored := table.Get(snapshot, rules.Kind, route.Set.Name)
	switch s := &stored.Value; {
	case stored.Err != nil || !stored.Exists():
		add("RulesUnreadable", "", "apply it again", "its compiled rules are corrupt or missing")
	case len(r.Problems) > 0:
	case !slices.Equal(s.References(), route.Set.References()) || !slices.Equal(s.Hosts, route.Set.Hosts):
		add("ServiceReplaced", "", "if the new service should have these requests, apply the route again",
			"a service that it names, or whose host name it has, was deleted or created since it was applied, and is left out; "+
				"no protection of this route applies to that service")
	case !slices.Equal(backendPorts(s), backendPorts(&route.Set)):
		add("PortsChanged", "", "apply it again", "the ports of a back end have changed since it was applied")
	}
	gateways := h.Gateways.States()
	for _, g := range gateways {
		if cause := g.Rejected[route.Set.Name]; cause != "" && g.Connected {
			add("RejectedByGateway", "", "upgrade the gateway, or change the route", "gateway %s keeps the previous rules: %s", g.Name, cause)
		}
	}
	failing := len(r.Problems) > 0
	if s := &stored.Value; slices.Contains(s.Listeners, rules.HTTPS) {
		covered := func(c routing.HostCertificate) bool { return slices.Contains(s.Hosts, c.Host) }
		for _, a := range explain.DescribeCertificates(covered, gateways, time.Now()).Alerts {
			add(string(a.Reason), "spec.hostnames", "", "%s", a.Message)
			failing = failing || a.Reason != "CertificateExpiring" && a.Reason != "CertificateRenewalFailed" // these are still valid
		}
	}
	if failing {
		r.State = pb.Resource_STATE_FAILING
	}
	// Gateway API defines which of two identical matches wins, so this is no failure.
	for i, winner := range shadowedRules(snapshot, &stored.Value) {
		add("RuleShadowed", fmt.Sprintf("spec.rules[%d]", i), "remove one of the matches",
			"an identical match in %s takes precedence", h.authorizer.permissions(ctx).describeRoute(ctx, winner))
	}
	return nil
}

func backendPorts(s *rules.Set) (ports []string) {
	for i := range s.Rules {
		for _, b := range s.Rules[i].Backends {
			ports = append(ports, b.Port)
		}
	}
	return ports
}

func intersect[T comparable](a, b []T) bool {
	return slices.ContainsFunc(a, func(x T) bool { return slices.Contains(b, x) })
}

// shadowedRules yields the index of each rule of s that loses requests to an identical match, and the set that has that.
func shadowedRules(snapshot *table.Snapshot, s *rules.Set) func(func(int, string) bool) {
	type owned struct {
		match rules.Match
		set   string
	}
	earlier := map[string][]owned{} // by path
	key := func(m rules.Match) string { return strings.TrimRight(m.Path, "/") }
	add := func(set string, r *rules.Rule) {
		for _, m := range r.Matches {
			earlier[key(m)] = append(earlier[key(m)], owned{m, set})
		}
	}
	for row := range table.All(snapshot, rules.Kind, "") {
		if o := &row.Value; (o.Created < s.Created || o.Created == s.Created && o.Name < s.Name) &&
			(len(o.Hosts)+len(s.Hosts) == 0 || intersect(o.Hosts, s.Hosts)) && (intersect(o.Listeners, s.Listeners) || intersect(o.Services, s.Services)) {
			for i := range o.Rules {
				add(o.Name, &o.Rules[i])
			}
		}
	}
	return func(yield func(int, string) bool) {
		for i := range s.Rules {
			for _, m := range s.Rules[i].Matches {
				j := slices.IndexFunc(earlier[key(m)], func(o owned) bool {
					if m.PathType == rules.Prefix { // its trailing slash is ignored
						o.match.Path = m.Path
					}
					return reflect.DeepEqual(o.match, m)
				})
				if j >= 0 && !yield(i, earlier[key(m)][j].set) {
					return
				} else if j >= 0 {
					break
				}
			}
			add(s.Name, &s.Rules[i])
		}
	}
}

// routesNaming describes the routes that lead to a service, are attached to it or ask it for authentication.
func (d *deps) routesNaming(ctx context.Context, name string) (lines alert.List) {
	user := d.authorizer.permissions(ctx)
	for row := range table.All(d.Store.Snapshot(), rules.Kind, "") {
		s := &row.Value
		if !slices.Contains(s.References(), name) {
			continue
		}
		leading := 0
		for i := range s.Rules {
			if leadsTo(&s.Rules[i], name) {
				leading++
			}
		}
		route, attached := user.describeRoute(ctx, s.Name), slices.Contains(s.Services, name)
		lines = append(lines, alert.New(reasonNamedByRoute, "{route}", route).
			AppendIf(len(s.Hosts) > 0 && route == setRef(s.Name), " for {hosts}", s.Hosts).Append(":").
			AppendIf(attached, " It routes the calls to {service}.", name).
			AppendIf(leading > 0, " Rules that lead to {backend}: {count} of {total}.", name, leading, len(s.Rules)).
			AppendIf(protects(s, name), " It protects {protected}.", name).
			AppendIf(!attached && leading == 0, " It asks {service} to authenticate requests.", name))
	}
	return lines
}
