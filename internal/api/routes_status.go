package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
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
	if r.Problems, err = h.resolveRoute(h.Store.At(ctx, snapshot), route, asServed, &records.Tx{}); err != nil {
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
			remedy := "upgrade the gateway, or change the route"
			if stored.Value.Lost != "" {
				remedy = "apply the route again, or delete it"
			}
			add("RejectedByGateway", "", remedy, "gateway %s keeps the previous rules: %s", g.Name, cause)
		}
	}
	failing := len(r.Problems) > 0
	if s := &stored.Value; slices.Contains(s.Listeners, rules.HTTPS) {
		covered := func(c routing.HostCertificate) bool { return slices.Contains(s.Hosts, c.Host) }
		for _, a := range explain.DescribeCertificates(covered, gateways, time.Now()).Alerts {
			add(string(a.Reason), "spec.hostnames", "", "%s", a.Message)
			failing = failing || a.Reason != condition.CertificateExpiring.Reason && a.Reason != condition.CertificateRenewalFailed.Reason // these are still valid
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
		for b := range s.Rules[i].Destinations() {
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
	sameHost := func(a, b []string) bool { return len(a)+len(b) == 0 || intersect(a, b) }
	add := func(set string, r *rules.Rule) {
		for _, m := range r.Matches {
			earlier[key(m)] = append(earlier[key(m)], owned{m, set})
		}
	}
	for row := range table.All(snapshot, rules.Kind, "") {
		o := &row.Value
		atGateways := o.Gateway == s.Gateway && intersect(o.Listeners, s.Listeners) && sameHost(o.Hosts, s.Hosts)
		atCallers := intersect(o.Services, s.Services) && sameHost(o.CallerHosts(), s.CallerHosts())
		if (atGateways || atCallers) && (o.Created < s.Created || o.Created == s.Created && o.Name < s.Name) {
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

// routesNaming describes the routes that lead to a service, are attached to it or ask it for authentication, and
// then the paths of its host names that go elsewhere.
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
	return append(lines, d.divertedPaths(ctx, user, name)...)
}

// divertedPaths describes the paths of a service's host names that routes, or other services' host names, send elsewhere.
func (d *deps) divertedPaths(ctx context.Context, user *permissions, name string) (lines alert.List) {
	snapshot, own := d.Store.Snapshot(), map[string][]string{naming.LocalHost(name): {""}} // paths by host
	var sets []*rules.Set
	for claim := range table.All(snapshot, service.KindHostName, "") {
		if host, path := naming.CutPath(claim.Name); claim.Value.Service == name {
			own[host] = append(own[host], path)
		} else if path != "" && claim.Err == nil {
			sets = append(sets, rules.PathSet(claim.Value.Service, host, path))
		}
	}
	for row := range table.All(snapshot, rules.Kind, "") {
		if len(row.Value.Listeners) > 0 {
			sets = append(sets, &row.Value)
		}
	}
	for _, s := range sets {
		byBackend := pathsByBackend(s, own)
		delete(byBackend, name)
		for _, backend := range slices.Sorted(maps.Keys(byBackend)) {
			paths := byBackend[backend]
			if visible, _ := user.allows(ctx, rbac.ReadServices, backend); !visible {
				backend = "another team's service"
			}
			line := alert.New("PathRoutedElsewhere", "{paths}: requests go to {backend}, because of ", paths, backend)
			if s.Created == rules.Implied {
				lines = append(lines, line.Append("its host name."))
			} else {
				lines = append(lines, line.Append("{route}.", user.describeRoute(ctx, s.Name)))
			}
		}
	}
	return lines
}

// pathsByBackend returns, for each back end of s, its matches that lie within the given paths of each host. A set
// for a wildcard or for any host takes nothing from a more specific name.
func pathsByBackend(s *rules.Set, within map[string][]string) map[string][]string {
	out := map[string][]string{}
	for _, host := range s.Hosts {
		for i := 0; i < len(s.Rules) && len(within[host]) > 0; i++ {
			r := &s.Rules[i]
			for _, m := range r.Matches {
				text := host + cmp.Or(m.Path, "/")
				if m.PathType == rules.Regexp {
					text = host + " matching " + m.Path
				} else if !slices.ContainsFunc(within[host], func(p string) bool { return strings.HasPrefix(m.Path+"/", p+"/") }) {
					continue
				}
				if m.Method != "" || len(m.Headers)+len(m.Query) > 0 || leadsToSeveral(r) {
					text += " (in part)"
				}
				for _, b := range r.Backends {
					if b.Weight > 0 && !slices.Contains(out[b.Service], text) {
						out[b.Service] = append(out[b.Service], text)
					}
				}
			}
		}
	}
	return out
}

func leadsToSeveral(r *rules.Rule) bool {
	return slices.ContainsFunc(r.Backends, func(b rules.Backend) bool { return b.Service != r.Backends[0].Service })
}
