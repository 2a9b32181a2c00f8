package gateway_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// sessionClient sends back the cookies and the header X-Session that it receives.
type sessionClient struct {
	send    func(*http.Request) (*http.Response, string)
	url     string
	cookies map[string]*http.Cookie
	header  string
	renewed int
}

func (r *fixture) sessionClient() *sessionClient {
	return &sessionClient{send: r.do, url: r.url, cookies: map[string]*http.Cookie{}}
}

func (c *sessionClient) get(host, path string) (body string) {
	q, _ := http.NewRequest(http.MethodGet, c.url+path, http.NoBody)
	if q.Host = host; c.header != "" {
		q.Header.Set("X-Session", c.header)
	}
	for _, cookie := range c.cookies {
		q.AddCookie(cookie)
	}
	resp, body := c.send(q)
	for _, cookie := range resp.Cookies() {
		c.cookies[cookie.Name] = cookie
		c.renewed++
	}
	if value := resp.Header.Get("X-Session"); value != "" {
		c.header = value
		c.renewed++
	}
	return body
}

// stays returns the instance that answers all of several requests.
func (c *sessionClient) stays(t *testing.T, host, path string) string {
	t.Helper()
	first := c.get(host, path)
	renewed := c.renewed
	for range 10 {
		if next := c.get(host, path); next != first || c.renewed != renewed {
			t.Fatalf("the session went from %q to %q, with %d new tokens", first, next, c.renewed-renewed)
		}
	}
	return first
}

func affinityView(service string) *view.Service {
	v := weightedView(1, nil)
	v.Name, v.SessionAffinity = service, true
	return v
}

// canary returns a route that sends a percentage to revision 2, which has the tag next.
func canary(service string, percent int) routing.Route {
	r, next := route(service, 1), route(service, 2).Splits[0]
	r.Splits[0].Percent, next.Percent, next.Tag = 100-percent, percent, "next"
	r.Splits = append(r.Splits, next)
	return r
}

// offerPairs offers two instances for each of two revisions of some services. They respond with their ID,
// such as hello-1a.
func (r *fixture) offerPairs(services ...string) *fakeHost {
	h := r.host("h1")
	var routes []routing.Route
	for _, service := range services {
		for i, suffix := range []string{"-1a", "-1b", "-2a", "-2b"} {
			id := service + suffix
			h.offer(instance{ID: id, Service: service, Revision: revision(service, 1+i/2), Address: r.backend(named(id))}, 4)
		}
		routes = append(routes, canary(service, 50))
	}
	r.tables.publish(1, routes...)
	h.synced()
	return h
}

func withViews(views ...*view.Service) func(*gateway.Config) {
	return func(c *gateway.Config) { c.Views = &fakeViews{cached: views} }
}

func TestSession_FollowsItsInstanceWhileThatIsRoutable(t *testing.T) {
	t.Parallel()
	const host = "hello.localhost"
	r, other := newFixture(t, withViews(affinityView("hello"))), newFixture(t, withViews(affinityView("hello")))
	h := r.offerPairs("hello")
	other.offerPairs("hello")
	r.tables.publish(2, canary("hello", 0))
	c := r.sessionClient()
	first := c.stays(t, host, "/")
	cookie := c.cookies["fairlead-session-hello"]
	if cookie == nil || !cookie.HttpOnly || cookie.Path != "/" || cookie.Secure || cookie.SameSite != http.SameSiteLaxMode {
		t.Fatalf("cookies = %v", c.cookies)
	}
	if elsewhere := (&sessionClient{send: other.do, url: other.url, cookies: c.cookies}); elsewhere.stays(t, host, "/") != first {
		t.Error("another gateway chose another instance")
	}
	r.tables.publish(3, canary("hello", 99))
	if got := c.stays(t, host, "/"); got != first || c.renewed != 1 {
		t.Errorf("a canary step moved the session from %s to %s", first, got)
	}
	r.tables.publish(4, canary("hello", 100))
	second := c.stays(t, host, "/")
	if !strings.HasPrefix(second, "hello-2") {
		t.Errorf("%s answered, although its revision has no traffic", second)
	}
	h.terminating(second)
	h.barrier()
	if got := c.stays(t, host, "/"); got == second {
		t.Errorf("%s answered while it stops", got)
	}

	r.tables.publish(5, canary("hello", 0))
	tagged := r.sessionClient()
	tagged.get("next---"+host, "/")
	c.cookies["fairlead-session-hello"].Value = tagged.cookies["fairlead-session-hello.next"].Value
	if got := c.stays(t, host, "/"); !strings.HasPrefix(got, "hello-1") {
		t.Errorf("the token of a tag led to %s", got)
	}
}

