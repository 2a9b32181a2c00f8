package xds

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
	"golang.org/x/net/http/httpguts"
)

// ruleRoutes returns Envoy's routes for a target that has rules. See forwardWithRetries for loop.
//
// Envoy cannot compare the readings of a path. It refuses every path with a dot segment instead, and one that
// resembles an entry's before it matches a later entry.
func (s *snapshot) ruleRoutes(t target, set *ruleSet, loop string) (routes []*routev3.Route) {
	refuse := func(m *routev3.RouteMatch, status int, reason string) {
		r := reject(status, "%s", (&rules.Decision{Reason: reason}).Explain())[0]
		r.Match, routes = narrowed(m, nil), append(routes, r)
	}
	refuse(pathMatches(dotSegment), http.StatusBadRequest, rules.ReasonAmbiguous)
	for _, e := range set.entries {
		for _, r := range s.entryRoutes(t, e.Entry, loop) {
			r.Match, routes = narrowed(e.match, r.GetMatch()), append(routes, r)
		}
		if e.misread != nil {
			refuse(e.misread, http.StatusBadRequest, rules.ReasonAmbiguous)
		}
	}
	refuse(matchAll(), http.StatusNotFound, rules.ReasonNoRule)
	return routes
}

// entryRoutes returns the routes for the requests that satisfy an entry.
func (s *snapshot) entryRoutes(parent target, e *rules.Entry, loop string) []*routev3.Route {
	if e.Rule.Redirect != nil {
		return []*routev3.Route{redirect(e)}
	}
	var branches []branch
	for _, b := range weighted(e.Rule) {
		t := s.backendTarget(parent, e.Rule, &b, loop != "")
		v, l := s.services[t.service].resolve(t)
		refusal := s.refusal(t, http.StatusInternalServerError)
		if v != nil && v.Protocol == view.TCP {
			refusal = reject(http.StatusInternalServerError, "back end %s of %s is a TCP service", t.service, e.Set.Name)
		}
		branches = append(branches, branch{
			layout: l, weight: float64(b.Weight), edits: b.Edits, affinity: affinityOf(parent, t, v, e.Rule), refusal: refusal,
			failures: failuresOf(v), mirrors: s.mirrorPolicies(parent, e, &b),
		})
	}
	if splitsSessions(e.Rule) {
		s.services[parent.service].cannotApply("Envoy ignores the session header when it chooses a back end in %s", describeRule(e))
	}
	if len(branches) == 0 {
		routes := reject(http.StatusInternalServerError, "%s", (&rules.Decision{Entry: e, Reason: rules.ReasonNoBackend}).Explain())
		editHeaders(routes[0], e.Rule.Edits)
		return routes
	}
	return forwardWithRetries(branches, e, loop)
}

// rewrite makes a route change the Host and path as an entry's rule says, and prepend the path of the cluster's URLs.
func rewrite(action *routev3.RouteAction, e *rules.Entry, urlPath string) {
	w := cmp.Or(e.Rule.Rewrite, &rules.Rewrite{})
	action.PrefixRewrite, action.RegexRewrite = "", pathRewrite(w, e.Match, urlPath)
	for _, c := range action.GetWeightedClusters().GetClusters() {
		if w.Host != "" { // here it leaves room for the Host of an activator or URL, which replaces it
			c.HostRewriteSpecifier = &routev3.WeightedCluster_ClusterWeight_HostRewriteLiteral{HostRewriteLiteral: w.Host}
		}
	}
}

