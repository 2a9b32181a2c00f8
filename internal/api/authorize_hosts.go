package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// hostUse is a host name that a service or a gateway route has, or asks for.
type hostUse struct {
	host, path string
	name       string     // of the service or route
	route      *rules.Set // nil for a service
	alias      bool       // the public listeners do not serve it
	reserved   bool       // see [service.Reservation]
	tenant     string     // see [service.HostNameClaim]; for a route, it is read on demand
	version    uint64     // of its record
}

func routeUse(s *rules.Set, host string) hostUse {
	_, name, _ := strings.Cut(s.Name, ".")
	return hostUse{host: host, name: name, route: s}
}

// isAbove reports whether u is a wildcard for a domain that host is in, at any depth.
func (u hostUse) isAbove(host string) bool {
	domain, wildcard := strings.CutPrefix(u.host, "*")
	return wildcard && host != u.host && strings.HasSuffix(host, domain)
}

// matches is like isAbove, but a service's wildcard without a path stands for only one label.
func (u hostUse) matches(host string) bool {
	return u.isAbove(host) && (u.route != nil || u.path != "" || strings.Count(host, ".") == strings.Count(u.host, "."))
}

// intercepts reports whether u can get requests that would otherwise go to later.
func (u hostUse) intercepts(later hostUse) bool {
	switch {
	case u.alias || u.reserved || u.host != later.host && !u.isAbove(later.host) && !later.isAbove(u.host):
		return false
	case u.String() == later.String():
		return false
	case u.route == nil && later.route != nil && slices.Contains(later.route.References(), u.name):
		return false
	case u.host != later.host:
		return later.matches(u.host) || u.matches(later.host) // a route's protection covers the paths below its wildcard
	}
	return u.route != nil || u.path != "" && strings.HasPrefix(u.path, later.path+"/")
}

// String names u's service or route.
func (u hostUse) String() string {
	if u.route != nil {
		return setRef(u.route.Name)
	}
	return "service " + u.name
}

// hostUses returns the host names and aliases of all services, and the host names of gateway routes.
func hostUses(ctx context.Context, db *table.DB) ([]hostUse, error) {
	claims, err := table.Latest(ctx, db, service.KindHostName)
	policies, policiesErr := table.Latest(ctx, db, policy.Kind)
	sets, setsErr := table.Latest(ctx, db, rules.Kind)
	uses := make([]hostUse, 0, len(claims)+len(sets))
	for _, r := range claims { // a corrupt one names no service, and so needs an unscoped grant
		host, path := naming.CutPath(r.Name)
		uses = append(uses, hostUse{host: host, path: path, name: r.Value.Service, tenant: r.Value.Tenant, version: r.Version})
	}
	for _, r := range policies {
		for j := 0; r.Err == nil && j < len(r.Value.Aliases); j++ {
			uses = append(uses, hostUse{host: r.Value.Aliases[j], name: r.Name, alias: true, version: r.Version})
		}
	}
	for _, r := range sets {
		lost, _ := rules.Decode(r.Value.Lost) // gateways still apply it
		for _, s := range append(lost, &r.Value) {
			for j := 0; r.Err == nil && j < len(s.Hosts) && onSharedGateways(s); j++ {
				u := routeUse(s, s.Hosts[j])
				u.version = r.Version
				uses = append(uses, u)
			}
		}
	}
	return uses, cmp.Or(err, policiesErr, setsErr)
}

// onSharedGateways reports whether a set competes with services and other teams' routes for its host names.
func onSharedGateways(s *rules.Set) bool { return len(s.Listeners) > 0 && s.Gateway == "" }

// hostUses is like the function of that name, but includes the reserved names.
func (p *permissions) hostUses(ctx context.Context) ([]hostUse, error) {
	uses, err := hostUses(ctx, p.store)
	if err != nil || p.state == nil {
		return uses, err
	}
	reservations, err := p.state.Reservations(ctx)
	for _, r := range reservations {
		for text, a := range r.Addresses { // a port overlaps no host name
			u := hostUse{name: r.Holder}
			if strings.Contains(r.Holder, ".") {
				u = routeUse(&rules.Set{Name: r.Holder, Services: a.Backends}, "")
			}
			u.host, u.path = naming.CutPath(text)
			u.reserved = true
			uses = append(uses, u)
		}
	}
	return uses, err
}

// kindHostNameChange has one record, which every commit that depends on the other host names rewrites.
var kindHostNameChange = kind.New[struct{}]("hostname-change")