func TestSession_AcrossTheBackEndsOfARule(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		affinity *rules.Affinity
		ownValue bool
	}{
		"the services' setting": {},
		"a cookie":              {affinity: &rules.Affinity{Cookie: "cart", MaxAge: time.Hour}},
		"an issued header":      {affinity: &rules.Affinity{Header: "x-session"}},
		"the client's header":   {&rules.Affinity{Header: "x-session"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			var views []*view.Service
			if c.affinity == nil {
				views = append(views, affinityView("shop"), affinityView("api"))
			}
			r := newFixture(t, withViews(views...))
			r.offerPairs("shop", "api")
			publish := func(counter uint64, apiWeight int) {
				rule := prefixRule("/", "shop")
				rule.Affinity, rule.Backends = c.affinity, append(rule.Backends, rules.Backend{Service: "api", Weight: apiWeight})
				r.tables.publish(counter, canary("shop", 50), canary("api", 50), ruleEntry(&rules.Set{Name: "httproute.a", Rules: []rules.Rule{rule}}))
			}
			publish(2, 1)
			byInstance := map[string]*sessionClient{}
			for user := 0; len(byInstance) < 8; user++ {
				client := r.sessionClient()
				if c.ownValue {
					client.header = fmt.Sprint("user-", user)
				}
				if byInstance[client.stays(t, "a.test", "/")] = client; user == 500 || (client.renewed == 0) != c.ownValue {
					t.Fatalf("%d sessions use %v; the last got %d tokens", user, slices.Sorted(maps.Keys(byInstance)), client.renewed)
				}
			}
			publish(3, 0)
			for before, client := range byInstance {
				if got := client.stays(t, "a.test", "/"); !strings.HasPrefix(got, "shop") || strings.HasPrefix(before, "shop") && got != before {
					t.Errorf("without a weight for api, a session went from %s to %s", before, got)
				}
			}
		})
	}
}

func TestSession_ServicesShareAHostName(t *testing.T) {
	t.Parallel()
	r := newFixture(t, withViews(affinityView("shop"), affinityView("api")))
	r.offerPairs("shop", "api")
	shop, api, c := canary("shop", 50), canary("api", 50), r.sessionClient()
	shop.Hosts, api.Hosts = []string{"a.test"}, []string{"a.test/api"}
	r.tables.publish(2, shop, api)
	for range 3 {
		c.stays(t, "a.test", "/")
		c.stays(t, "a.test", "/api")
	}
	if c.renewed != 2 {
		t.Errorf("got %d cookies, want one for each service", c.renewed)
	}
}

