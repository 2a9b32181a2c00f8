package gateway_test

import (
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
	"github.com/fairlead-platform/fairlead/internal/testutil/rulestest"
)

// serveRuleBackends offers the back ends of [rulestest.Set], and returns their routes.
func (r *fixture) serveRuleBackends() (shop, api routing.Route) {
	shop, api = route("shop", 1), route("api", 1)
	next := route("api", 2).Splits[0]
	next.Percent, next.Tag = 0, "next"
	api.Splits = append(api.Splits, next)
	host := r.host("h1")
	for name, in := range map[string]instance{
		"shop": {Service: "shop", Revision: revision("shop", 1)},
		"api":  {Service: "api", Revision: revision("api", 1)},
		"next": {Service: "api", Revision: revision("api", 2)},
	} {
		in.ID, in.Address = name+"-a", r.backend(rulestest.Handler(name))
		host.offer(in, 10)
	}
	r.tables.publish(1, shop, api)
	host.synced()
	return shop, api
}

// ruleEntry attaches a set to some host names, on every listener.
func ruleEntry(s *rules.Set, hosts ...string) routing.Route {
	s.Hosts, s.Listeners = hosts, []rules.Listener{rules.HTTP, rules.HTTPS, rules.Internal}
	return routing.Route{Service: s.Name, Rules: rules.Encode(s)}
}

func prefixRule(path, service string) rules.Rule {
	return rules.Rule{Matches: []rules.Match{{Path: path}}, Backends: []rules.Backend{{Service: service, Weight: 1}}}
}

// RoundTrip sends a request to the gateway, whatever its URL's host.
func (r *fixture) RoundTrip(q *http.Request) (*http.Response, error) {
	q.URL.Host = r.g.PublicAddr().String()
	return r.client.Transport.RoundTrip(q)
}

func TestRules(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	r.tables.publish(2, shop, api, ruleEntry(rulestest.Set(), "shop.example.com"))
	rulestest.Run(t, r, "http://shop.example.com")
}

// wantServed checks which back end, or which of the gateway's errors, answers each HOST/PATH.
func (r *fixture) wantServed(want map[[2]string]string) {
	r.t.Helper()
	for at, want := range want {
		resp, _ := r.get(at[0], at[1])
		if got := resp.Header.Get("Echo-Name") + resp.Header.Get("Fairlead-Error"); got != want {
			r.t.Errorf("%s%s is answered by %q, want %q", at[0], at[1], got, want)
		}
	}
}

func TestRules_ShareHostNamesWithServices(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	shop.Hosts, api.Hosts = []string{"shop.example.com"}, []string{"shop.example.com/api", "only.example.org/v1"}
	wildcard := ruleEntry(&rules.Set{Name: "httproute.wildcard", Rules: []rules.Rule{prefixRule("/w", "api")}}, "*.example.com")
	anyHost := ruleEntry(&rules.Set{Name: "httproute.any", Rules: []rules.Rule{prefixRule("/any", "api")}})
	r.tables.publish(2, shop, api, wildcard, anyHost)
	r.wantServed(map[[2]string]string{
		{"shop.example.com", "/"}:           "shop",
		{"shop.example.com", "/apix"}:       "shop",
		{"Shop.example.com.:80", "/api/x"}:  "api",
		{"next---shop.example.com", "/api"}: "next",
		{"next---shop.example.com", "/"}:    "unknown-host",
		{"shop.example.com", "/x/../api"}:   rules.ReasonAmbiguous,
		{"shop.example.com", "/w"}:          "shop",
		{"shop.localhost", "/any"}:          "shop",
		{"a.b.example.com", "/w"}:           "api",
		{"a.b.example.com", "/any"}:         "api",
		{"example.com", "/w"}:               "unknown-host",
		{"only.example.org", "/v1"}:         "api",
		{"only.example.org", "/"}:           "unknown-host",
	})
	if hosts := r.g.PublicHosts(); hosts["only.example.org"] != "api" || hosts["*.example.com"] != "api" || hosts["shop.example.com"] != "shop" {
		t.Errorf("certificates would be requested for %v", hosts)
	}

	api.Visibility = routing.Internal
	r.tables.publish(3, shop, api, wildcard)
	r.wantServed(map[[2]string]string{
		{"shop.example.com", "/api"}: "shop",
		{"a.example.com", "/w"}:      rules.ReasonNoBackend,
		{"a.example.com", "/any"}:    "unknown-host",
	})
}

