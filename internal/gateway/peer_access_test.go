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

// failedOverRegions returns peers of which only us has an instance of hello. It answers with its path.
func failedOverRegions(t *testing.T, change ...func(*gateway.Config)) (eu, us *region) {
	eu, us = twoRegions(t, change...)
	us.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		fmt.Fprint(w, "served ", q.URL.Path, q.Header.Get("Fairlead-Peer-Client"))
	}))
	eu.routeWithoutInstances()
	eu.failOver("us", 100)
	eu.awaitServedBy("us")
	return eu, us
}

func TestFailover_ProtectionOfTheReceivingRegionHolds(t *testing.T) {
	t.Parallel()
	eu, us := failedOverRegions(t)
	admin, office, staging := prefixRule("/admin", "hello"), prefixRule("/office", "hello"), prefixRule("/", "hello")
	admin.Protection, admin.Request.Remove = &rules.Protection{Users: users("ann", "secret")}, []string{"Authorization"}
	office.Protection = &rules.Protection{AllowFrom: networks("192.0.2.0/24")}
	staging.Protection = &rules.Protection{AllowFrom: networks("203.0.113.0/24")}
	both := ruleEntry(&rules.Set{Name: "httproute.shop", Rules: []rules.Rule{admin, office, prefixRule("/", "hello")}}, "shop.example.com")
	us.tables.publish(10, route("hello", 1), both, ruleEntry(&rules.Set{Name: "httproute.staging", Rules: []rules.Rule{staging}}, "staging.example.com"))

	rewritten := prefixRule("/old", "hello")
	rewritten.Rewrite = &rules.Rewrite{Prefix: "/admin"}
	own, _ := eu.tables.Table().Route("hello")
	own.Hosts = []string{"eu.example.com", "shop.example.com"}
	check := func(host, path string, want int, fields ...string) {
		t.Helper()
		resp, body := eu.ask(host, path, fields...)
		if resp.StatusCode != want || (body == "served "+path) != (want == http.StatusOK) {
			t.Errorf("%s%s with %q: got %d %q, want %d", host, path, fields, resp.StatusCode, body, want)
		}
	}
	eu.tables.publish(10, own, ruleEntry(&rules.Set{Name: "httproute.old", Rules: []rules.Rule{rewritten}}, "shop.example.com"))
	const from, auth = "X-Forwarded-For", "Authorization"
	check("shop.example.com", "/", 200)
	check("shop.example.com", "/admin", 401)
	check("shop.example.com", "/admin", 200, auth, basic("ann", "secret"))
	check("shop.example.com", "/old", 403)
	check("shop.example.com", "/old", 401, from, "203.0.113.1")
	check("shop.example.com", "/office", 403, "Fairlead-Peer-Client", `{"caller": "service/web"}`)
	check("shop.example.com", "/office", 200, from, "192.0.2.1")
	check("hello.localhost", "/", 403)
	check("eu.example.com", "/", 403) // us does not have the name, so it cannot know that it is open
	check("eu.example.com", "/admin", 401, from, "203.0.113.1")

	eu.tables.publish(11, own, both)
	check("shop.example.com", "/admin", 200, auth, basic("ann", "secret"))
}

func TestFailover_VisibilityAndCallersOfTheReceivingRegionHold(t *testing.T) {
	t.Parallel()
	w := newWorkloads(t)
	eu, us := failedOverRegions(t, w.configure, func(c *gateway.Config) { c.Listeners.Internal = "127.0.0.1:0" })
	us.views.publish(&view.Service{Name: "hello", Attributes: view.Attributes{Callers: []string{"service/web"}}})
	const request = "GET / HTTP/1.1\r\nHost: hello.fairlead.internal\r\nConnection: close\r\n\r\n"
	onListener := func(kind gateway.ListenerKind) string {
		return transcript(t, eu.g.Addr(kind).String(), []clientWrite{{text: request}})
	}
	as := func(caller string) string {
		c := w.dial(eu.fixture, "hello.fairlead.internal", w.ca.Issue(caller))
		io.WriteString(c, request)
		response, _ := io.ReadAll(c)
		return string(response)
	}
	for _, visibility := range []routing.Visibility{routing.Internal, routing.Hidden} {
		r := route("hello", 1)
		r.Visibility = visibility
		us.tables.publish(10+uint64(visibility), r)
		until(t, "an allowed caller is served", func() bool { return strings.Contains(as("service/web"), "served /") })
		if got := onListener(gateway.InternalListener); strings.Contains(got, "served /") != (visibility == routing.Internal) {
			t.Errorf("%s: a client of the internal listener gets %q", visibility, got)
		}
	}
	for client, got := range map[string]string{"another caller": as("service/other"), "a public client": onListener(gateway.HTTPListener)} {
		if !strings.Contains(got, "503") {
			t.Errorf("%s gets %q", client, got)
		}
	}
}