// hostNameWatch has the host names whose overlaps a batch has checked. No record's version covers such a check,
// because it also depends on the records that do not exist.
type hostNameWatch struct {
	since uint64 // the version of kindHostNameChange before the batch
	hosts []string
}

type hostNameWatchKey struct{}

// watchHostName makes ctx's batch, if any, start again if an overlapping name is added or changed before it commits.
func watchHostName(ctx context.Context, host string) {
	if w, ok := ctx.Value(hostNameWatchKey{}).(*hostNameWatch); ok {
		w.hosts = append(w.hosts, host)
	}
}

// stage returns a [store.ConflictError] if an overlapping name has changed. Otherwise it makes the batch's commit depend on there
// being no further change. batch has the batch's transaction, and ctx has none.
func (w *hostNameWatch) stage(ctx, batch context.Context, db *table.DB) error {
	_, version, _, err := records.Get(ctx, db, kindHostNameChange, apikind.Singleton)
	var uses []hostUse
	if err = records.IgnoreCorrupt(err); err == nil && version != w.since {
		uses, err = hostUses(ctx, db)
	}
	for _, u := range uses {
		overlaps := func(host string) bool {
			return u.host == host || u.isAbove(host) || hostUse{host: host}.isAbove(u.host)
		}
		if u.version > w.since && slices.ContainsFunc(w.hosts, overlaps) {
			return &store.ConflictError{Key: records.Key(kindHostNameChange, apikind.Singleton), Expected: w.since, Current: store.Document{Version: version}}
		}
	}
	if err != nil {
		return err
	}
	var tx records.Tx
	tx.Essential = true // the batch's other writes decide
	records.Put(&tx, kindHostNameChange, apikind.Singleton, version, struct{}{})
	return tx.Commit(batch, db)
}

func (p *permissions) deploysAnything() bool {
	return p.grants.Allow(rbac.DeployServices, rbac.Object{})
}

// checkHostNames authorizes the host names that a request adds to the named service. The service may
// keep those that it has, so an administrator can give it any name once.
func (p *permissions) checkHostNames(ctx context.Context, name string, hosts []string) error {
	hosts, err := service.NormalizeHostNames(name, hosts)
	added := slices.DeleteFunc(slices.Clone(hosts), func(host string) bool {
		claim, _, _, _ := records.Get(ctx, p.store, service.KindHostName, host) // an unreadable one is checked as new
		return claim.Service == name
	})
	if err != nil || len(added) == 0 {
		return err
	}
	uses, err := p.hostUses(ctx)
	for _, text := range added {
		host, path := naming.CutPath(text)
		if u := (hostUse{host: host, path: path, name: name}); err == nil {
			err = cmp.Or(p.checkNewHost(ctx, u, uses), p.checkHeldAddress(ctx, u, uses))
		}
	}
	return err
}

func (p *permissions) checkNewHost(ctx context.Context, u hostUse, uses []hostUse) error {
	watchHostName(ctx, u.host)
	if p.deploysAnything() {
		return p.checkIntercepted(ctx, u, uses)
	}
	return cmp.Or(p.checkDomain(ctx, u), p.checkOverlaps(ctx, u, uses), p.checkIntercepted(ctx, u, uses))
}

// checkHeldAddress lets a scoped user add only a name whose requests a service in the store already gets, until
// [policy.Hold.NewAddressesUntil]. checkNewHost decides whether it is that user's. A route or an alias is not enough, because another team may have
// had the requests that it does not match. Nor is a reservation, because the name may have changed hands since a gateway had it.
func (p *permissions) checkHeldAddress(ctx context.Context, u hostUse, uses []hostUse) error {
	known := func(other hostUse) bool {
		if other.route != nil || other.alias || other.reserved || other.host != u.host {
			return false
		}
		// A service's *.example matches one label. With a path, or in a route, it matches any number, and so is wider.
		return u.route == nil && other.path == u.path || other.path == "" && !strings.HasPrefix(u.host, "*")
	}
	if p.deploysAnything() || p.state == nil || naming.IsLocalHost(u.host) || naming.IsInternalHost(u.host) || slices.ContainsFunc(uses, known) {
		return nil
	}
	if u.route != nil {
		return p.state.CheckNewAddress(ctx, "requests for "+u.host+" to "+u.String())
	}
	return p.state.CheckNewAddress(ctx, "host name "+u.host+u.path)
}

// reasonHostNameIntercepted refuses a host name, because another team would get some of its requests.
const reasonHostNameIntercepted = "HostNameIntercepted"

