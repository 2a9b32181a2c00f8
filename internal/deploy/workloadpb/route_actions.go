package workloadpb

import (
	"cmp"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file compiles what a rule does with its requests.

const (
	defaultAttempts  = 2
	maxAttempts      = 10
	maxRouteDuration = 24 * time.Hour
	maxCookieAge     = 400 * 24 * time.Hour // browsers keep none for longer
	maxRouteUsers    = 100
	maxMirrors       = 8
	maxPageBytes     = 64 << 10
)

// The filters of an HTTPRoute's rule, in the order of their fields below. A GRPCRoute's rule and a back end have fewer.
var (
	httpFilters    = []string{"RequestHeaderModifier", "ResponseHeaderModifier", "RequestMirror", "RequestRedirect", "URLRewrite"}
	grpcFilters    = httpFilters[:3]
	backendFilters = httpFilters[:2]
)

// filters applies a list of filters to r, which has its matches.
func (c *Route) filters(path string, list []*pb.RouteFilter, r *rules.Rule, types []string) {
	seen := map[string]bool{}
	for path, f := range elements(path, list) {
		given := []bool{
			f.RequestHeaderModifier != nil, f.ResponseHeaderModifier != nil, f.RequestMirror != nil, f.RequestRedirect != nil, f.UrlRewrite != nil,
		}
		switch i := slices.Index(types, f.GetType()); {
		case f.GetType() == "ExternalAuth":
			c.Refuse(path+".type", "ExternalAuth is not supported; use protection.forwardAuth")
		case i < 0:
			c.Refuse(path+".type", "%.80q is not supported here; use %s", f.GetType(), strings.Join(types, " or "))
		case slices.Index(given, true) != i || slices.Contains(given[i+1:], true):
			c.Refuse(path, "must have the field for its type, %s, and no other", f.GetType())
		case f.RequestMirror != nil:
			c.addMirror(path+".requestMirror", f.GetRequestMirror(), r)
		case seen[f.GetType()]:
			c.Refuse(path+".type", "%s must not be repeated", f.GetType())
		case f.RequestHeaderModifier != nil:
			r.Request = c.headerEdit(path+".requestHeaderModifier", f.GetRequestHeaderModifier())
		case f.ResponseHeaderModifier != nil:
			r.Response = c.headerEdit(path+".responseHeaderModifier", f.GetResponseHeaderModifier())
		case f.RequestRedirect != nil:
			r.Redirect = c.redirect(path+".requestRedirect", f.GetRequestRedirect(), r.Matches)
		default:
			r.Rewrite = new(c.rewrite(path+".urlRewrite", f.GetUrlRewrite().GetHostname(), f.GetUrlRewrite().GetPath(), r.Matches))
		}
		seen[f.GetType()] = true
	}
}

func (c *Route) addMirror(path string, m *pb.RouteMirror, r *rules.Rule) {
	ref := m.GetBackendRef()
	switch {
	case ref == nil:
		c.Refuse(path+".backendRef", "is required")
		return
	case len(r.Mirrors) == maxMirrors:
		c.Refuse(path, "a rule may have %d mirrors", maxMirrors)
		return
	case r.Mirrors == nil:
		r.Mirrors = make([]rules.Mirror, 0, maxMirrors) // the references point into it
	}
	r.Mirrors = append(r.Mirrors, rules.Mirror{Backend: c.destination(path+".backendRef", ref), Share: c.mirroredShare(path, m)})
	added := &r.Mirrors[len(r.Mirrors)-1].Backend
	c.References = append(c.References, RouteReference{Path: path + ".backendRef", Service: added.Service, Port: int(ref.GetPort()), Backend: added})
}

func (c *Route) mirroredShare(path string, m *pb.RouteMirror) float64 {
	switch f := m.GetFraction(); {
	case m.Percent != nil && f != nil:
		c.Refuse(path, "must not have both percent and fraction")
	case m.Percent != nil:
		return float64(c.number(path+".percent", m.GetPercent(), 0, 100)) / 100
	case f != nil && f.Numerator == nil:
		c.Refuse(path+".fraction.numerator", "is required")
	case f != nil:
		whole := int32(100)
		if f.Denominator != nil {
			whole = f.GetDenominator()
		}
		denominator := max(1, c.number(path+".fraction.denominator", whole, 1, math.MaxInt32))
		return float64(c.number(path+".fraction.numerator", f.GetNumerator(), 0, int32(denominator))) / float64(denominator)
	}
	return 1
}

// reservedHeaders frame a message or belong to one connection.
var reservedHeaders = strings.Fields("host content-length connection keep-alive proxy-connection proxy-authenticate " +
	"proxy-authorization te trailer transfer-encoding upgrade")

// editableHeader checks the name of a header that a rule writes.
func (c *Route) editableHeader(path, name string) string {
	switch lower := strings.ToLower(name); {
	case !httpguts.ValidHeaderFieldName(name):
		c.Refuse(path, "%.80q is not the name of a header", name)
	case lower == "host":
		c.Refuse(path, "change the host with the hostname of a URLRewrite")
	case slices.Contains(reservedHeaders, lower) || strings.HasPrefix(lower, "fairlead-"):
		c.Refuse(path, "the header %s is reserved for the proxies", name)
	}
	return name
}

func (c *Route) headerEdit(path string, m *pb.RouteHeaderModifier) (e rules.HeaderEdit) {
	headers := func(path string, list []*pb.RouteHeader) (out []rules.Header) {
		for path, h := range elements(path, list) {
			if h.GetValue() == "" || len(h.GetValue()) > 4096 || !httpguts.ValidHeaderFieldValue(h.GetValue()) {
				c.Refuse(path+".value", "must have 1 to 4096 bytes, and no control characters")
			}
			out = append(out, rules.Header{Name: c.editableHeader(path+".name", h.GetName()), Value: h.GetValue()})
		}
		return out
	}
	e.Set, e.Add = headers(path+".set", m.GetSet()), headers(path+".add", m.GetAdd())
	for path, name := range elements(path+".remove", m.GetRemove()) {
		e.Remove = append(e.Remove, c.editableHeader(path, name))
	}
	return e
}

func (c *Route) redirect(path string, m *pb.RouteRedirect, matches []rules.Match) *rules.Redirect {
	status := cmp.Or(int(m.GetStatusCode()), http.StatusFound)
	c.choice(path+".statusCode", strconv.Itoa(status), "301", "302", "303", "307", "308")
	return &rules.Redirect{
		Status: status, Scheme: c.choice(path+".scheme", m.GetScheme(), "", "http", "https"),
		Port: c.number(path+".port", m.GetPort(), 0, math.MaxUint16), Rewrite: c.rewrite(path, m.GetHostname(), m.GetPath(), matches),
	}
}

func (c *Route) rewrite(path, host string, m *pb.RoutePathModifier, matches []rules.Match) rules.Rewrite {
	w := rules.Rewrite{Host: strings.ToLower(host)}
	if host != "" && !isDNSName(w.Host) {
		c.Refuse(path+".hostname", "%.260q is not a DNS name without a port or wildcard", host)
	}
	switch path += ".path"; {
	case m == nil:
	case m.GetType() == "ReplaceFullPath" && m.ReplaceFullPath != nil && m.ReplacePrefixMatch == nil:
		w.Path = cmp.Or(m.GetReplaceFullPath(), "/")
		c.check(path+".replaceFullPath", service.CheckURLPath(w.Path))
	case m.GetType() != "ReplacePrefixMatch" || m.ReplacePrefixMatch == nil || m.ReplaceFullPath != nil:
		c.Refuse(path, "needs the type ReplaceFullPath with replaceFullPath, or ReplacePrefixMatch with replacePrefixMatch")
	case slices.ContainsFunc(matches, func(m rules.Match) bool { return m.PathType != rules.Prefix }):
		c.Refuse(path+".type", "ReplacePrefixMatch needs matches of the type PathPrefix")
	default:
		w.Prefix = cmp.Or(m.GetReplacePrefixMatch(), "/")
		c.check(path+".replacePrefixMatch", service.CheckURLPath(w.Prefix))
	}
	return w
}

// duration returns zero for a missing value.
func (c *Route) duration(path string, m *durationpb.Duration, most time.Duration) time.Duration {
	d := m.AsDuration()
	if d != 0 && (d < time.Millisecond || d > most) {
		c.Refuse(path, "must be from 1ms to %s", most)
	}
	return d
}

func (c *Route) timeouts(path string, m *pb.RouteTimeouts, r *rules.Rule) {
	timeout := func(field string, m *durationpb.Duration) time.Duration {
		if m == nil {
			return 0
		}
		return cmp.Or(c.duration(path+".timeouts."+field, m, maxRouteDuration), rules.NoTimeout)
	}
	r.Timeout, r.AttemptTimeout = timeout("request", m.GetRequest()), timeout("backendRequest", m.GetBackendRequest())
	if r.Timeout > 0 && r.AttemptTimeout > r.Timeout {
		c.Refuse(path+".timeouts.backendRequest", "must not be longer than timeouts.request")
	}
}

func (c *Route) retry(path string, m *pb.RouteRetry) *rules.Retry {
	if m == nil {
		return nil
	}
	r := &rules.Retry{Attempts: defaultAttempts, Backoff: c.duration(path+".backoff", m.GetBackoff(), time.Minute)}
	if m.Attempts != nil {
		r.Attempts = c.number(path+".attempts", m.GetAttempts(), 0, maxAttempts)
	}
	for path, code := range elements(path+".codes", m.GetCodes()) {
		r.Codes = append(r.Codes, c.number(path, code, 400, 599))
	}
	return r
}

func (c *Route) affinity(path string, m *pb.RouteSessionPersistence, ruleName string) *rules.Affinity {
	if m == nil {
		return nil
	}
	if c.choice(path+".type", m.GetType(), "Cookie", "Header") == "Header" {
		if m.AbsoluteTimeout != nil || m.CookieConfig != nil {
			c.Refuse(path, "absoluteTimeout and cookieConfig need the type Cookie")
		}
		return &rules.Affinity{Header: c.editableHeader(path+".sessionName", m.GetSessionName())}
	}
	// Rules may lead to different services, so by default each has its own cookie.
	a := &rules.Affinity{
		Cookie: cmp.Or(m.GetSessionName(), c.Set.Name+"."+cmp.Or(ruleName, strconv.Itoa(len(c.Set.Rules)))),
		MaxAge: c.duration(path+".absoluteTimeout", m.GetAbsoluteTimeout(), maxCookieAge),
	}
	if !httpguts.ValidHeaderFieldName(a.Cookie) { // both are tokens
		c.Refuse(path+".sessionName", "%.80q is not the name of a cookie", a.Cookie)
	}
	lifetime := c.choice(path+".cookieConfig.lifetimeType", m.GetCookieConfig().GetLifetimeType(), "Session", "Permanent")
	if a.MaxAge < time.Second && (a.MaxAge != 0 || lifetime == "Permanent") {
		c.Refuse(path+".absoluteTimeout", "must be at least 1s")
	}
	return a
}

// protection is a [rules.Protection] whose page is kept while there is no maintenance.
type protection struct {
	rules.Protection
	inMaintenance bool
}

const defaultMaintenancePage = `<!DOCTYPE html><html lang="en"><meta charset="utf-8"><title>Down for maintenance</title>` +
	`<h1>Down for maintenance</h1><p>Please try again later.</p></html>`

// compiled returns nil if p has no effect.
func (p protection) compiled() *rules.Protection {
	if p.Maintenance = cmp.Or(p.Maintenance, defaultMaintenancePage); !p.inMaintenance {
		p.Maintenance = ""
	}
	if !p.Restricts() && p.RateLimit == nil && p.MaxBodyBytes == 0 && !p.inMaintenance {
		return nil
	}
	return &p.Protection
}

// protection returns p with the fields that m sets.
func (c *Route) protection(path string, m *pb.RouteProtection, p protection) protection {
	if proto.Size(m) == 0 {
		return p
	}
	if l := c.Set.Listeners; len(c.Set.Services) > 0 {
		c.Refuse(path, "only gateways enforce it, so the route must not be attached to a Service; restrict callers in the service's policy")
	} else if slices.Contains(l, rules.HTTP) != slices.Contains(l, rules.HTTPS) {
		c.Refuse(path, "requests could avoid it on the other public listener; attach the route to both http and https")
	}
	if len(m.GetAllowFrom()) > 0 {
		p.AllowFrom = c.prefixes(path+".allowFrom", m.GetAllowFrom())
	}
	if len(m.GetBasicAuth()) > 0 {
		p.Users = c.users(path+".basicAuth", m.GetBasicAuth())
	}
	if a, path := m.GetForwardAuth(), path+".forwardAuth"; a != nil {
		p.ForwardAuth = &rules.ForwardAuth{Service: a.GetService(), Path: cmp.Or(a.GetPath(), "/")}
		c.check(path+".service", naming.CheckServiceName(a.GetService()))
		c.check(path+".path", service.CheckURLPath(p.ForwardAuth.Path))
		for path, name := range elements(path+".responseHeaders", a.GetResponseHeaders()) {
			p.ForwardAuth.ResponseHeaders = append(p.ForwardAuth.ResponseHeaders, c.editableHeader(path, name))
		}
		c.References = append(c.References, RouteReference{Path: path, Service: a.GetService(), Authenticates: true})
	}
	if l, path := m.GetRateLimit(), path+".rateLimit"; l != nil {
		p.RateLimit = &rules.RateLimit{
			Requests: c.number(path+".requests", l.GetRequests(), 1, math.MaxInt32),
			Per:      cmp.Or(c.duration(path+".per", l.GetPer(), maxRouteDuration), time.Second),
			Burst:    cmp.Or(c.number(path+".burst", l.GetBurst(), 0, math.MaxInt32), int(l.GetRequests())),
		}
	}
	if m.MaxBodyBytes != nil {
		if p.MaxBodyBytes = m.GetMaxBodyBytes(); p.MaxBodyBytes < 0 {
			c.Refuse(path+".maxBodyBytes", "must not be negative")
		}
	}
	if m.Maintenance != nil {
		p.inMaintenance = m.GetMaintenance()
	}
	if p.Maintenance = cmp.Or(m.GetMaintenancePage(), p.Maintenance); len(m.GetMaintenancePage()) > maxPageBytes {
		c.Refuse(path+".maintenancePage", "must not be longer than %d bytes", maxPageBytes)
	}
	return p
}

func (c *Route) prefixes(path string, list []string) (out []netip.Prefix) {
	for path, text := range elements(path, list) {
		prefix, err := netip.ParsePrefix(text)
		if a, addrErr := netip.ParseAddr(text); addrErr == nil {
			prefix, err = a.Unmap().Prefix(a.Unmap().BitLen())
		}
		if err != nil || prefix.Addr().Is4In6() {
			c.Refuse(path, "%.80q is not an address or a range such as 10.0.0.0/8", text)
		}
		out = append(out, prefix.Masked())
	}
	return out
}

func (c *Route) users(path string, list []*pb.RouteUser) map[string]string {
	users := map[string]string{}
	for path, u := range elements(path, list) {
		switch name := u.GetUser(); {
		case name == "" || strings.Contains(name, ":") || !httpguts.ValidHeaderFieldValue(name):
			c.Refuse(path+".user", "is required, and must not have colons or control characters")
		case users[name] != "":
			c.Refuse(path+".user", "%.80q is listed twice", name)
		case u.GetPassword() == "":
			c.Refuse(path+".password", "is required")
		case len(c.Users) == maxRouteUsers:
			c.Refuse(path, "a route may have %d users; for more, use forwardAuth", maxRouteUsers)
		}
		users[u.GetUser()], c.Users = u.GetPassword(), append(c.Users, u)
	}
	return users
}
