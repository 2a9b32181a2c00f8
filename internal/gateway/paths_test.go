package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

func restricted(r routing.Route, paths ...rules.Path) routing.Route {
	r.Paths = rules.Paths(paths).Encode()
	return r
}

var (
	adminPath = rules.Path{Path: "/admin", Protection: &rules.Protection{Users: users("ann", "secret")}}
	opsPath   = rules.Path{Path: "/ops", Callers: []string{"service/ops"}}
	asAnn     = []string{"Authorization", basic("ann", "secret")}
)

func (r *fixture) wantStatus(host, path string, want int, fields ...string) {
	r.t.Helper()
	if resp, body := r.ask(host, path, fields...); resp.StatusCode != want {
		r.t.Errorf("%s%s with %q: got %d %q, want %d", host, path, fields, resp.StatusCode, body, want)
	}
}

func TestPaths_HoldByEveryWayIn(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.Listeners.Internal = "127.0.0.1:0" })
	r.serve("hello", 1, respondWith("ok"))
	hello := restricted(route("hello", 1), adminPath, opsPath, rules.Path{Path: "/ops/ping", Callers: []string{"gateway/*"}})
	hello.Hosts, hello.Splits[0].Tag = []string{"own.example.com", "shared.example.com/admin"}, "canary"
	rewrite := prefixRule("/old", "hello")
	rewrite.Rewrite = &rules.Rewrite{Prefix: "/admin"}
	r.tables.publish(2, hello, ruleEntry(&rules.Set{Name: "httproute.other", Rules: []rules.Rule{rewrite, prefixRule("/", "hello")}}, "other.example.com"))

	for _, host := range []string{"hello.localhost", "hello", "own.example.com", "canary---own.example.com", "canary---hello.localhost", "other.example.com"} {
		r.wantStatus(host, "/", 200)
		r.wantStatus(host, "/admin", 401)
		r.wantStatus(host, "/admin", 200, asAnn...)
		r.wantStatus(host, "/ops", 403, asAnn...)
		r.wantStatus(host, "/ops/ping", 200)
		for _, path := range []string{"/ADMIN", "/x/../admin", "//admin", "/admin%2fx"} {
			r.wantStatus(host, path, 400)
		}
	}
	r.wantStatus("shared.example.com", "/admin", 401)
	r.wantStatus("other.example.com", "/old", 401)
	r.wantStatus("other.example.com", "/old", 200, asAnn...)
	const request = "GET /admin HTTP/1.1\r\nHost: hello.fairlead.internal\r\nConnection: close\r\n\r\n"
	if got := transcript(t, r.g.Addr(gateway.InternalListener).String(), []clientWrite{{text: request}}); !strings.Contains(got, "401") {
		t.Errorf("the internal listener answers %q", got)
	}
}

func TestPaths_DoNotReplaceARoutesProtection(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	rule := prefixRule("/", "hello")
	rule.Protection = &rules.Protection{Users: users("bob", "other")}
	r.tables.publish(2, restricted(route("hello", 1), adminPath), ruleEntry(&rules.Set{Name: "httproute.a", Rules: []rules.Rule{rule}}, "a.example.com"))
	asBob := []string{"Authorization", basic("bob", "other")}
	r.wantStatus("a.example.com", "/", 200, asBob...)
	r.wantStatus("a.example.com", "/admin", 401, asBob...)
	r.wantStatus("a.example.com", "/admin", 401, asAnn...)
}

func TestPaths_AuthenticationServiceVouchesForHeaders(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { fmt.Fprint(w, q.Header["X-User"]) }))
	sso := &rules.Protection{ForwardAuth: &rules.ForwardAuth{Service: "auth", Path: "/", ResponseHeaders: []string{"X-User"}}}
	hello := restricted(route("hello", 1), rules.Path{Path: "/me", Protection: sso})
	r.tables.publish(2, hello, route("auth", 1))
	r.serveAuth(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-User", "ann") })
	for path, want := range map[string]string{"/me": "[ann]", "/": "[]"} {
		if _, got := r.ask("hello.localhost", path, "X-User", "root"); got != want {
			t.Errorf("%s: the service sees %s, want %s", path, got, want)
		}
	}
	r.tables.publish(3, hello, restricted(route("auth", 1), rules.Path{Path: "/", Callers: []string{"service/ops"}}))
	r.wantStatus("hello.localhost", "/me", 503)
}

func TestPaths_RateLimitOutlastsAChangeOfTheRoute(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	login := rules.Path{Path: "/login", Protection: &rules.Protection{RateLimit: &rules.RateLimit{Requests: 1, Per: 1 << 50, Burst: 1}}}
	r.tables.publish(2, restricted(route("hello", 1), login))
	r.wantStatus("hello.localhost", "/login", 200)
	r.tables.publish(3, restricted(route("hello", 1), login, adminPath))
	r.wantStatus("hello.localhost", "/login", 429)
}

func TestPaths_MirrorGetsNoCopyOfARestrictedRequest(t *testing.T) {
	t.Parallel()
	m := startMirrored(t, 4, nil)
	m.shadow = restricted(m.shadow, adminPath, opsPath)
	m.publish()
	for _, path := range []string{"/admin", "/ops", "/ADMIN", "/open"} {
		m.send(http.MethodGet, path, nil, 0)
	}
	if got := <-m.copies; !strings.Contains(got, "/open") || len(m.copies) > 0 {
		t.Errorf("the mirror got %q, and %d more", got, len(m.copies))
	}
}

func TestPaths_HoldForWorkloadsAndOtherRegions(t *testing.T) {
	t.Parallel()
	w := newWorkloads(t)
	eu, us := failedOverRegions(t, w.configure)
	us.views.publish(&view.Service{Name: "hello"})
	us.tables.publish(10, restricted(route("hello", 1), adminPath, opsPath))
	eu.wantStatus("hello.localhost", "/", 200)
	eu.wantStatus("hello.localhost", "/admin", 401)
	eu.wantStatus("hello.localhost", "/admin", 200, asAnn...)
	eu.wantStatus("hello.localhost", "/ops", 403)
	for name, through := range map[string]*region{"its own region": us, "another region": eu} {
		for request, want := range map[[2]string]string{
			{"service/web", "/"}: "200", {"service/web", "/admin"}: "200", {"service/web", "/ops"}: "403", {"service/ops", "/ops"}: "200",
		} {
			c := w.dial(through.fixture, "hello.fairlead.internal", w.ca.Issue(request[0]))
			io.WriteString(c, "GET "+request[1]+" HTTP/1.1\r\nHost: hello.fairlead.internal\r\nConnection: close\r\n\r\n")
			if got, _ := io.ReadAll(c); !strings.HasPrefix(string(got), "HTTP/1.1 "+want) {
				t.Errorf("%s through %s: got %q, want %s", request, name, got, want)
			}
		}
	}
}