func TestRules_ProtectionCannotBeBypassed(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	shop.Hosts, api.Hosts = []string{"shop.example.com", "www.example.com", "shop.example.com/admin/x"}, []string{"shop.example.com/private"}
	protected := []rules.Rule{prefixRule("/admin", "shop"), prefixRule("/private", "api")}
	protected[1].Rewrite = &rules.Rewrite{Prefix: "/internal"}
	for i := range protected {
		protected[i].Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
	}
	r.tables.publish(2, shop, api, ruleEntry(&rules.Set{Name: "httproute.admin", Rules: protected}, "shop.example.com"))
	want := map[[2]string]string{
		{"shop.example.com", "/private"}:        "denied",
		{"next---shop.example.com", "/private"}: "denied",
		{"api.localhost", "/internal/x"}:        "denied",
		{"next---api.localhost", "/internal"}:   "denied",
		{"api.localhost", "/other"}:             "api",
	}
	for _, host := range []string{"shop.example.com", "www.example.com", "shop.localhost", "shop.fairlead.internal", "shop"} {
		for path, answer := range map[string]string{
			"/": "shop", "/administrator": "shop", "/a//b": "shop", "/admin": "denied", "/admin/x": "denied", "/%61dmin/": "denied",
			"/ADMIN": rules.ReasonAmbiguous, "//admin": rules.ReasonAmbiguous, "/admin;x": rules.ReasonAmbiguous,
			"/public/..%2fadmin": rules.ReasonAmbiguous, "/public/..%5cAdmin": rules.ReasonAmbiguous, "/admin%23": rules.ReasonAmbiguous,
		} {
			want[[2]string{host, path}] = answer
		}
	}
	r.wantServed(want)
}

func TestRules_TimeoutsAndRetries(t *testing.T) {
	t.Parallel()
	const short = 20 * time.Millisecond
	for name, c := range map[string]struct {
		rule rules.Rule
		// first handles the first attempt. Any other succeeds.
		first func(http.ResponseWriter, *http.Request)
		want  int
	}{
		"a timeout replaces the service's": {
			rules.Rule{Timeout: time.Hour}, func(http.ResponseWriter, *http.Request) { time.Sleep(3 * short) }, http.StatusOK,
		},
		"an attempt that times out is retried": {
			rules.Rule{Timeout: time.Hour, AttemptTimeout: 10 * short, Retry: &rules.Retry{Attempts: 100}},
			func(_ http.ResponseWriter, q *http.Request) { <-q.Context().Done() }, http.StatusOK,
		},
		"no retries are allowed": {
			rules.Rule{Timeout: rules.NoTimeout, Retry: &rules.Retry{}},
			func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, http.StatusBadGateway,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			var attempted atomic.Bool
			r.serve("hello", 2, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
				if !attempted.Swap(true) {
					c.first(w, q)
				}
			}))
			hello, everything := route("hello", 1), prefixRule("/", "hello")
			hello.Limits.FirstByte, c.rule.Matches, c.rule.Backends = short, everything.Matches, everything.Backends
			r.tables.publish(2, hello, ruleEntry(&rules.Set{Name: "httproute.a", Rules: []rules.Rule{c.rule}}))
			if resp, body := r.get("a.test", "/"); resp.StatusCode != c.want {
				t.Errorf("got %s (%s), want %d", resp.Status, body, c.want)
			}
		})
	}
}

func TestRules_RetriesStayWithinTheBudget(t *testing.T) {
	t.Parallel()
	const requests = 300
	r := newFixture(t)
	var attempts atomic.Int32
	r.serve("hello", 2, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		attempts.Add(1)
		http.Error(w, "overloaded", http.StatusServiceUnavailable)
	}))
	rule := prefixRule("/", "hello")
	rule.Retry = &rules.Retry{Attempts: 50, Codes: []int{http.StatusServiceUnavailable}}
	r.tables.publish(2, route("hello", 1), ruleEntry(&rules.Set{Name: "httproute.a", Rules: []rules.Rule{rule}}))
	start := time.Now()
	for range requests {
		if resp, body := r.get("a.test", "/"); resp.StatusCode != http.StatusServiceUnavailable || body != "overloaded\n" {
			t.Fatalf("response = %d %q, want the instance's own", resp.StatusCode, body)
		}
	}
	total := float64(attempts.Load())
	allowed := retrypolicy.BudgetRatio*total + retrypolicy.BudgetMinPerSecond*(retrypolicy.BurstSeconds+time.Since(start).Seconds()+1)
	if retries := total - requests; retries < 50 || retries > allowed {
		t.Errorf("%v retries, want 50 to %.0f", retries, allowed)
	}
}