// pathRewrite returns the change to a path that m matched, or nil. The result starts with base.
func pathRewrite(w *rules.Rewrite, m *rules.Match, base string) *matcherv3.RegexMatchAndSubstitute {
	pattern, replacement := "^", ""
	switch {
	case w.Prefix != "":
		pattern = fmt.Sprintf("^(?:/[^/]*){%d}", strings.Count(strings.TrimRight(m.Path, "/"), "/"))
		if replacement = strings.TrimRight(w.Prefix, "/"); replacement == "" {
			pattern, replacement = pattern+"/?", "/"
		}
	case w.Path != "":
		pattern, replacement = "^.+", w.Path
	case base == "":
		return nil
	}
	return &matcherv3.RegexMatchAndSubstitute{Pattern: regex(pattern), Substitution: strings.ReplaceAll(base+replacement, `\`, `\\`)}
}

var redirectCodes = map[int]routev3.RedirectAction_RedirectResponseCode{
	http.StatusFound: routev3.RedirectAction_FOUND, http.StatusSeeOther: routev3.RedirectAction_SEE_OTHER,
	http.StatusMovedPermanently:  routev3.RedirectAction_MOVED_PERMANENTLY,
	http.StatusTemporaryRedirect: routev3.RedirectAction_TEMPORARY_REDIRECT,
	http.StatusPermanentRedirect: routev3.RedirectAction_PERMANENT_REDIRECT,
}

// These format the parts of the request's authority. The port has its colon, and is omitted if it is 80.
const (
	requestHost = `%CEL(re.extract(request.host, '^(.*?)(:[0-9]*)?$', r'\1'))%`
	requestPort = `%CEL(re.extract(request.host, '^.*?(?::80|(:[0-9]+))?$', r'\1'))%`
)

// redirect returns the route of an entry that redirects. Envoy's own Location is replaced, because it can neither
// drop the request's port, nor keep it for another host.
func redirect(e *rules.Entry) *routev3.Route {
	to := e.Rule.Redirect
	action := &routev3.RedirectAction{ResponseCode: redirectCodes[to.Status]}
	if change := pathRewrite(&to.Rewrite, e.Match, ""); change != nil {
		action.PathRewriteSpecifier = &routev3.RedirectAction_RegexRewrite{RegexRewrite: change}
	}
	var port string
	switch {
	case to.Port == 0 && to.Scheme == "":
		port = requestPort
	case to.Port != 0 && (to.Port != 443 || to.Scheme != "https") && (to.Port != 80 || to.Scheme == "https"):
		port = fmt.Sprint(":", to.Port)
	}
	location := replacedHeader("location", cmp.Or(to.Scheme, "%REQ(:scheme)%")+"://"+cmp.Or(to.Host, requestHost)+port+"%REQ(:path)%")
	r := &routev3.Route{Match: matchAll(), Action: &routev3.Route_Redirect{Redirect: action}}
	editHeaders(r, e.Rule.Edits)
	r.ResponseHeadersToAdd = append(r.ResponseHeadersToAdd, location)
	return r
}

// editHeaders makes a route apply edits after those that it has.
func editHeaders(r *routev3.Route, edits rules.Edits) {
	addEdit(&r.RequestHeadersToRemove, &r.RequestHeadersToAdd, edits.Request)
	addEdit(&r.ResponseHeadersToRemove, &r.ResponseHeadersToAdd, edits.Response)
	for _, name := range r.RequestHeadersToRemove { // see [rules.Hyphenate]; Envoy removes only exact names
		if twin := strings.ReplaceAll(name, "-", "_"); name != loopHeader && !slices.Contains(r.RequestHeadersToRemove, twin) {
			r.RequestHeadersToRemove = append(r.RequestHeadersToRemove, twin)
		}
	}
}

// addEdit extends the lists of a route. Envoy removes, then overwrites and then appends, whatever their order, so a
// change that discards a header's values also discards the earlier changes to it.
func addEdit(remove *[]string, add *[]*corev3.HeaderValueOption, edit rules.HeaderEdit) {
	change := func(name string, discards bool, value *string) {
		if name = strings.ToLower(name); name == "host" || !httpguts.ValidHeaderFieldName(name) {
			return // Envoy would reject the routes of all services
		}
		if discards {
			*add = slices.DeleteFunc(*add, func(o *corev3.HeaderValueOption) bool { return o.GetHeader().GetKey() == name })
			*remove = append(*remove, name)
		}
		if value != nil {
			o := headerValue(name, strings.ReplaceAll(*value, "%", "%%"))
			o.KeepEmptyValue, *add = true, append(*add, o)
		}
	}
	for _, name := range edit.Remove {
		change(name, true, nil)
	}
	for _, h := range edit.Set {
		change(h.Name, true, &h.Value)
	}
	for _, h := range edit.Add {
		change(h.Name, false, &h.Value)
	}
}
