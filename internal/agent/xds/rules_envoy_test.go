//go:build integration

package xds_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/testutil/rulestest"
	"github.com/fairlead-platform/fairlead/view"
)

// httpInstance starts an instance of a revision.
func (e *realEnvoy) httpInstance(id, revision string, h http.Handler) view.Endpoint {
	s := httptest.NewServer(h)
	e.t.Cleanup(s.Close)
	return instance(id, revision, s.Listener.Addr().String(), "")
}

// describing answers with its name, the Host and the URI.
func describing(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, name, " ", r.Host, r.RequestURI) }
}

func TestEnvoy_AppliesTheCommonRules(t *testing.T) {
	for _, instances := range []int{1, 4} { // with few instances, safe requests pass through the listener twice
		t.Run(fmt.Sprint(instances, " instances"), func(t *testing.T) {
			e := newRealEnvoy(t)
			endpoints := map[string][]view.Endpoint{}
			for name, service := range map[string]string{"shop": "shop", "api": "api", "next": "api"} {
				h := rulestest.Handler(name)
				for i := range instances {
					endpoints[service] = append(endpoints[service], e.httpInstance(fmt.Sprint(name, i), name, h))
				}
			}
			e.publish("shop", view.Attributes{Rules: rules.Encode(rulestest.Set())}, endpoints["shop"]...)
			e.publish("api", view.Attributes{
				Shares: []view.Share{share("", 100, "api")}, Tags: []view.Tag{{Name: "next", Revisions: []string{"next"}}},
			}, endpoints["api"]...)
			e.start(bootstrap.Config{StateOfTheWorld: instances > 1}, "shop")
			rulestest.Run(t, http.DefaultTransport, e.url)
		})
	}
}