func TestRules_ProtectionOfAWholeService(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	shop.Hosts, api.Hosts = []string{"shop.example.com", "shop.corp.test"}, []string{"api.example.com"}
	entry := func(name, host, service, tag string, protected bool) routing.Route {
		rule := prefixRule("/", service)
		if rule.Backends[0].Tag = tag; protected {
			rule.Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
		}
		return ruleEntry(&rules.Set{Name: "httproute." + name, Rules: []rules.Rule{rule}}, host)
	}
	r.tables.publish(2, shop, api, entry("corp", "*.corp.test", "shop", "", true),
		entry("preview", "preview.example.com", "api", "next", true), entry("open", "open.example.com", "api", "", false))
	r.wantServed(map[[2]string]string{
		{"shop.corp.test", "/"}: "denied", {"shop.localhost", "/"}: "denied", {"shop.example.com", "/"}: "shop",
		{"preview.example.com", "/"}: "denied", {"next---api.example.com", "/"}: "denied", {"next---open.example.com", "/"}: "denied",
		{"api.example.com", "/"}: "api", {"open.example.com", "/"}: "api",
	})
}

func TestRules_SlowUploadIsNoFailureOfTheInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	w := r.startReporting(sameAddress)
	r.serve("hello", 2, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) { io.Copy(io.Discard, q.Body) }))
	whole, attempt := prefixRule("/whole", "hello"), prefixRule("/attempt", "hello")
	whole.Timeout, attempt.AttemptTimeout = 50*time.Millisecond, 50*time.Millisecond
	r.tables.publish(2, route("hello", 1), ruleEntry(&rules.Set{Name: "httproute.a", Rules: []rules.Rule{whole, attempt}}))
	for _, path := range []string{"/whole", "/attempt"} {
		body, stalled := io.Pipe()
		defer stalled.Close()
		go io.WriteString(stalled, "start")
		resp, text := r.do(r.request(http.MethodPost, "a.test", path, body))
		wantResponse(t, resp, text, http.StatusGatewayTimeout, "deadline")
	}
	r.awaitPermits(0)
	r.get("hello.localhost", "/")
	until(t, "the report of one good request", func() bool { return w.counts("hello-a")[0] > 0 })
	if got := w.counts("hello-a"); got != [3]uint32{1, 0, 0} {
		t.Errorf("[ok failed refused] = %v, want [1 0 0]", got)
	}
}

func TestRules_OnlyAnExceptionInItsRouteOpensAProtectedPath(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	api.Hosts = []string{"closed.test/api"}
	closed := func(path string) rules.Rule {
		rule := prefixRule(path, "shop")
		rule.Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
		return rule
	}
	entry := func(name, host string, list ...rules.Rule) routing.Route {
		return ruleEntry(&rules.Set{Name: "httproute." + name, Rules: list}, host)
	}
	strip, pattern, limited := prefixRule("/v1", "shop"), prefixRule(`.*\.json`, "shop"), prefixRule("/", "shop")
	strip.Rewrite, pattern.Matches[0].PathType = &rules.Rewrite{Prefix: "/"}, rules.Regexp
	limited.Protection = &rules.Protection{MaxBodyBytes: 1}
	staging, ownAdmin := prefixRule("/", "shop"), prefixRule("/admin", "shop")
	staging.Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}
	ownAdmin.Protection = staging.Protection
	r.tables.publish(2, shop, api, entry("staging", "staging.test", staging), entry("tenant", "tenant.test", ownAdmin),
		entry("shop", "shop.test", closed("/admin"), prefixRule("/admin/health", "shop"), strip, pattern),
		entry("unrelated", "shop.test", prefixRule("/admin/users", "api")), entry("second", "second.test", limited),
		entry("closed", "closed.test", closed("/")), entry("beside", "closed.test", prefixRule("/beside", "api")))
	r.wantServed(map[[2]string]string{
		{"shop.test", "/admin/health"}: "shop", {"shop.test", "/v1/x"}: "shop", {"shop.test", "/x.json"}: "shop", {"second.test", "/"}: "shop",
		{"shop.test", "/v1/admin"}: "denied", {"shop.test", "/admin/x.json"}: "denied", {"shop.test", "/ADMIN/x.json"}: rules.ReasonAmbiguous,
		{"shop.test", "/admin/users"}: "denied", {"second.test", "/admin"}: "denied", {"shop.test", "/v1/ADMIN"}: rules.ReasonAmbiguous,
		{"staging.test", "/"}: "shop", {"staging.test", "/admin"}: "denied", {"tenant.test", "/admin"}: "shop",
		{"closed.test", "/api/x"}: "denied", {"closed.test", "/beside"}: "denied", {"api.localhost", "/"}: "api",
		{"api.localhost", "/api/x"}: "denied", {"api.localhost", "/beside"}: "denied", {"api.localhost", "/admin/users"}: "denied",
	})
}