func TestSession_StaysOnAStandbyRevision(t *testing.T) {
	t.Parallel()
	for _, client := range []string{"gateway", "gateway with sources", "node proxy"} {
		for name, affinity := range map[string]*rules.Affinity{"service": nil, "cookie": {Cookie: "cart"}, "header": {Header: "X-Session"}} {
			t.Run(client+"/"+name, func(t *testing.T) {
				views := &fakeViews{}
				r := newFixture(t, func(c *gateway.Config) { c.Views = views })
				h, url := r.host("h1"), r.url
				started, release := make(chan struct{}), make(chan struct{})
				var endpoints []view.Endpoint
				for i, id := range []string{"1a", "1b", "2a"} {
					e := view.Endpoint{ID: id, Revision: revision("hello", 1+i/2), Weight: view.FullWeight}
					e.Address = r.backend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
						if q.URL.Path == "/slow" {
							close(started)
							<-release
						}
						fmt.Fprint(w, id)
					}))
					h.offer(instance{ID: id, Service: "hello", Revision: e.Revision, Address: e.Address}, 4)
					endpoints = append(endpoints, e)
				}
				set := &rules.Set{Name: "httproute.a", Listeners: []rules.Listener{rules.HTTP}, Hosts: []string{"chat.example"}, Rules: []rules.Rule{{
					Matches: []rules.Match{{}}, Backends: []rules.Backend{{Service: "hello", Weight: 1}}, Affinity: affinity,
				}}}
				d := newDispatcher(t, affinityView("hello"))
				if client == "node proxy" {
					proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
						d.ServeHTTP(w, q, "", gateway.ApplyRules(w, q, rules.NewTable([]*rules.Set{set})))
					}))
					defer proxy.Close()
					url = proxy.URL
				}
				publish := func(primary int, others ...routing.Split) {
					next, counter := route("hello", primary), r.g.TableVersion().Counter+1
					if next.Splits = append(next.Splits, others...); client == "gateway with sources" {
						next.ViewConcurrency = 4
					}
					v := weightedView(counter, nil)
					v.Endpoints, v.Shares, v.Deployed, v.SessionAffinity = slices.Clone(endpoints), next.Shares(), true, affinity == nil
					v.Endpoints = slices.DeleteFunc(v.Endpoints, func(e view.Endpoint) bool {
						return !slices.ContainsFunc(next.Splits, func(s routing.Split) bool { return s.Revision == e.Revision })
					})
					r.tables.publish(counter, next, routing.Route{Service: set.Name, Rules: rules.Encode(set)})
					views.publish(v)
					d.SetView(v)
				}
				sessions := map[string]*sessionClient{}
				start := func() (*sessionClient, string) {
					c := r.sessionClient()
					c.url = url
					return c, c.stays(t, "chat.example", "/")
				}
				want := func(c *sessionClient, id, when string) {
					t.Helper()
					if got := c.stays(t, "chat.example", "/"); got != id {
						t.Fatalf("%s, %q answered instead of %s", when, got, id)
					}
				}
				publish(1)
				for h.synced(); len(sessions) < 2; {
					c, id := start()
					sessions[id] = c
				}
				a, b, old := sessions["1a"], sessions["1b"], route("hello", 1).Splits[0]
				saved := *a
				saved.cookies = maps.Clone(a.cookies)

				old.Percent, old.SessionsOnly = 0, true
				publish(2, old)
				want(a, "1a", "on standby")
				want(b, "1b", "on standby")
				for i := range 10 {
					c := r.sessionClient()
					c.url, c.header = url, strings.Repeat("user", i)
					want(c, "2a", "for a new session")
				}
				endpoints[1].Weight = 0
				publish(2, old)
				want(b, "2a", "after an ejection")

				inFlight := make(chan string)
				go func() { inFlight <- a.get("chat.example", "/slow") }()
				<-started
				publish(2)
				close(release)
				if got := <-inFlight; got != "1a" {
					t.Errorf("the request in flight got %q", got)
				}
				want(a, "2a", "after the standby")
				old.SessionsOnly, old.Tag = false, "other"
				publish(2, old)
				want(&saved, "2a", "for the token of a revision that has only a tag")
			})
		}
	}
}

