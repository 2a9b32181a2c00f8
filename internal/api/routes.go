package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

var (
	kindHTTPRoute = resource.NewKind[*pb.HTTPRouteSpec]()
	kindGRPCRoute = resource.NewKind[*pb.GRPCRouteSpec]()
)

// Reasons for which a route is refused or failing.
const (
	reasonInvalidRoute    = "InvalidRoute"
	reasonServiceNotFound = "ServiceNotFound"
	reasonTagNotFound     = "TagNotFound"
	reasonNotHTTP         = "UnsupportedProtocol"
	reasonNotServed       = "ServiceNotServed"
	reasonFurtherPort     = "UnsupportedPort"
	reasonTooManyNames    = "TooManyRuleNames"
	reasonNamedByRoute    = "NamedByRoute"
)

// routeHandler is the handler of the kinds HTTPRoute and GRPCRoute. It stores each route's [rules.Set], which the
// deploy controller publishes.
type routeHandler[S workloadpb.RouteSpec] struct{ *deps }

// setRef returns the route that a set was compiled from, as it is written on the command line.
func setRef(setName string) string { return strings.Replace(setName, ".", "/", 1) }

// storedSet reads a route's set, and authorizes its replacement or removal.
func (d *deps) storedSet(ctx context.Context, setName string) (s rules.Set, version uint64, _ error) {
	s, version, _, err := records.Get(ctx, d.Store, rules.Kind, setName)
	user := d.authorizer.permissions(ctx)
	if err != nil { // it could concern any service
		return s, version, cmp.Or(records.IgnoreCorrupt(err), user.check(ctx, rbac.DeployServices, ""))
	}
	if s.Lost != "" || d.state.GatewayWithOrphanedRoute(setName) != "" { // so could the rules that gateways have kept
		return s, version, user.check(ctx, rbac.DeployServices, "")
	}
	return s, version, user.checkServicesOf(ctx, &s)
}

// Apply implements [resource.Handler].
func (h routeHandler[S]) Apply(ctx context.Context, c *resource.Change[S]) error {
	route := workloadpb.CompileRoute(c.Name, c.New)
	if len(route.Problems) > 0 {
		return refuseRoute(reasonInvalidRoute, route.Problems)
	}
	old, version, err := h.storedSet(ctx, route.Set.Name)
	if err == nil {
		err = h.authorizer.permissions(ctx).checkRoute(ctx, route, &old, c.New.GetHostnames(), c.Same())
	}
	if err != nil {
		return err
	}
	if undoesCommand(c) && rules.DropsAccessControl(&old, &route.Set) {
		return errcode.New(errcode.Invalid, "add the protection to the manifest, or add --force",
			"this would remove an allow list or authentication from a route that a command has changed since the last apply").
			WithReason(resource.ReasonRestrictionRemoved)
	}
	if len(route.Users) > 0 {
		if err := hashPasswords(route.Users, workloadpb.CompileRoute(c.Name, c.Old).Users); err != nil {
			return err
		}
		route = workloadpb.CompileRoute(c.Name, c.New)
	}
	var tx records.Tx
	problems, err := h.resolveRoute(ctx, route, asRequested, &tx)
	for _, p := range problems {
		route.Refuse(p.GetSubject(), "%s; %s", p.GetMessage(), p.GetRemedy())
	}
	if err != nil {
		return err
	} else if len(problems) > 0 {
		return refuseRoute(problems[0].GetReason(), route.Problems)
	}
	s := &route.Set
	if s.Created = old.Created; !c.Exists || s.Created == 0 {
		s.Created = time.Now().UnixNano()
	}
	s.Written = old.Written
	if rules.Encode(s) == rules.Encode(&old) && h.state.GatewayWithOrphanedRoute(s.Name) == "" { // only a write replaces an orphan
		return nil
	}
	s.Written = h.writtenAfter(ctx, &old)
	notes, err := h.checkOtherRoutes(ctx, s, &old)
	if c.Add(notes...); err != nil {
		return err
	}
	records.Put(&tx, rules.Kind, s.Name, version, *s)
	if tenant := authorOf(ctx).Tenant; tenant != "" {
		records.Overwrite(&tx, service.KindRouteTenant, s.Name, tenant)
	}
	h.awaitRules(ctx, len(s.Listeners)+len(old.Listeners) > 0, c.Add)
	return tx.Commit(ctx, h.Store)
}

// writtenAfter returns the [rules.Set.Written] of a set that replaces old, even if the clock has been set back.
func (d *deps) writtenAfter(ctx context.Context, old *rules.Set) int64 {
	if !d.authorizer.permissions(ctx).deploysAnything() {
		return old.Written
	}
	return max(time.Now().UnixNano(), old.Written+1)
}