func TestEnvoy_ComposesRulesWithHostsPortsAndURLs(t *testing.T) {
	e := newRealEnvoy(t)
	redirect := func(path string, to rules.Redirect) rules.Rule {
		to.Status = http.StatusFound
		return rules.Rule{Matches: prefix(path), Redirect: &to}
	}
	header := func(name, value string) []rules.Header { return []rules.Header{{Name: name, Value: value}} }
	rewrite := &rules.Rewrite{Host: "new.example", Prefix: "/new"}
	sets := []*rules.Set{
		{Name: "httproute.exact", Hosts: []string{"a.example.com"}, Rules: []rules.Rule{{Matches: prefix("/host"), Backends: to("api")}}},
		{Name: "httproute.wild", Hosts: []string{"*.example.com"}, Rules: []rules.Rule{{Matches: prefix("/host"), Backends: to("shop")}}},
		{Name: "httproute.any", Rules: []rules.Rule{
			{Matches: prefix("/caf%C3%A9/a%2Fb"), Backends: to("api")},
			{Matches: []rules.Match{{Path: `^/(?i:n)/([0-9]{1,3}|x\.y?)$`, PathType: rules.Regexp}}, Backends: to("api")},
			{Matches: []rules.Match{{Path: "/q", Query: []rules.Field{{Name: "v", Value: "a b+"}}}}, Backends: to("api")},
			{Matches: prefix("/port"), Backends: []rules.Backend{{Service: "api", Port: "admin", Weight: 1}}},
			{Matches: prefix("/no-port"), Backends: []rules.Backend{{Service: "api", Port: "other", Weight: 1}}},
			{Matches: prefix("/private"), Backends: to("private")},
			{Matches: prefix("/url"), Backends: to("url")},
			{Matches: prefix("/url/old"), Backends: to("url"), Rewrite: rewrite},
			{Matches: prefix("/asleep"), Backends: to("asleep"), Rewrite: rewrite},
			{Matches: prefix("/mixed"), Backends: to("mixed"), Retry: &rules.Retry{Attempts: 9, Codes: []int{409}, Backoff: time.Millisecond}},
			{
				Matches: prefix("/order"), Edits: rules.Edits{Response: rules.HeaderEdit{Add: header("Location", "rule")}},
				Backends: []rules.Backend{{Service: "api", Weight: 1, Edits: rules.Edits{Response: rules.HeaderEdit{Set: header("location", "back end")}}}},
			},
			redirect("/r/same", rules.Redirect{Rewrite: rules.Rewrite{Path: "/x"}}),
			redirect("/r/host", rules.Redirect{Rewrite: rules.Rewrite{Host: "b"}}),
			redirect("/r/scheme", rules.Redirect{Scheme: "https"}),
			redirect("/r/default", rules.Redirect{Port: 80}),
			redirect("/r/port", rules.Redirect{Scheme: "https", Port: 80}),
		}},
	}
	api := e.httpInstance("api", "", describing("api"))
	admin := e.httpInstance("admin", "", describing("admin"))
	api.Metadata = view.Metadata{Ports: map[string]int{"admin": portOf(admin.Address)}}.Encode()
	gateway := e.httpInstance(view.ActivatorPrefix+"g1", "", describing("gateway"))
	conflict := e.httpInstance("conflict", "", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusConflict) }))
	e.publish("shop", view.Attributes{Rules: rules.Encode(sets...)}, e.httpInstance("shop", "", describing("shop")))
	e.publish("api", view.Attributes{
		Ports: []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 81}}, Rules: withRules(rules.Rule{Matches: prefix("/")}).Rules,
	}, api)
	e.publish("private", view.Attributes{Callers: []string{"caller/other"}}, api)
	e.publish("url", plain, instance("url", "", "http://"+api.Address+"/v1", "api.example"))
	e.publish("asleep", plain, gateway)
	e.publish("mixed", plain, instance("url", "", "http://"+conflict.Address, "api.example"), admin)
	e.start(bootstrap.Config{}, "shop")
	urlHost := fmt.Sprint("api.example:", portOf(api.Address))
	for request, want := range map[string]string{
		"A.example.com:8080/host": "api A.example.com:8080/host", "b.a.example.com/host": "shop b.a.example.com/host",
		"example.com/host": "404", "a.example.com/port": "admin a.example.com/port",
		"h/caf%c3%a9/%61%2fb/c": "api h/caf%c3%a9/%61%2fb/c", "h/n/%342": "api h/n/%342",
		"h/%4E/x%2e": "api h/%4E/x%2e", "h/n/1234": "404", "h/n/xa": "404",
		"h//n/42": "400", "h/n/42;x": "400", "h/port%2Fx": "400", "h/port;x/y": "400", "h/port/x;y": "admin h/port/x;y",
		"h/q?v=a+b%2B": "api h/q?v=a+b%2B", "h/q?v=a%20b+": "404",
		"h/no-port": "500", "h/private": "403", "h/url/x?y": "api " + urlHost + "/v1/url/x?y", "h/url/old/x": "api " + urlHost + "/v1/new/x",
		"h/asleep": "gateway asleep.fairlead.internal/new", "h/order": "api h/order back end",
		"h:81/r/same?y": "302 http://h:81/x?y", "[::1]:81/r/scheme": "302 https://[::1]/r/scheme", "[::1]/r/same": "302 http://[::1]/x",
		"h:81/r/host": "302 http://b:81/r/host", "h:80/r/host": "302 http://b/r/host", "h/r/host": "302 http://b/r/host",
		"h:81/r/default": "302 http://h/r/default", "h:81/r/port": "302 https://h:80/r/port",
	} {
		host, path, _ := strings.Cut(request, "/")
		got, header := e.exchange(host, "/"+path, nil)
		if got = strings.TrimSpace(got + " " + strings.Join(header["Location"], ",")); got != want {
			t.Errorf("%s: got %q, want %q", request, got, want)
		}
	}
	for range 10 {
		if got := e.call("POST", "h", "/mixed"); got != "admin h/mixed" && got != "409" {
			t.Errorf("a retry after a URL endpoint got %q", got)
		}
	}
}

// exchange is like call for a GET request with a header, and also returns the response's.
func (e *realEnvoy) exchange(host, path string, header http.Header) (string, http.Header) {
	req, err := http.NewRequest(http.MethodGet, e.url+path, nil)
	e.check(err)
	if req.Host = host; header != nil {
		req.Header = header
	}
	resp, err := http.DefaultTransport.RoundTrip(req)
	e.check(err)
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode == http.StatusOK {
		return string(body), resp.Header
	}
	return fmt.Sprint(resp.StatusCode), resp.Header
}

func TestEnvoy_ChangesRulesWithoutFailure(t *testing.T) {
	eachEnvoyVariant(t, func(t *testing.T, e *realEnvoy, c bootstrap.Config) {
		shop := e.httpInstance("shop", "", describing("shop"))
		e.publish("shop", plain, shop)
		e.start(c, "shop")
		var load sync.WaitGroup
		var done atomic.Bool
		defer load.Wait()
		defer done.Store(true)
		for _, method := range []string{"GET", "POST"} {
			load.Go(func() {
				for ; !done.Load(); time.Sleep(time.Millisecond) {
					if got := e.call(method, "shop", "/"); !strings.HasSuffix(got, " shop/") {
						t.Errorf("%s during a change: %s", method, got)
						return
					}
				}
			})
		}
		for i := range 6 {
			name := fmt.Sprint("api", i/2)
			if i%2 == 0 {
				e.publish(name, plain, e.httpInstance(name, "", describing(name)))
			}
			e.publish("shop", withRules(rules.Rule{
				Name: fmt.Sprint("rule", i), Matches: prefix("/"), Backends: to(name), Edits: rules.Edits{Response: rules.HeaderEdit{
					Set: []rules.Header{{Name: "Step", Value: fmt.Sprint(i)}},
				}},
			}), shop)
			e.await("the rule applies", func() bool {
				got, header := e.exchange("shop", "/", nil)
				return got == name+" shop/" && header.Get("Step") == fmt.Sprint(i)
			})
		}
		e.publish("shop", plain, shop)
		e.await("the rules are gone", func() bool { return e.call("GET", "shop", "/") == "shop shop/" })
	})
}