func TestSession_MovesAfterARetryOrALongWait(t *testing.T) {
	t.Parallel()
	r := newFixture(t, withViews(affinityView("hello")))
	h, c, release := r.host("h1"), r.sessionClient(), make(chan struct{})
	var dropping atomic.Value
	for _, id := range []string{"a", "b"} {
		h.offer(instance{ID: id, Service: "hello", Revision: revision("hello", 1), Address: r.backend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if dropping.CompareAndSwap(id, "") {
				panic(http.ErrAbortHandler)
			} else if q.URL.Path == "/stream" {
				w.Header().Set("Content-Type", "text/event-stream")
				w.(http.Flusher).Flush()
				<-release
			}
			fmt.Fprint(w, id)
		}))}, 1)
	}
	r.tables.publish(1, route("hello", 1))
	h.synced()
	first := c.stays(t, "hello.localhost", "/")
	dropping.Store(first)
	second := c.stays(t, "hello.localhost", "/")
	if second == first {
		t.Fatal("the retry went to the same instance")
	}

	var requests sync.WaitGroup
	occupy := func() {
		r.awaitPermits(0)
		same := r.sessionClient()
		maps.Copy(same.cookies, c.cookies)
		requests.Go(func() { same.get("hello.localhost", "/stream") })
		r.awaitPermits(1)
	}
	occupy()
	requests.Go(func() {
		if got := c.get("hello.localhost", "/"); got != second {
			t.Errorf("%s answered for a busy instance", got)
		}
	})
	r.awaitQueued(1)
	release <- struct{}{}
	requests.Wait()

	occupy()
	r.limitFirstByte(2 * time.Second)
	if got := c.stays(t, "hello.localhost", "/"); got != first {
		t.Errorf("got %q after the wait, want %s", got, first)
	}
	release <- struct{}{}
	requests.Wait()
}

