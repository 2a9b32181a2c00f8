package workloadpb

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// Limits on one route, besides [rules.MaxRules].
const (
	maxRouteHosts   = 100
	maxRouteEntries = 20_000 // matches times host names, which is the size of a rules.Table
	maxRouteBytes   = 1 << 20
)

// GatewayAPIGroup is the API group of HTTPRoute and GRPCRoute.
const GatewayAPIGroup = "gateway.networking.k8s.io"

// ReasonRouteBroken is the reason of a service's note that a route can no longer use it.
const ReasonRouteBroken = "RouteBroken"

// RouteSpec is a [*pb.HTTPRouteSpec] or a [*pb.GRPCRouteSpec].
type RouteSpec interface {
	proto.Message
	GetParentRefs() []*pb.RouteParent
	GetHostnames() []string
	GetProtection() *pb.RouteProtection
	GetDedicatedGateway() string
}

// Route is a compiled HTTPRoute or GRPCRoute. Its set must not be used if it has problems.
type Route struct {
	Set      rules.Set
	Problems []FieldProblem
	// References lists the services that the spec names. Only the control plane can check them.
	References []RouteReference
	// Users lists the spec's users. The set has their passwords as they were given, and must get hashes.
	Users []*pb.RouteUser
}

// FieldProblem is a mistake in the field with a path such as spec.rules[0].name.
type FieldProblem struct{ Path, Message string }

// RouteReference is a field that names a service. It is a parent unless it has a Backend or Authenticates.
type RouteReference struct {
	Path, Service string
	Port          int
	Backend       *rules.Backend // in the route's set; its Port is not set yet
	Authenticates bool
}

// RouteSetName returns the name of a route's [rules.Set].
func RouteSetName(name string, spec RouteSpec) string {
	if _, ok := spec.(*pb.GRPCRouteSpec); ok {
		return "grpcroute." + name
	}
	return "httproute." + name
}

// CompileRoute validates a spec as far as that needs no other object, and compiles it.
func CompileRoute(name string, spec RouteSpec) *Route {
	c := &Route{Set: rules.Set{Name: RouteSetName(name, spec)}}
	if !isDNSName(name) {
		c.Refuse("metadata.name", "use lower-case letters, digits, hyphens and dots")
	}
	c.attach(spec.GetParentRefs(), spec.GetHostnames())
	if c.Set.Gateway = spec.GetDedicatedGateway(); c.Set.Gateway != "" && !naming.IsDNSLabel(c.Set.Gateway) {
		c.Refuse("spec.dedicatedGateway", "use up to 63 lower-case letters, digits and hyphens")
	}
	defaults := c.protection("spec.protection", spec.GetProtection(), protection{})
	switch spec := spec.(type) {
	case *pb.HTTPRouteSpec:
		for path, m := range elements("spec.rules", orOne(spec.GetRules())) {
			r := rules.Rule{}
			for path, match := range elements(path+".matches", orOne(m.GetMatches())) {
				r.Matches = append(r.Matches, c.httpMatch(path, match))
			}
			c.timeouts(path, m.GetTimeouts(), &r)
			r.Retry = c.retry(path+".retry", m.GetRetry())
			c.addRule(path, m, r, defaults, httpFilters)
		}
	case *pb.GRPCRouteSpec:
		for path, m := range elements("spec.rules", orOne(spec.GetRules())) {
			r := rules.Rule{}
			for path, match := range elements(path+".matches", orOne(m.GetMatches())) {
				r.Matches = append(r.Matches, c.grpcMatch(path, match))
			}
			c.addRule(path, m, r, defaults, grpcFilters)
		}
		c.preferServices(spec)
	}
	c.checkSize()
	return c
}

// Refuse adds a problem.
func (c *Route) Refuse(path, format string, args ...any) {
	c.Problems = append(c.Problems, FieldProblem{path, fmt.Sprintf(format, args...)})
}

func (c *Route) check(path string, err error) {
	if input, ok := errors.AsType[*naming.InputError](err); ok && input.Hint != "" {
		c.Refuse(path, "%v; %s", err, input.Hint)
	} else if err != nil {
		c.Refuse(path, "%v", err)
	}
}

// choice returns value, or the first of the allowed values if it is empty.
func (c *Route) choice(path, value string, allowed ...string) string {
	if value != "" && !slices.Contains(allowed, value) {
		c.Refuse(path, "%.80q is not supported; use %s", value, strings.TrimPrefix(strings.Join(allowed, " or "), " or "))
	}
	return cmp.Or(value, allowed[0])
}

