package rules

import (
	"cmp"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Request is what rules need to know about a request.
type Request struct {
	// Host is in lower case and has no port or tag. Authority is what the client sent.
	Scheme, Authority, Host string
	Method                  string
	Path, Query             string // as the client encoded them
	Header                  http.Header
	// MinSpecificity excludes the entries whose host name has a lower [Specificity].
	MinSpecificity int

	query url.Values
	steps int // see maxSteps
	// lenient makes a condition on a header or parameter accept any value that a server could see.
	lenient bool
}

// NewRequest describes r, which a server received or a client is about to send. host is as in [Request].
func NewRequest(r *http.Request, host string) Request {
	out := Request{
		Scheme: "http", Authority: cmp.Or(r.Host, r.URL.Host), Host: host, Method: cmp.Or(r.Method, http.MethodGet),
		Path: r.URL.RawPath, Query: r.URL.RawQuery, Header: r.Header,
	}
	if out.Path == "" { // otherwise EscapedPath could decode it; see keepPathEscaping in the gateway
		out.Path = r.URL.EscapedPath()
	}
	if !strings.HasPrefix(out.Path, "/") {
		out.Path = "/"
	}
	if r.TLS != nil {
		out.Scheme = "https"
	}
	return out
}

// The reasons for which a request gets a response without a back end.
const (
	ReasonNoRule     = "no-rule"
	ReasonAmbiguous  = "ambiguous-path"
	ReasonTooLong    = "too-long"
	ReasonNoBackend  = "no-backend"
	ReasonRedirected = "redirected"
	ReasonDenied     = "denied" // by a service's paths
)

// Decision says what to do with one request.
type Decision struct {
	// Entry is nil if no rule applies.
	*Entry
	// Protections has that of the rule, and what it inherits from the rules on its host name that it overlaps.
	Protections Protections
	// Backend is nil if the response is Status, for Reason. A redirect also has a Location.
	Backend          *Backend
	Status           int
	Reason, Location string
	// Authority and Path, which is encoded, replace those of the request unless they are empty.
	Authority, Path string
}

// Decide applies the table to r. random must be uniformly distributed.
func (t *Table) Decide(r *Request, random uint32) Decision {
	e, protected, unambiguous := t.find(r)
	switch {
	case r.steps > maxSteps:
		return Decision{Status: http.StatusBadRequest, Reason: ReasonTooLong}
	case !unambiguous:
		return Decision{Status: http.StatusBadRequest, Reason: ReasonAmbiguous}
	case e == nil:
		return Decision{Status: http.StatusNotFound, Reason: ReasonNoRule}
	case e.Rule.Redirect != nil:
		return Decision{Entry: e, Protections: t.protectionsOf(e, protected), Status: e.Rule.Redirect.Status, Reason: ReasonRedirected, Location: e.location(r)}
	}
	d := Decision{Entry: e, Protections: t.protectionsOf(e, protected), Backend: e.Rule.choose(random)}
	if d.Backend == nil {
		d.Status, d.Reason = http.StatusInternalServerError, ReasonNoBackend
	} else if w := e.Rule.Rewrite; w != nil {
		d.Authority, d.Path = w.Host, w.path(e.Match, r.Path)
	}
	return d
}

// Explain describes the response to a request that has no back end.
func (d *Decision) Explain() string {
	switch d.Reason {
	case ReasonNoRule:
		return "no routing rule matches the request; run `fairlead get httproutes`"
	case ReasonAmbiguous:
		return "servers could read the request's path in ways that match different routing rules; send it in its normal form"
	case ReasonTooLong:
		return "the request's path or headers are too long for the regular expressions of its routing rules"
	case ReasonDenied:
		return "the service's paths do not allow this caller to make this request"
	case ReasonNoBackend:
		return "the rule of " + d.Set.Name + " that matches the request has no back end"
	}
	return "redirected to " + d.Location
}

// RuleName returns the name under which the request's outcome counts, or "". d may be nil.
func (d *Decision) RuleName() string {
	if d == nil || d.Entry == nil {
		return ""
	}
	return d.Rule.Name
}

func (r *Rule) choose(random uint32) *Backend {
	total := uint64(max(r.Unresolved, 0))
	for i := range r.Backends {
		total += uint64(r.Backends[i].Weight)
	}
	at := uint64(random) * total >> 32
	for i := range r.Backends {
		if weight := uint64(r.Backends[i].Weight); at >= weight {
			at -= weight
		} else {
			return &r.Backends[i]
		}
	}
	return nil
}

// path returns the replacement for a path that m matched, or "" if it stays.
func (w *Rewrite) path(m *Match, path string) string {
	if w.Prefix != "" {
		return replacePrefix(path, m.path, w.Prefix)
	}
	return w.Path
}

func (e *Entry) location(r *Request) string {
	to, from := e.Rule.Redirect, url.URL{Host: r.Authority}
	scheme, port := cmp.Or(to.Scheme, r.Scheme), from.Port()
	if to.Port != 0 {
		port = strconv.Itoa(to.Port)
	} else if to.Scheme != "" {
		port = ""
	}
	if scheme == "http" && port == "80" || scheme == "https" && port == "443" {
		port = ""
	}
	authority := strings.TrimSuffix(net.JoinHostPort(cmp.Or(to.Host, from.Hostname()), port), ":")
	location := scheme + "://" + authority + cmp.Or(to.path(e.Match, r.Path), r.Path)
	if r.Query != "" {
		location += "?" + r.Query
	}
	return location
}

// RewriteURL applies the decision's path to u.
func (d *Decision) RewriteURL(u *url.URL) {
	if d.Path == "" {
		return
	}
	u.RawPath = d.Path
	if u.Path, _ = url.PathUnescape(d.Path); u.Path == "" {
		u.Path = d.Path
	}
}

// EditRequest applies the changes of the rule and its back end to a request's header.
func (d *Decision) EditRequest(h http.Header) {
	if d.Backend != nil {
		for name := range h { // a client must not supply a value under another spelling
			if plain := Hyphenate(name); plain != name && (d.Rule.Request.replaces(plain) || d.Backend.Request.replaces(plain)) {
				delete(h, name)
			}
		}
		d.Rule.Request.apply(h)
		d.Backend.Request.apply(h)
	}
}

// EditResponse is like EditRequest for the response.
func (d *Decision) EditResponse(h http.Header) {
	if d.Entry != nil {
		d.Rule.Response.apply(h)
	}
	if d.Backend != nil {
		d.Backend.Response.apply(h)
	}
}

var hyphenator = strings.NewReplacer("_", "-", ".", "-")

// Hyphenate replaces the underscores and dots in a header field's name, because CGI, WSGI or PHP do not distinguish them from hyphens.
func Hyphenate(name string) string {
	if strings.Contains(name, "_") || strings.Contains(name, ".") {
		return http.CanonicalHeaderKey(hyphenator.Replace(name))
	}
	return name
}

// replaces reports whether e sets or removes a field whose name is the given one after [Hyphenate].
func (e *HeaderEdit) replaces(name string) bool {
	same := func(other string) bool { return strings.EqualFold(Hyphenate(other), name) }
	return slices.ContainsFunc(e.Remove, same) || slices.ContainsFunc(e.Set, func(f Header) bool { return same(f.Name) })
}

func (e *HeaderEdit) apply(h http.Header) {
	for _, name := range e.Remove {
		// A nil value also keeps net/http from adding its default.
		h[http.CanonicalHeaderKey(name)] = nil
	}
	for _, f := range e.Set {
		h.Set(f.Name, f.Value)
	}
	for _, f := range e.Add {
		name := http.CanonicalHeaderKey(f.Name)
		h[name] = append(slices.Clip(h[name]), f.Value)
	}
}