// deletedSet returns the set that records the deletion of a route, whose present set is old.
func (d *deps) deletedSet(ctx context.Context, name string, old *rules.Set) rules.Set {
	return rules.Set{Name: name, Created: time.Now().UnixNano(), Written: d.writtenAfter(ctx, old)}
}

// Delete implements [resource.Deleter].
func (h routeHandler[S]) Delete(ctx context.Context, c *resource.Change[S]) error {
	name := workloadpb.RouteSetName(c.Name, c.Old)
	old, version, err := h.storedSet(ctx, name)
	if user := h.authorizer.permissions(ctx); err == nil {
		err = user.checkKeptHosts(ctx, &old, nil)
	}
	if err != nil || version == 0 {
		return err
	}
	var tx records.Tx
	tx.Add(records.Removal(service.KindRouteTenant, name))
	// A gateway cannot tell a deleted protected route from one that a restore has lost, so an empty set records the deletion.
	protected := slices.ContainsFunc(old.Rules, func(r rules.Rule) bool { return r.Protection != nil })
	if protected || old.Lost != "" || h.state.GatewayWithOrphanedRoute(name) != "" {
		records.Put(&tx, rules.Kind, name, version, h.deletedSet(ctx, name, &old))
	} else {
		tx.Delete(rules.Kind, name, version)
	}
	h.awaitRules(ctx, len(old.Listeners) > 0, c.Add)
	return tx.Commit(ctx, h.Store)
}

// dropOrphanedRoute replaces with an empty set the rules that gateways have kept since the store was restored. It
// reports whether the resource, which does not exist, is such a route.
func (d *deps) dropOrphanedRoute(ctx context.Context, kindName, name string) (bool, error) {
	setName := strings.ToLower(apikind.Lookup(kindName).GetName()) + "." + name
	old, _, _, _ := records.Get(ctx, d.Store, rules.Kind, setName)
	if old.Lost == "" && d.state.GatewayWithOrphanedRoute(setName) == "" {
		return false, nil
	}
	if err := d.authorizer.permissions(ctx).check(ctx, rbac.DeployServices, ""); err != nil { // its contents are unknown
		return true, err
	}
	var tx records.Tx
	records.Overwrite(&tx, rules.Kind, setName, d.deletedSet(ctx, setName, &old))
	return true, tx.Commit(ctx, d.Store)
}

// awaitRules makes a commit that concerns the gateways wait briefly until they have it.
func (d *deps) awaitRules(ctx context.Context, onGateways bool, note func(...alert.Alert)) {
	if !onGateways {
		return
	}
	next := max(d.Store.Written(), d.Store.Snapshot().Sequence()) + 1 // the commit is no older
	d.Store.OnCommit(ctx, func() {
		if pending, _ := d.state.AwaitGateways(d.Store.At(ctx, d.Store.Snapshot()), next, routeAckTimeout); len(pending) > 0 {
			note(alert.New(apikind.ReasonGatewaysPending, "These gateways may still use the previous routes: {gateways}.", pending))
		}
	})
}

func refuseRoute(reason string, problems []workloadpb.FieldProblem) error {
	var all []string
	for _, p := range problems[:min(len(problems), 10)] {
		all = append(all, p.Path+": "+p.Message)
	}
	return errcode.New(errcode.Invalid, "nothing was changed", "%s", strings.Join(all, ". ")).WithReason(reason)
}

// maxPasswordCost limits the time that a gateway spends on one guess to about a second.
const maxPasswordCost = 14

const bcryptPattern = `\$2[aby]\$\d\d\$[./A-Za-z0-9]{53}`

var (
	bcryptHash = regexp.MustCompile("^" + bcryptPattern + "$")
	otherHash  = regexp.MustCompile(`^(\$(1|2.?|5|6|apr1|argon2\w*)\$|\{SHA\})`) // it would become the password
)