// elements yields the elements of a list with their paths.
func elements[T any](path string, list []T) func(func(string, T) bool) {
	return func(yield func(string, T) bool) {
		for i := 0; i < len(list) && yield(fmt.Sprintf("%s[%d]", path, i), list[i]); i++ {
		}
	}
}

// orOne returns list or, if that is empty, one element with all defaults.
func orOne[T any](list []*T) []*T {
	if len(list) == 0 {
		return []*T{nil}
	}
	return list
}

func isDNSName(name string) bool {
	return len(name) <= 253 && !slices.ContainsFunc(strings.Split(name, "."), func(label string) bool { return !naming.IsDNSLabel(label) })
}

func sortedSet[T cmp.Ordered](list []T) []T {
	slices.Sort(list)
	return slices.Compact(list)
}

func (c *Route) attach(parents []*pb.RouteParent, hosts []string) {
	s := &c.Set
	if len(parents)+len(hosts) == 0 {
		c.Refuse("spec.parentRefs", "name a Gateway or a Service, or list spec.hostnames")
	}
	for path, p := range elements("spec.parentRefs", orOne(parents)) {
		if c.choice(path+".kind", p.GetKind(), "Gateway", "Service") == "Service" {
			c.choice(path+".group", p.GetGroup(), "core")
			if c.check(path+".name", naming.CheckServiceName(p.GetName())); p.GetSectionName() != "" {
				c.Refuse(path+".sectionName", "is not supported; a route applies to a service's first port")
			}
			s.Services = append(s.Services, p.GetName())
			c.References = append(c.References, RouteReference{Path: path, Service: p.GetName(), Port: int(p.GetPort())})
			continue
		}
		if c.choice(path+".group", p.GetGroup(), GatewayAPIGroup); p.GetPort() != 0 {
			c.Refuse(path+".port", "is not supported; select listeners with the sectionName http, https or internal")
		}
		if section := c.choice(path+".sectionName", p.GetSectionName(), "", "http", "https", "internal"); section != "" {
			s.Listeners = append(s.Listeners, rules.Listener(section))
		} else {
			s.Listeners = append(s.Listeners, rules.HTTP, rules.HTTPS, rules.Internal)
		}
	}
	for path, host := range elements("spec.hostnames", hosts) {
		s.Hosts = append(s.Hosts, c.hostName(path, host))
	}
	s.Listeners, s.Services, s.Hosts = sortedSet(s.Listeners), sortedSet(s.Services), sortedSet(s.Hosts)
}

// LocalHostOwner returns the service for which a name under localhost is reserved, or "".
func LocalHostOwner(host string) string {
	if prefix, ok := strings.CutSuffix(host, "."+naming.LocalDomain); ok {
		return prefix[strings.LastIndexByte(prefix, '.')+1:]
	}
	return ""
}

func (c *Route) hostName(path, given string) string {
	host := strings.TrimSuffix(strings.ToLower(given), ".")
	switch {
	case len(c.Set.Listeners) == 0: // it is only a condition on the requests to a service
		if !isDNSName(strings.TrimPrefix(host, naming.WildcardPrefix)) {
			c.Refuse(path, "%.260q is not a DNS name", given)
		}
	case naming.IsInternalHost(host):
		c.Refuse(path, "the names under %s are reserved; attach the route to the Service instead", naming.InternalDomain)
	default:
		_, err := naming.NormalizeHostName(LocalHostOwner(host), given)
		c.check(path, err)
	}
	return host
}

// commonRule has the fields that both kinds of rules have.
type commonRule interface {
	GetName() string
	GetFilters() []*pb.RouteFilter
	GetBackendRefs() []*pb.RouteBackend
	GetSessionPersistence() *pb.RouteSessionPersistence
	GetProtection() *pb.RouteProtection
}