func TestRules_OverlappingProtectionsCombine(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	shop, api := r.serveRuleBackends()
	with := func(path string, p rules.Protection) rules.Rule {
		rule := prefixRule(path, "shop")
		rule.Protection = &p
		return rule
	}
	entry := func(name, host string, list ...rules.Rule) routing.Route {
		return ruleEntry(&rules.Set{Name: "httproute." + name, Rules: list}, host)
	}
	strip := prefixRule("/v1", "shop")
	strip.Rewrite = &rules.Rewrite{Prefix: "/"}
	alias, local := with("/alias", rules.Protection{MaxBodyBytes: 9}), rules.Protection{AllowFrom: networks("127.0.0.0/8")}
	alias.Rewrite, api.Hosts = &rules.Rewrite{Path: "/admin"}, []string{"a.wild.test/api"}
	r.tables.publish(2, shop, api,
		entry("wild", "*.wild.test", with("/", rules.Protection{Users: users("ann", "wild")})), entry("own", "own.wild.test", prefixRule("/", "shop")),
		entry("local", "local.test", with("/admin", local)), entry("below", "shop.test", with("/admin/local", local)),
		entry("inner", "office.test", with("/inner", rules.Protection{Users: users("ann", "admin")})),
		entry("shop", "shop.test", alias, prefixRule("/", "shop"), with("/cart", rules.Protection{Maintenance: "Soon"}),
			with("/form", rules.Protection{MaxBodyBytes: 1}), prefixRule("/form/free", "shop"), with("/admin", rules.Protection{Users: users("ann", "admin")}),
			with("/login", rules.Protection{RateLimit: &rules.RateLimit{Requests: 1, Per: time.Hour, Burst: 1}})),
		entry("other", "shop.test", strip, prefixRule("/form/a", "shop"), with("/form/large", rules.Protection{MaxBodyBytes: 9}),
			with("/admin/form", rules.Protection{MaxBodyBytes: 1}), with("/cart/a", rules.Protection{Users: users("ann", "admin")})),
		entry("tenant", "tenant.test", prefixRule("/", "shop")),
		entry("staging", "staging.test", with("/", rules.Protection{Users: users("ann", "staging")})),
		entry("office", "office.test", with("/", rules.Protection{AllowFrom: networks("192.0.2.0/24")})))
	for _, c := range []struct{ host, path, password, want string }{
		{"shop.test", "/v1/cart", "", "maintenance"},
		{"shop.test", "/cart/a", "admin", "maintenance"},
		{"shop.test", "/v1/form", "", "body-too-large"},
		{"shop.test", "/FORM", "", "body-too-large"},
		{"shop.test", "/form/a", "", "body-too-large"},
		{"shop.test", "/form/free", "", "shop"},
		{"shop.test", "/form/large", "", "shop"},
		{"shop.test", "/admin/form", "admin", "body-too-large"},
		{"shop.test", "/login", "", "shop"},
		{"shop.test", "/Login/", "", "rate-limited"},
		{"shop.test", "/v1/login", "", "rate-limited"},
		{"tenant.test", "/cart", "", "shop"},
		{"tenant.test", "/form", "", "shop"},
		{"tenant.test", "/admin/form", "", "unauthenticated"},
		{"staging.test", "/", "staging", "shop"},
		{"staging.test", "/admin", "staging", "unauthenticated"},
		{"staging.test", "/admin", "admin", "shop"},
		{"office.test", "/admin", "admin", "denied"},
		{"office.test", "/inner", "admin", "denied"},
		{"local.test", "/admin", "", "unauthenticated"},
		{"local.test", "/admin", "admin", "shop"},
		{"shop.test", "/admin/local", "", "unauthenticated"},
		{"shop.test", "/alias", "", "unauthenticated"},
		{"tenant.test", "/admin", "", "unauthenticated"},
		{"a.wild.test", "/api", "", "unauthenticated"},
		{"api.localhost", "/api", "", "unauthenticated"},
		{"api.localhost", "/api", "wild", "api"},
		{"own.wild.test", "/", "", "shop"},
	} {
		q := r.request(http.MethodPost, c.host, c.path, strings.NewReader("text"))
		q.SetBasicAuth("ann", c.password)
		if resp, _ := r.do(q); resp.Header.Get("Echo-Name")+resp.Header.Get("Fairlead-Error") != c.want {
			t.Errorf("%+v: got %s %s", c, resp.Status, resp.Header.Get("Fairlead-Error"))
		}
	}
}