// hashPasswords replaces the users' passwords with hashes. One that has not changed keeps its hash from old.
func hashPasswords(users, old []*pb.RouteUser) error {
	type login struct{ user, password string }
	hashes := map[login]string{}
	for position, u := range users {
		given := login{u.GetUser(), u.GetPassword()}
		if cost, err := bcrypt.Cost([]byte(given.password)); err == nil && cost <= maxPasswordCost && bcryptHash.MatchString(given.password) {
			continue
		}
		// Only one cheap hash is tried, which bounds the work. bcrypt would ignore a password's bytes after 72.
		i := slices.IndexFunc(old, func(o *pb.RouteUser) bool { return o.GetUser() == given.user })
		if position < len(old) && old[position].GetUser() == given.user {
			i = position
		}
		if i >= 0 && hashes[given] == "" && len(given.password) <= 72 {
			hash := []byte(old[i].GetPassword())
			if cost, _ := bcrypt.Cost(hash); cost <= bcrypt.DefaultCost && bcrypt.CompareHashAndPassword(hash, []byte(given.password)) == nil {
				hashes[given] = string(hash)
			}
		}
		if hashes[given] == "" {
			hash, err := bcrypt.GenerateFromPassword([]byte(given.password), bcrypt.DefaultCost)
			if hashes[given] = string(hash); err != nil || otherHash.MatchString(given.password) {
				return refuseRoute(reasonInvalidRoute, []workloadpb.FieldProblem{{
					Path:    "protection.basicAuth[" + given.user + "].password",
					Message: fmt.Sprintf("use a password of up to 72 bytes, or a bcrypt hash with a cost of up to %d", maxPasswordCost),
				}})
			}
		}
		u.Password = hashes[given]
	}
	return nil
}

// routeTarget is what routes need to know about a service.
type routeTarget struct {
	exists bool
	access exposure.Access
	ports  []view.Port
	tags   []string
}

// targetState selects the state of a deployed service against which a route is checked.
type targetState uint8

const (
	asServed    targetState = iota
	asRequested             // once its last deploy, which may be part of the same request, has succeeded
)

// readTarget also makes tx depend on the owner of the service's name.
func (d *deps) readTarget(ctx context.Context, name string, state targetState, tx *records.Tx) (t routeTarget, err error) {
	_, version, _, err := records.Get(ctx, d.Store, ownership.Kind, name)
	if tx.RequireVersion(ownership.Kind, name, version); err != nil {
		return t, err
	}
	if t.exists, _, err = (&serviceSettings{d}).exists(ctx, name); err != nil {
		return t, err
	}
	s, ix, err := d.state.AccessRecords(ctx, name)
	if err != nil {
		return t, err
	}
	p, _, _, policyErr := records.Get(ctx, d.Store, policy.Kind, name)
	sources, _, _, sourcesErr := records.Get(ctx, d.Store, policy.KindSources, name)
	t.access, t.ports = ix.Access(s), p.Ports
	if state == asRequested && s.Desired.Exists() {
		t.access = ix.Access(&service.Snapshot{Service: name, Desired: s.Desired, DesiredDigest: s.DesiredDigest})
	}
	for _, target := range s.Desired.Value.Traffic {
		t.tags = append(t.tags, target.Tag)
	}
	if c := s.Catalog.Value; !s.Desired.Value.SplitChangedSince(c.ObservedGeneration) { // otherwise they are being replaced
		for _, share := range c.Traffic {
			t.tags = append(t.tags, share.Tag)
		}
	}
	for _, source := range sources.List {
		t.tags = append(t.tags, source.Tag)
	}
	return t, cmp.Or(policyErr, sourcesErr)
}

// resolveRoute checks the services that a route names, and gives its back ends their ports.
func (d *deps) resolveRoute(
	ctx context.Context, route *workloadpb.Route, state targetState, tx *records.Tx,
) (problems []*pb.IntegrationProblem, err error) {
	targets, reported := map[string]routeTarget{}, map[string]bool{}
	for _, ref := range route.References {
		t, known := targets[ref.Service]
		if !known {
			if t, err = d.readTarget(ctx, ref.Service, state, tx); err != nil {
				return nil, err
			}
			targets[ref.Service] = t
		}
		if p := t.resolve(ref, route.Set.Listeners); p != nil && !reported[p.GetMessage()] {
			problems, reported[p.GetMessage()] = append(problems, p), true
		}
	}
	return problems, nil
}