// addRule completes r, which has its matches, and adds it to the set.
func (c *Route) addRule(path string, m commonRule, r rules.Rule, defaults protection, filters []string) {
	if r.Name = m.GetName(); r.Name != "" && !naming.IsDNSLabel(r.Name) {
		c.Refuse(path+".name", "use up to 63 lower-case letters, digits and hyphens")
	} else if r.Name != "" && slices.ContainsFunc(c.Set.Rules, func(other rules.Rule) bool { return other.Name == r.Name }) {
		c.Refuse(path+".name", "another rule has the name %s", r.Name)
	}
	c.filters(path+".filters", m.GetFilters(), &r, filters)
	if r.Redirect != nil && (r.Rewrite != nil || len(m.GetBackendRefs()) > 0) {
		c.Refuse(path+".filters", "a RequestRedirect excludes a URLRewrite and backendRefs")
	}
	if len(r.Mirrors) > 0 && len(m.GetBackendRefs()) == 0 {
		c.Refuse(path+".filters", "a RequestMirror needs backendRefs, which answer the requests")
	}
	r.Backends = make([]rules.Backend, 0, len(m.GetBackendRefs())) // the references point into it
	for path, b := range elements(path+".backendRefs", m.GetBackendRefs()) {
		if b.GetUnresolved() {
			r.Unresolved += c.weight(path, b)
			continue
		}
		r.Backends = append(r.Backends, c.backend(path, b))
		added := &r.Backends[len(r.Backends)-1]
		c.References = append(c.References, RouteReference{Path: path, Service: added.Service, Port: int(b.GetPort()), Backend: added})
	}
	r.Affinity = c.affinity(path+".sessionPersistence", m.GetSessionPersistence(), r.Name)
	r.Protection = c.protection(path+".protection", m.GetProtection(), defaults).compiled()
	c.Set.Rules = append(c.Set.Rules, r)
}

// destinationRef has the fields that name a back end or a mirror.
type destinationRef interface {
	GetName() string
	GetGroup() string
	GetKind() string
}

func (c *Route) destination(path string, m destinationRef) rules.Backend {
	c.choice(path+".kind", m.GetKind(), "Service")
	c.choice(path+".group", m.GetGroup(), "core")
	tag, name, tagged := naming.CutTag(m.GetName())
	if c.check(path+".name", naming.CheckServiceName(name)); tagged {
		c.check(path+".name", naming.CheckTag(name, tag))
	}
	return rules.Backend{Service: name, Tag: tag}
}

func (c *Route) backend(path string, m *pb.RouteBackend) rules.Backend {
	b := c.destination(path, m)
	var filtered rules.Rule
	c.filters(path+".filters", m.GetFilters(), &filtered, backendFilters)
	b.Weight, b.Edits = c.weight(path, m), filtered.Edits
	return b
}

func (c *Route) weight(path string, m *pb.RouteBackend) int {
	if m.Weight == nil {
		return 1
	}
	return c.number(path+".weight", m.GetWeight(), 0, rules.MaxWeight)
}

func (c *Route) number(path string, n, least, most int32) int {
	if n < least || n > most {
		c.Refuse(path, "must be from %d to %d", least, most)
	}
	return int(n)
}

const (
	exactType  = "Exact"
	regexpType = "RegularExpression"
)

func (c *Route) httpMatch(path string, m *pb.HTTPRouteMatch) rules.Match {
	out := rules.Match{
		Path:    cmp.Or(m.GetPath().GetValue(), "/"),
		Method:  c.choice(path+".method", m.GetMethod(), "", "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"),
		Headers: c.fields(path+".headers", m.GetHeaders(), true), Query: c.fields(path+".queryParams", m.GetQueryParams(), false),
	}
	switch c.choice(path+".path.type", m.GetPath().GetType(), "PathPrefix", exactType, regexpType) {
	case regexpType:
		out.PathType = rules.Regexp
		c.checkRegexp(path+".path.value", out.Path)
		return out
	case exactType:
		out.PathType = rules.Exact
	}
	c.check(path+".path.value", service.CheckURLPath(out.Path))
	return out
}

func (c *Route) checkRegexp(path, expression string) {
	_, err := rules.CheckRegexp(expression)
	c.check(path, err)
}

func (c *Route) fields(path string, list []*pb.RouteFieldMatch, areHeaders bool) (out []rules.Field) {
	for path, m := range elements(path, list) {
		f := rules.Field{Name: m.GetName(), Value: m.GetValue(), Regexp: c.choice(path+".type", m.GetType(), exactType, regexpType) == regexpType}
		switch {
		case !httpguts.ValidHeaderFieldName(f.Name):
			c.Refuse(path+".name", "%.80q is not a valid name", f.Name)
		case areHeaders && strings.EqualFold(f.Name, "Host"):
			c.Refuse(path+".name", "match the host with spec.hostnames")
		case f.Value == "" || !httpguts.ValidHeaderFieldValue(f.Value):
			c.Refuse(path+".value", "is required, and must not have control characters")
		case f.Regexp:
			c.checkRegexp(path+".value", f.Value)
		}
		// Gateway API considers only the first condition on a name.
		if !slices.ContainsFunc(out, func(g rules.Field) bool { return g.Name == f.Name || areHeaders && strings.EqualFold(g.Name, f.Name) }) {
			out = append(out, f)
		}
	}
	return out
}