func TestEnvoy_KeepsHealthByRoute(t *testing.T) {
	e := newRealEnvoy(t)
	var endpoints []view.Endpoint
	for _, name := range []string{"bad", "good", "other"} {
		endpoints = append(endpoints, e.httpInstance(name, "", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if name == "bad" && r.URL.Path == "/pay" {
				w.WriteHeader(http.StatusInternalServerError)
			}
			fmt.Fprint(w, name)
		})))
	}
	endpoints[2].FailingRoutes = "pay"
	e.publish("api", plain, endpoints...)
	e.publish("shop", withRules(
		rules.Rule{Name: "pay", Matches: prefix("/pay"), Backends: to("api")}, rules.Rule{Matches: prefix("/"), Backends: to("api")},
	))
	e.start(bootstrap.Config{}, "shop")
	e.await("the failures are reported by route", func() bool {
		if e.call("POST", "shop", "/pay") == "other" {
			t.Fatal("a request reached an instance that fails its route")
		}
		return e.stats("bad|pay").Errors >= 5 && e.stats("good|pay").Requests > 0
	})
	e.awaitShares(map[string]float64{"bad": 33, "good": 33, "other": 33}, func() string { return e.call("POST", "shop", "/") })
	if all, route := e.stats("bad"), e.stats("bad|pay"); route.Errors != route.Requests || all.Errors < 5 {
		t.Errorf("the instance has the outcomes %+v, and its route %+v", all, route)
	}
}

// browser sends requests with the cookies that it has received.
type browser struct {
	e       *realEnvoy
	cookies map[string]string
}

func (b browser) get(path string) string {
	var pairs []string
	for name, value := range b.cookies {
		pairs = append(pairs, name+"="+value)
	}
	got, header := b.e.exchange("shop", path, http.Header{"Cookie": {strings.Join(pairs, "; ")}})
	for _, c := range (&http.Response{Header: header}).Cookies() {
		b.cookies[c.Name] = c.Value
	}
	name, _, _ := strings.Cut(got, " ")
	return name
}

// settled returns the one instance that answers a series of requests.
func (b browser) settled(path string) string {
	b.e.t.Helper()
	first := b.get(path)
	for range 20 {
		if got := b.get(path); got != first {
			b.e.t.Fatalf("a session for %s moved from %s to %s", path, first, got)
		}
	}
	return first
}

