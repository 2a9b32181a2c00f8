package api

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file has what a change to a service does to the routes that name it.

// leadsTo reports whether a rule sends requests, or copies of them, to a service.
func leadsTo(r *rules.Rule, name string) bool {
	for b := range r.Destinations() {
		if b.Service == name {
			return true
		}
	}
	return false
}

// protects reports whether a rule with protection leads to a service, or applies to its default host name.
func protects(s *rules.Set, name string) bool {
	return slices.ContainsFunc(s.Rules, func(r rules.Rule) bool {
		return r.Protection != nil && (leadsTo(&r, name) || slices.Contains(s.Hosts, naming.LocalHost(name)))
	})
}

// declaredRoute is a route as its spec has it, with hidden passwords, and with the services that its set has lost.
type declaredRoute struct {
	*workloadpb.Route
	name      string
	hostnames []string
}

// routesProtecting returns the routes whose specs protect a service.
func (d *deps) routesProtecting(ctx context.Context, name string) ([]declaredRoute, error) {
	httpRoutes, httpErr := specsProtecting(ctx, d.Store, kindHTTPRoute, name)
	grpcRoutes, grpcErr := specsProtecting(ctx, d.Store, kindGRPCRoute, name)
	return append(httpRoutes, grpcRoutes...), cmp.Or(httpErr, grpcErr)
}

func specsProtecting[S workloadpb.RouteSpec](
	ctx context.Context, st store.Store, k kind.Of[resource.Record[S]], name string,
) (routes []declaredRoute, _ error) {
	docs, _, err := st.List(ctx, store.Query{Kind: k.Name})
	for _, doc := range docs {
		if !bytes.Contains(bytes.ToLower(doc.Body), []byte(name)) { // decoding every route for every service would take quadratic time
			continue
		}
		if r, err := k.Decode(doc.Body); err == nil {
			if route := workloadpb.CompileRoute(doc.Name, r.Spec); protects(&route.Set, name) {
				routes = append(routes, declaredRoute{route, doc.Name, r.Spec.GetHostnames()})
			}
		}
	}
	return routes, err
}

// restoreProtection binds a new or newly exposed service to those of the routes that the caller may apply, so that it
// is never served without the protection that they declare for its name. ctx has the transaction of that change.
func (d *deps) restoreProtection(ctx context.Context, name string, routes []declaredRoute) (notes alert.List, _ error) {
	user := d.authorizer.permissions(ctx)
	var tx records.Tx
	for _, route := range routes {
		s, version, _, err := records.Get(ctx, d.Store, rules.Kind, route.Set.Name)
		if records.IgnoreCorrupt(err) != nil {
			return nil, err
		} else if err != nil || len(s.Rules) != len(route.Set.Rules) || protects(&s, name) {
			continue
		}
		err = cmp.Or(user.check(ctx, rbac.DeployServices, route.name), user.checkRoute(ctx, route.Route, &s, route.hostnames, true))
		if errcode.CodeOf(err) == errcode.Forbidden {
			notes.Add("ProtectionLost", "{service} does not have the protection that {route} gave an earlier service of that name, "+
				"because you may not apply the route.", name, user.describeRoute(ctx, s.Name))
			continue
		} else if err != nil {
			return nil, err
		}
		rebind(&s, &route.Set, name)
		records.Put(&tx, rules.Kind, s.Name, version, s)
		notes.Add("ProtectionRestored", "{route} protected an earlier service named {service}, and now applies to this one.", setRef(s.Name), name)
	}
	if len(tx.Writes) == 0 {
		return notes, nil
	}
	return notes, tx.Commit(ctx, d.Store)
}

// rebind reverses [rules.Set.Forget] for one service, given the set that the spec compiles to. Any other service that
// s has lost stays out, because its name may have another owner. A route with protection has no parents or ports.
func rebind(s, declared *rules.Set, name string) {
	if host := naming.LocalHost(name); slices.Contains(declared.Hosts, host) {
		s.Hosts = slices.DeleteFunc(slices.Clone(declared.Hosts), func(h string) bool { return h != host && !slices.Contains(s.Hosts, h) })
		s.Listeners = declared.Listeners
	}
	for i := range s.Rules {
		r, want := &s.Rules[i], &declared.Rules[i]
		before := *r
		staysOut := func(b rules.Backend) bool { return b.Service != name && !leadsTo(&before, b.Service) }
		r.Backends = slices.DeleteFunc(slices.Clone(want.Backends), staysOut)
		r.Mirrors = slices.DeleteFunc(slices.Clone(want.Mirrors), func(m rules.Mirror) bool { return staysOut(m.Backend) })
		if asks(want, name) && asks(r, "") {
			r.Protection.ForwardAuth.Service = name
		}
	}
}

func asks(r *rules.Rule, name string) bool {
	return r.Protection != nil && r.Protection.ForwardAuth != nil && r.Protection.ForwardAuth.Service == name
}

// endingProtection returns a note for each route that protects a service that is about to be deleted.
func (d *deps) endingProtection(ctx context.Context, name string) (notes alert.List) {
	all, _ := records.List(ctx, d.Store, rules.Kind, "") // the result is only informative
	for i := range all {
		if protects(&all[i], name) {
			notes.Add("ProtectionLost", "The protection of {route} no longer applies to the name {service}. "+
				"A new service gets it only if its creator may apply the route.", d.authorizer.permissions(ctx).describeRoute(ctx, all[i].Name), name)
		}
	}
	return notes
}

// brokenRoutes returns a note for each route that can no longer use a service, for example because that is private.
func (d *deps) brokenRoutes(ctx context.Context, name string) (notes alert.List) {
	var target *routeTarget
	for row := range table.All(d.Store.Snapshot(), rules.Kind, "") {
		s := &row.Value
		var refs []workloadpb.RouteReference
		for i := range s.Rules {
			for b := range s.Rules[i].Destinations() {
				if b.Service == name && b.Port == "" {
					refs = append(refs, workloadpb.RouteReference{Service: name, Backend: b})
				}
			}
			if asks(&s.Rules[i], name) {
				refs = append(refs, workloadpb.RouteReference{Service: name, Authenticates: true})
			}
		}
		if len(refs) > 0 && target == nil {
			t, err := d.readTarget(ctx, name, asServed, &records.Tx{})
			if err != nil {
				return nil // the result is only informative
			}
			t.ports, target = nil, &t // resolve must not write to the shared set
		}
		for _, ref := range refs {
			if p := target.resolve(ref, s.Listeners); p != nil {
				notes.Add(workloadpb.ReasonRouteBroken, "Requests that {route} sends to {service} fail: {cause}. Change the route or the service.",
					d.authorizer.permissions(ctx).describeRoute(ctx, s.Name), name, p.GetMessage())
				break
			}
		}
	}
	return notes
}

// RecompileRoute returns what the stored spec of a set's route compiles to, without passwords or ports. It returns nil
// if no readable spec is among the documents.
func RecompileRoute(set string, documents []store.Document) *rules.Set {
	for _, d := range documents {
		if strings.HasSuffix(set, "."+d.Name) {
			if s := cmp.Or(compileDocument(kindHTTPRoute, d), compileDocument(kindGRPCRoute, d)); s != nil && s.Name == set {
				return s
			}
		}
	}
	return nil
}

func compileDocument[S workloadpb.RouteSpec](k kind.Of[resource.Record[S]], d store.Document) *rules.Set {
	if r, err := k.Decode(d.Body); d.Kind == k.Name && err == nil {
		return &workloadpb.CompileRoute(d.Name, r.Spec).Set
	}
	return nil
}