func (t routeTarget) resolve(ref workloadpb.RouteReference, listeners []rules.Listener) *pb.IntegrationProblem {
	name, b := ref.Service, ref.Backend
	problem := func(reason, field, remedy, format string, args ...any) *pb.IntegrationProblem {
		if ref.Authenticates {
			field = "service"
		}
		return &pb.IntegrationProblem{Reason: reason, Subject: ref.Path + "." + field, Message: fmt.Sprintf(format, args...), Remedy: remedy}
	}
	further := slices.IndexFunc(t.ports, func(p view.Port) bool { return p.Number == ref.Port })
	public := slices.Contains(listeners, rules.HTTP) || slices.Contains(listeners, rules.HTTPS)
	switch a := t.access; {
	case a.Reason == exposure.ReasonPool:
		return problem(reasonNotHTTP, "name", "name a service", "%s is a worker pool", name)
	case !t.exists:
		return problem(reasonServiceNotFound, "name", "deploy or declare it, and then apply the route", "there is no service %s", name)
	case further > 0 && (b == nil || len(listeners) > 0):
		return problem(reasonFurtherPort, "port", "omit the port",
			"%d is not the first port of %s, and only the back end of a route without a Gateway can use another", ref.Port, name)
	case further > 0 && t.ports[further].Protocol == view.TCP, further <= 0 && a.Reason == exposure.ReasonTCP:
		return problem(reasonNotHTTP, "name", "name an HTTP or gRPC service", "the protocol of %s is tcp", name)
	case ref.Authenticates && !a.Routed:
		return problem(reasonNotServed, "", "run `fairlead expose "+name+" --visibility cluster-local`", "gateways have no route to %s", name)
	case b == nil:
	case b.Tag != "" && !slices.Contains(t.tags, b.Tag):
		return problem(reasonTagNotFound, "name", "add it with `fairlead traffic "+name+" --tag "+b.Tag+"=REVISION`", "%s has no tag %s", name, b.Tag)
	case public && a.Visibility == routing.Internal:
		return problem(reasonNotServed, "name", "make it public, or give the route's Gateway the sectionName internal", "%s is cluster-local", name)
	case len(listeners) > 0 && a.Visibility > routing.Internal:
		return problem(reasonNotServed, "name", "see `fairlead explain "+name+"` and `fairlead expose`", "gateways do not serve %s (%s)", name, a.Reason)
	case further > 0:
		b.Port = t.ports[further].Name
	}
	return nil
}

// checkOtherRoutes applies the limits that a set shares with others, and returns notes on their combined effect.
func (d *deps) checkOtherRoutes(ctx context.Context, s, old *rules.Set) (notes alert.List, _ error) {
	if len(s.Services) == 0 && maps.Equal(namedBackends(s), namedBackends(old)) { // reading every route is slow
		return nil, nil
	}
	rows, err := table.Latest(ctx, d.Store, rules.Kind)
	all := make([]*rules.Set, 0, len(rows)+1)
	for _, row := range rows {
		if row.Err == nil && row.Name != s.Name {
			all = append(all, &row.Value)
		}
	}
	all = append(all, s)
	names, catchesAll := map[string]map[string]bool{}, map[string]bool{} // by service
	for _, set := range all {
		for i, r := range set.Rules {
			for j, b := range r.Backends {
				if r.Name == "" {
					break
				} else if names[b.Service] == nil {
					names[b.Service] = map[string]bool{}
				}
				if names[b.Service][r.Name] = true; len(names[b.Service]) > rules.MaxNames && set.Name == s.Name {
					return nil, refuseRoute(reasonTooManyNames, []workloadpb.FieldProblem{{
						Path:    fmt.Sprintf("spec.rules[%d].backendRefs[%d]", i, j),
						Message: fmt.Sprintf("more than %d named rules would lead to %s; name only those whose health matters", rules.MaxNames, b.Service),
					}})
				}
			}
			for _, parent := range set.Services {
				catchesAll[parent] = catchesAll[parent] || len(set.CallerHosts()) == 0 && slices.ContainsFunc(r.Matches, matchesAll)
			}
		}
	}
	for _, parent := range s.Services {
		if hosts := s.CallerHosts(); !catchesAll[parent] && len(hosts) > 0 {
			notes.Add("CallsLimitedToHosts", "Calls to {service} get 404 unless their Host header is one of {hosts}. "+
				"To route them all, remove spec.hostnames.", parent, hosts)
		} else if !catchesAll[parent] {
			notes.Add("NoCatchAll", "Calls to {service} that match no rule get 404. To pass them on, add a rule without matches.", parent)
		}
	}
	return notes, err
}

func matchesAll(m rules.Match) bool {
	return m.PathType == rules.Prefix && m.Path == "/" && m.Method == "" && len(m.Headers)+len(m.Query) == 0
}

// checkNotRouted refuses to end a service that a route names.
func (d *deps) checkNotRouted(ctx context.Context, name string) error {
	all, err := records.List(ctx, d.Store, rules.Kind, "")
	for _, s := range all {
		if slices.Contains(s.References(), name) {
			return errcode.New(errcode.Conflict, "first change or delete the route; to delete the service anyway, add --force",
				"cannot delete %s: %s names it", name, d.authorizer.permissions(ctx).describeRoute(ctx, s.Name)).WithReason(reasonNamedByRoute)
		}
	}
	return cmp.Or(err, d.checkAuthenticatesNothing(ctx, name))
}

// namedBackends returns the pairs of a rule's name and a service that it leads to.
func namedBackends(s *rules.Set) map[[2]string]bool {
	pairs := map[[2]string]bool{}
	for _, r := range s.Rules {
		for i := 0; i < len(r.Backends) && r.Name != ""; i++ {
			pairs[[2]string{r.Name, r.Backends[i].Service}] = true
		}
	}
	return pairs
}