// checkIntercepted refuses a new host name if an earlier path, route or name would take some of its requests, and
// comes from a user who could not add it afterwards. Otherwise a tenant could lie in wait on a free name.
func (p *permissions) checkIntercepted(ctx context.Context, u hostUse, uses []hostUse) error {
	for _, other := range uses {
		if !other.intercepts(u) {
			continue
		}
		if other.route != nil {
			var err error
			if other.tenant, _, _, err = records.Get(ctx, p.store, service.KindRouteTenant, other.route.Name); records.IgnoreCorrupt(err) != nil {
				return err
			}
		}
		if other.tenant == "" || other.tenant == p.name {
			continue
		}
		if ok, err := p.mayShare(ctx, other, u); err != nil {
			return err
		} else if !ok {
			return errcode.New(errcode.Invalid, "first remove it there or, to share the name, add its domain to that user's role",
				"cannot use host name %s: user %s, who may not change %s, sends requests for %s to %s",
				u.host+u.path, other.tenant, u, other.host+other.path, other).WithReason(reasonHostNameIntercepted)
		}
	}
	return nil
}

// mayShare reports whether the tenant of earlier may change later, or has been given the closest reserved domain.
func (p *permissions) mayShare(ctx context.Context, earlier, later hostUse) (bool, error) {
	grants, err := users.GrantsOf(ctx, p.store, earlier.tenant)
	reserved, reservedErr := users.ReservedDomains(ctx, p.store)
	closest := ""
	for _, domain := range reserved {
		if strings.HasSuffix("."+earlier.host, "."+domain) && len(domain) > len(closest) {
			closest = domain
		}
	}
	given := slices.ContainsFunc(grants, func(g rbac.Grant) bool { return slices.Contains(g.Domains, closest) })
	ok, controlsErr := (&permissions{authorizer: p.authorizer, grants: grants, owners: p.owners}).controls(ctx, later)
	return given || ok, cmp.Or(err, reservedErr, controlsErr)
}

// controls reports whether the user may change u's service, or its route and all the services that it names.
func (p *permissions) controls(ctx context.Context, u hostUse) (bool, error) {
	names := []string{u.name}
	if u.route != nil {
		names = append(names, u.route.References()...)
	}
	for _, name := range names {
		if ok, err := p.allows(ctx, rbac.DeployServices, name); !ok {
			return false, err
		}
	}
	return true, nil
}

// checkServicesOf requires a permission for each service that a route names.
func (p *permissions) checkServicesOf(ctx context.Context, s *rules.Set) error {
	for _, name := range s.References() {
		if err := p.check(ctx, rbac.DeployServices, name); err != nil {
			return err
		}
	}
	return nil
}

// checkRoute authorizes the route that replaces old. hostnames is its spec's list. same is set if the spec stays as it is.
func (p *permissions) checkRoute(ctx context.Context, route *workloadpb.Route, old *rules.Set, hostnames []string, same bool) error {
	for _, ref := range route.References {
		if p.deploysAnything() {
			break
		}
		if err := cmp.Or(p.check(ctx, rbac.DeployServices, ref.Service), p.checkVacantName(ctx, ref.Service, false)); err != nil {
			return fmt.Errorf("%s: %w", ref.Path, err)
		}
	}
	s := &route.Set
	if !same {
		if err := p.checkKeptHosts(ctx, old, s.Hosts); err != nil {
			return err
		}
	}
	if cmp.Or(s.Gateway, old.Gateway) != "" && !p.deploysAnything() { // it would bypass the Gateway's allowedRoutes
		return fmt.Errorf("spec.dedicatedGateway: %w", p.denied(rbac.DeployServices, "for every service"))
	}
	if !onSharedGateways(s) {
		return nil
	} else if len(s.Hosts) == 0 && !(same && len(old.Listeners) > 0) && !p.deploysAnything() {
		return fmt.Errorf("spec.hostnames: %w", p.denied(rbac.DeployServices, "for every host name"))
	}
	if p.deploysAnything() && onSharedGateways(old) && slices.Equal(old.Hosts, s.Hosts) { // reading every host name is slow
		return nil
	}
	uses, err := p.hostUses(ctx)
	for i := 0; i < len(hostnames) && err == nil; i++ {
		u := routeUse(s, strings.TrimSuffix(strings.ToLower(hostnames[i]), "."))
		if !onSharedGateways(old) || !slices.Contains(old.Hosts, u.host) {
			err = cmp.Or(p.checkNewHost(ctx, u, uses), p.checkHeldAddress(ctx, u, uses))
		} else if !same && !old.Covers(s) {
			err = p.checkHeldAddress(ctx, u, uses)
		}
		if err != nil {
			return fmt.Errorf("spec.hostnames[%d]: %w", i, err)
		}
	}
	return err
}