func TestSession_WebSocket(t *testing.T) {
	t.Parallel()
	r := newFixture(t, withViews(affinityView("hello")), func(c *gateway.Config) {
		c.TrustedProxies = append(c.TrustedProxies, netip.MustParsePrefix("127.0.0.0/8"))
	})
	r.serve("hello", 1, http.HandlerFunc(webSocketEcho))
	conn, resp, err := websocket.Dial(context.Background(), r.url, &websocket.DialOptions{
		HTTPClient: r.client, Host: "hello.localhost", HTTPHeader: http.Header{"X-Forwarded-Proto": {"https"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseNow()
	if cookies := resp.Cookies(); len(cookies) != 1 || !cookies[0].Secure || cookies[0].SameSite != http.SameSiteNoneMode {
		t.Errorf("cookies = %v", cookies)
	}
}

// A caller's first request goes through a gateway, which wakes the service. Its later ones go to the instance.
func TestSession_StartsAtAnActivator(t *testing.T) {
	t.Parallel()
	for name, affinity := range map[string]*rules.Affinity{"of the service": nil, "cookie": {Cookie: "cart"}, "header": {Header: "X-Session"}} {
		t.Run(name, func(t *testing.T) {
			asleep := affinityView("hello")
			asleep.ScaledToZero, asleep.SessionAffinity, asleep.Protocol = true, affinity == nil, view.HTTP
			r := newFixture(t, withViews(asleep))
			h := r.host("h1")
			r.tables.publish(1, route("hello", 1))
			h.synced()
			callers, awake := *asleep, *asleep
			callers.Endpoints = []view.Endpoint{{ID: view.ActivatorPrefix + "g1", Address: r.g.PublicAddr().String(), Weight: view.FullWeight}}
			awake.ScaledToZero = false
			for _, id := range []string{"a", "b", "c"} {
				awake.Endpoints = append(awake.Endpoints, view.Endpoint{ID: id, Revision: revision("hello", 1), Address: r.backend(named(id)), Weight: view.FullWeight})
			}
			d := newDispatcher(t, &callers)
			decision := &rules.Decision{Entry: &rules.Entry{Set: &rules.Set{}, Rule: &rules.Rule{Affinity: affinity}}, Backend: &rules.Backend{}}
			proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { d.ServeHTTP(w, q, "", decision) }))
			defer proxy.Close()

			c := r.sessionClient()
			c.url = proxy.URL
			var waking sync.WaitGroup
			waking.Go(func() { c.get("hello", "/") })
			r.awaitQueued(1)
			h.offer(instance{ID: "b", Service: "hello", Revision: revision("hello", 1), Address: awake.Endpoints[1].Address}, 1)
			waking.Wait()
			d.SetView(&awake)
			if got := c.stays(t, "hello", "/"); got != "b" || c.renewed != 1 {
				t.Errorf("%q answered, after %d tokens", got, c.renewed)
			}
		})
	}
}

func newDispatcher(t *testing.T, v *view.Service) *gateway.Dispatcher {
	d := gateway.NewDispatcher(gateway.DispatcherConfig{
		OnRefused: func(string, string) {}, Retries: prometheus.NewCounter(prometheus.CounterOpts{Name: "n"}), Log: slog.New(slog.DiscardHandler),
	}, v)
	t.Cleanup(d.Close)
	return d
}

// The pods or tasks of one request group can have several revisions.
func TestRouteHealth_CallerAvoidsARevisionsOnlyInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	v := &view.Service{Name: "shop"}
	v.Protocol = view.HTTP
	for _, id := range []string{"a", "b"} {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Revision: id, Address: r.backend(named(id)), Weight: view.FullWeight})
	}
	v.Endpoints[0].FailingRoutes = "checkout"
	d := newDispatcher(t, v)
	for name, want := range map[string]int{"checkout": 1, "search": 2} {
		rule := prefixRule("/", "shop")
		rule.Name = name
		table, used := rules.NewTable([]*rules.Set{{Name: "httproute.a", Rules: []rules.Rule{rule}}}), map[string]bool{}
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			d.ServeHTTP(w, q, "", gateway.ApplyRules(w, q, table))
		}))
		defer proxy.Close()
		c := r.sessionClient()
		c.url = proxy.URL
		for range 40 {
			used[c.get("shop", "/")] = true
		}
		if len(used) != want || !used["b"] {
			t.Errorf("route %s used %v", name, used)
		}
	}
}

func TestSession_CallerAgreesWithGateway(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.offerPairs("shop", "api")
	rule, dispatchers := prefixRule("/", "shop"), map[string]*gateway.Dispatcher{}
	rule.Affinity, rule.Backends = &rules.Affinity{Header: "X-Session"}, append(rule.Backends, rules.Backend{Service: "api", Weight: 1})
	set := &rules.Set{Name: "httproute.a", Rules: []rules.Rule{rule}}
	r.tables.publish(2, canary("shop", 0), canary("api", 0), ruleEntry(set))
	for _, service := range []string{"shop", "api"} {
		v := &view.Service{Name: service}
		v.Protocol = view.HTTP
		for _, id := range []string{service + "-1a", service + "-1b"} {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Revision: revision(service, 1), Address: r.backend(named(id)), Weight: view.FullWeight})
		}
		dispatchers[service] = newDispatcher(t, v)
	}
	table := rules.NewTable([]*rules.Set{set})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		d := gateway.ApplyRules(w, q, table)
		gateway.FollowSession(q, d, func(b *rules.Backend) *gateway.Dispatcher { return dispatchers[b.Service] })
		dispatchers[d.Backend.Service].ServeHTTP(w, q, "", d)
	}))
	defer proxy.Close()
	for user := range 20 {
		c := r.sessionClient()
		if user%2 == 0 { // the others get a token
			c.header = fmt.Sprint("user-", user)
		}
		want := c.get("a.test", "/")
		if c.url = proxy.URL; c.stays(t, "a.test", "/") != want {
			t.Errorf("only the gateway sends session %q to %s", c.header, want)
		}
	}
}