func TestEnvoy_KeepsSessions(t *testing.T) {
	e := newRealEnvoy(t)
	var broken atomic.Value
	all := map[string]view.Endpoint{}
	add := func(name string) {
		all[name] = e.httpInstance(name, "", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if broken.Load() == name {
				w.WriteHeader(http.StatusInternalServerError)
			}
			describing(name)(w, r)
		}))
	}
	for name := range strings.FieldsSeq("s1 s2 s3 s4 s5 s6 s7 a1 a2 a3") {
		add(name)
	}
	endpoints := func(service string) (list []view.Endpoint) {
		for name, x := range all {
			if name[0] == service[0] {
				list = append(list, x)
			}
		}
		return list
	}
	shop := withRules(
		rules.Rule{Name: "main", Matches: prefix("/"), Backends: to("shop")},
		rules.Rule{Matches: prefix("/api"), Backends: to("api")},
		rules.Rule{Matches: prefix("/split"), Backends: append(to("shop"), to("api")...), Affinity: &rules.Affinity{Cookie: "own", MaxAge: time.Hour}},
		rules.Rule{Matches: prefix("/user"), Backends: to("api"), Affinity: &rules.Affinity{Header: "X-User"}},
	)
	shop.SessionAffinity, shop.Slow.Disabled = true, true
	e.publish("shop", shop, endpoints("shop")...)
	e.publish("api", view.Attributes{SessionAffinity: true, Slow: shop.Slow}, endpoints("api")...)
	e.start(bootstrap.Config{}, "shop")

	b := browser{e, map[string]string{}}
	sessions := map[string]string{"/": b.settled("/"), "/api": b.settled("/api"), "/split": b.settled("/split")}
	forged := browser{e, map[string]string{"fairlead-session": b.cookies["fairlead-session.api"]}}
	if got := forged.get("/"); got[0] != 's' || len(b.cookies) != 4 {
		t.Errorf("the cookie of another service reached %s; the cookies are %v", got, b.cookies)
	}
	users := map[string]bool{}
	for i := range 40 {
		header := http.Header{"X-User": {fmt.Sprint(i)}}
		first, _ := e.exchange("shop", "/user", header)
		if second, _ := e.exchange("shop", "/user", header); first != second {
			t.Errorf("a header's session moved from %s to %s", first, second)
		}
		users[first] = true
		first, header = e.exchange("shop", "/user", nil)
		if second, _ := e.exchange("shop", "/user", http.Header{"X-User": header["X-User"]}); first != second {
			t.Errorf("the session that Envoy named moved from %s to %s", first, second)
		}
	}
	if len(users) < 2 {
		t.Errorf("all values of the header lead to %v", users)
	}

	change := func(name string, edit func(*view.Endpoint)) {
		x := all[name]
		edit(&x)
		all[name] = x
		e.publish("shop", shop, endpoints("shop")...)
	}
	add("s8")
	change(sessions["/"], func(x *view.Endpoint) { x.Weight = 10 })
	e.await("the new instance gets requests", func() bool { return browser{e, map[string]string{}}.get("/") == "s8" })
	for path, want := range sessions {
		if got := b.settled(path); got != want {
			t.Errorf("new endpoints and weights moved the session for %s from %s to %s", path, want, got)
		}
	}
	for _, step := range []struct {
		reason string
		end    func(*view.Endpoint)
	}{
		{"fails the route", func(x *view.Endpoint) { x.FailingRoutes = "main" }},
		{"is evacuated", func(x *view.Endpoint) { x.Weight, x.RemovalReason = 0, view.RemovedByEvacuation }},
		{"is ejected", func(x *view.Endpoint) { broken.Store(x.ID) }},
	} {
		old := b.get("/")
		change(old, step.end)
		e.await("the session leaves an instance that "+step.reason, func() bool { got := b.get("/"); return got != old && got[0] == 's' })
	}
}

func TestEnvoy_KeepsSessionsOnAStandbyRevision(t *testing.T) {
	e := newRealEnvoy(t)
	var broken atomic.Value
	endpoint := func(name string) view.Endpoint {
		return e.httpInstance(name, name[:3], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if broken.Load() == name {
				w.WriteHeader(http.StatusInternalServerError)
			}
			describing(name)(w, r)
		}))
	}
	next, old1, old2 := endpoint("new"), endpoint("old1"), endpoint("old2")
	shop := withRules(
		rules.Rule{Matches: prefix("/"), Backends: to("shop")},
		rules.Rule{Matches: prefix("/user"), Backends: to("shop"), Affinity: &rules.Affinity{Header: "X-User"}},
	)
	shop.SessionAffinity, shop.Slow.Disabled = true, true
	e.publish("shop", shop, old1, old2)
	e.start(bootstrap.Config{}, "shop")
	fresh, sessions := func() browser { return browser{e, map[string]string{}} }, map[string]browser{}
	for len(sessions) < 2 {
		b := fresh()
		sessions[b.settled("/")] = b
	}
	first, issued := e.exchange("shop", "/user", nil)

	shop.Shares = []view.Share{{Percent: 100, Revisions: []string{"new"}}, {Revisions: []string{"old"}, SessionsOnly: true}}
	e.publish("shop", shop, next, old1, old2)
	e.await("new sessions go to the new revision", func() bool { return fresh().get("/") == "new" && fresh().get("/user") == "new" })
	for want, b := range sessions {
		if got := b.settled("/"); got != want {
			t.Errorf("the deploy moved a session from %s to %s", want, got)
		}
	}
	if got, _ := e.exchange("shop", "/user", http.Header{"X-User": issued["X-User"]}); got != first {
		t.Errorf("the deploy moved a header's session from %s to %s", first, got)
	}
	broken.Store("old2")
	e.await("the session leaves an ejected instance", func() bool { return sessions["old2"].get("/") == "new" })
	broken.Store("new") // its ejection causes panic mode
	for range 40 {
		if got := fresh().get("/"); strings.HasPrefix(got, "old") {
			t.Fatalf("a new session went to %s", got)
		}
	}
	broken.Store("")
	shop.Shares = shop.Shares[:1]
	e.publish("shop", shop, next)
	e.await("the session moves when the standby ends", func() bool { return sessions["old1"].get("/") == "new" })
}