var grpcName = regexp.MustCompile(`^(\.?[A-Za-z_]\w*(\.[A-Za-z_]\w*)*)?$`)

func (c *Route) grpcMatch(path string, m *pb.GRPCRouteMatch) rules.Match {
	out := rules.Match{Path: "/", Headers: c.fields(path+".headers", m.GetHeaders(), true)}
	name, method := m.GetMethod().GetService(), m.GetMethod().GetMethod()
	switch path += ".method"; {
	case m.GetMethod() == nil:
	case name == "" && method == "":
		c.Refuse(path, "needs a service, a method or both")
	case c.choice(path+".type", m.GetMethod().GetType(), exactType, regexpType) == regexpType:
		c.checkRegexp(path+".service", name)
		c.checkRegexp(path+".method", method)
		out.PathType, out.Path = rules.Regexp, "/"+segmentPattern(name)+"/"+segmentPattern(method)
	case !grpcName.MatchString(name):
		c.Refuse(path+".service", "%.80q is not the name of a gRPC service", name)
	case !grpcName.MatchString(method) || strings.Contains(method, "."):
		c.Refuse(path+".method", "%.80q is not the name of a gRPC method", method)
	case name == "":
		out.PathType, out.Path = rules.Regexp, anyService+method
	case method == "":
		out.Path += strings.TrimPrefix(name, ".")
	default:
		out.PathType, out.Path = rules.Exact, "/"+strings.TrimPrefix(name, ".")+"/"+method
	}
	return out
}

const anyService = "/[^/]+/"

// segmentPattern returns an expression for a part of a path, given one for the part alone.
func segmentPattern(expression string) string {
	if expression == "" {
		return "[^/]+"
	}
	if !strings.HasSuffix(expression, `\$`) {
		expression = strings.TrimSuffix(expression, "$")
	}
	return "(?:" + strings.TrimPrefix(expression, "^") + ")"
}

// preferServices lets a match on a service win over one on only a method, as GRPCRoute requires. Among paths, the
// latter's expression would win over the former's prefix, so the former gets an exact path for that method.
func (c *Route) preferServices(spec *pb.GRPCRouteSpec) {
	var methods []string
	taken := map[string]bool{} // the paths whose calls all go to a more specific match
	for i, r := range spec.GetRules() {
		for j, m := range r.GetMatches() {
			if compiled := c.Set.Rules[i].Matches[j]; compiled.PathType == rules.Exact && len(compiled.Headers) == 0 {
				taken[compiled.Path] = true
			} else if compiled.Path == anyService+m.GetMethod().GetMethod() {
				methods = append(methods, m.GetMethod().GetMethod())
			}
		}
	}
	added := 0
	for _, method := range sortedSet(methods) {
		for i := 0; i < len(c.Set.Rules) && added <= maxRouteEntries; i++ {
			r := &c.Set.Rules[i]
			for _, m := range r.Matches {
				if path := m.Path + "/" + method; m.PathType == rules.Prefix && m.Path != "/" && !taken[path] {
					r.Matches, added = append(r.Matches, rules.Match{Path: path, PathType: rules.Exact, Headers: m.Headers}), added+1
				}
			}
		}
	}
}

func (c *Route) checkSize() {
	s, matches, size := &c.Set, 0, 0
	for i := 0; i < len(s.Rules) && size <= maxRouteBytes; i++ { // rules share their defaults, but not once encoded
		matches, size = matches+len(s.Rules[i].Matches), size+len(rules.Encode(&rules.Set{Rules: s.Rules[i : i+1]}))
	}
	switch {
	case len(s.Hosts) > maxRouteHosts:
		c.Refuse("spec.hostnames", "has more than %d names; divide the route", maxRouteHosts)
	case len(s.Rules) > rules.MaxRules:
		c.Refuse("spec.rules", "has more than %d rules; divide the route", rules.MaxRules)
	case matches*max(1, len(s.Hosts)) > maxRouteEntries:
		c.Refuse("spec.rules", "its matches times its host names exceed %d; divide the route", maxRouteEntries)
	case size > maxRouteBytes:
		c.Refuse("spec.rules", "is larger than %d bytes when each rule has its protection; divide the route", maxRouteBytes)
	case len(c.Problems) == 0:
		c.check("spec.rules", s.Compile())
	}
}