// checkKeptHosts authorizes a change to a route for the host names that it has. Like a service, it may keep them.
// But other rules could take the requests, or end the protection, of whatever shares one of the names, and
// authenticate the requests for the paths and routes below a wildcard. next has its host names after the change.
func (p *permissions) checkKeptHosts(ctx context.Context, s *rules.Set, next []string) error {
	if len(s.Listeners) == 0 || p.deploysAnything() {
		return nil
	} else if len(s.Hosts) == 0 {
		return p.denied(rbac.DeployServices, "for every host name")
	}
	uses, err := p.hostUses(ctx)
	for _, host := range s.Hosts {
		if owner := workloadpb.LocalHostOwner(host); owner != "" {
			err = cmp.Or(err, p.check(ctx, rbac.DeployServices, owner))
		}
		watchHostName(ctx, host)
		u := routeUse(s, host)
		releases := !slices.Contains(next, host) && rules.DenyProtected(rules.Encode(s)) == "" // that cannot harm a lost user of the name
		sharing := slices.DeleteFunc(slices.Clone(uses), func(other hostUse) bool {
			return releases && other.reserved || other.host != host && !(u.isAbove(other.host) && (other.route != nil || other.path != ""))
		})
		err = cmp.Or(err, p.checkOverlaps(ctx, u, sharing))
	}
	return err
}

// checkDomain applies the domains of all users' grants to a new host name.
func (p *permissions) checkDomain(ctx context.Context, u hostUse) error {
	if u.route != nil && naming.IsLocalHost(u.host) {
		return p.check(ctx, rbac.DeployServices, workloadpb.LocalHostOwner(u.host))
	} else if naming.IsLocalHost(u.host) || naming.IsInternalHost(u.host) { // these can only be the service's own
		return nil
	}
	reserved, err := users.ReservedDomains(ctx, p.store)
	if err != nil {
		return err
	}
	object := rbac.Object{Name: u.name}
	if p.grants.AllowByOwner(rbac.DeployServices) {
		if object.Owner, err = p.owner(ctx, u.name); err != nil {
			return err
		}
	}
	lacks := func(host string) bool { return !p.grants.AllowHostName(object, host, reserved) }
	if !lacks(u.host) && !slices.ContainsFunc(reserved, func(domain string) bool { return u.matches(domain) && lacks(domain) }) {
		return nil
	}
	denial := p.denied(rbac.DeployServices, "for the host name "+u.host)
	denial.Hint = fmt.Sprintf("ask an administrator to add its domain to the domains of your role; you have: %s", p.grants)
	return denial
}

// checkOverlaps requires a permission for each service and route whose requests a new host name could take: those that
// have the name or a wildcard above it, up to the closest service that has all of its paths, and, for a wildcard, those
// that have the names it matches. The wildcard would get their requests on any listener that does not serve them.
func (p *permissions) checkOverlaps(ctx context.Context, u hostUse, uses []hostUse) error {
	closest := 0
	for _, other := range uses {
		if other.route == nil && !other.alias && other.path == "" && (other.host == u.host || other.isAbove(u.host)) {
			closest = max(closest, rules.Specificity(other.host))
		}
	}
	for _, other := range uses {
		takes := other.host == u.host || u.matches(other.host) || other.isAbove(u.host) && rules.Specificity(other.host) >= closest
		if !takes || u.route != nil && other.route != nil && !other.reserved && u.route.Name == other.route.Name {
			continue
		}
		if ok, err := p.controls(ctx, other); err != nil {
			return err
		} else if ok {
			continue
		}
		what, owner := "service", "that service"
		if other.route != nil {
			what, owner = "route", p.describeRoute(ctx, other.route.Name)+" and its services"
		} else if visible, _ := p.allows(ctx, rbac.ReadServices, other.name); visible { // it is not after an error
			owner = other.name
		}
		denial, holds := p.denied(rbac.DeployServices, "for "+owner), "has "+other.host
		if other.reserved {
			denial.Hint, holds = "ask an administrator to make this change", "has a reservation for "+other.host
		}
		return fmt.Errorf("cannot use host name %s, because another %s %s: %w", u.host, what, holds, denial)
	}
	return nil
}

// describeRoute names the route of a set, if the caller may read it.
func (p *permissions) describeRoute(ctx context.Context, setName string) string {
	_, name, _ := strings.Cut(setName, ".")
	if visible, _ := p.allows(ctx, rbac.ReadServices, name); !visible { // it is not after an error
		return "another team's route"
	}
	return setRef(setName)
}
