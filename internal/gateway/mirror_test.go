package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

const mirroredMetric = "fairlead_gateway_mirrored_total"

// mirrored is the service hello, whose rule mirrors its requests to the service shadow.
type mirrored struct {
	*fixture
	rule   rules.Rule
	shadow routing.Route
	copies chan string
}

// startMirrored gives shadow an instance with so many credits, which passes each copy to next unless that is nil.
func startMirrored(t *testing.T, credits int, next http.Handler) *mirrored {
	m := &mirrored{fixture: newFixture(t), rule: prefixRule("/", "hello"), shadow: route("shadow", 1), copies: make(chan string, 1000)}
	m.rule.Mirrors = []rules.Mirror{{Backend: rules.Backend{Service: "shadow"}, Share: 1}}
	h := m.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: revision("hello", 1), Address: m.backend(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, n)
	}))}, 4)
	h.offer(instance{ID: "b", Service: "shadow", Revision: revision("shadow", 1), Address: m.backend(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		m.copies <- fmt.Sprint(r.Method, " ", r.Host, r.URL, " ", n, " ", r.Header["Fairlead-Attempt"], r.Header["Of-Rule"], r.Header["Of-Backend"], r.Header["X-User"])
		if next != nil {
			next.ServeHTTP(w, r)
		}
	}))}, credits)
	m.publish()
	h.synced()
	return m
}

func (m *mirrored) publish(others ...routing.Route) {
	entry := ruleEntry(&rules.Set{Name: "httproute.shop", Rules: []rules.Rule{m.rule}}, "shop.example")
	m.tables.publish(m.g.TableVersion().Counter+1, append(others, route("hello", 1), m.shadow, entry)...)
}

// send makes a request, which must succeed.
func (m *mirrored) send(method, path string, body io.Reader, size int) {
	m.t.Helper()
	q := m.request(method, "shop.example", path, body)
	q.Header.Set("X-User", "claimed")
	if resp, got := m.do(q); resp.StatusCode != http.StatusOK || got != fmt.Sprint(size) {
		m.t.Fatalf("%s %s: got %d, %q", method, path, resp.StatusCode, got)
	}
}

func TestMirror_GetsTheRequestWithTheChangesOfTheRule(t *testing.T) {
	t.Parallel()
	m := startMirrored(t, 4, &side{name: "shadow"})
	m.rule.Rewrite = &rules.Rewrite{Host: "inner.example", Prefix: "/v2"}
	m.rule.Request.Set = []rules.Header{{Name: "Of-Rule", Value: "1"}}
	m.rule.Backends[0].Request.Set = []rules.Header{{Name: "Of-Backend", Value: "secret"}}
	m.rule.Retry = &rules.Retry{Attempts: 2, Codes: []int{500}}
	m.publish()
	sent := 0.0
	for _, size := range []int{0, 5, 40_000, 64 << 10} {
		for _, hasLength := range []bool{true, false} {
			var body io.Reader = strings.NewReader(strings.Repeat("x", size))
			if !hasLength {
				body = io.MultiReader(body)
			}
			m.send("POST", "/order?shadow=500", body, size)
			if got, want := <-m.copies, fmt.Sprint("POST inner.example/v2/order?shadow=500 ", size, " [mirror] [1] [] [claimed]"); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			sent++
			m.awaitMetric(sent, mirroredMetric, "result", "sent")
		}
	}
	m.send("POST", "/", strings.NewReader(strings.Repeat("x", 1<<20)), 1<<20)
	m.awaitMetric(1, mirroredMetric, "result", "dropped")
	if n := m.metric("fairlead_gateway_requests_total", "service", "shadow"); len(m.copies) > 0 || n > 0 {
		t.Errorf("%d further copies were sent, and %v were counted as requests", len(m.copies), n)
	}
}

func TestMirror_IsNotRepeatedAfterADrop(t *testing.T) {
	t.Parallel()
	m := startMirrored(t, 4, &side{name: "shadow"})
	m.send("GET", "/?shadow=drop", nil, 0)
	m.awaitMetric(1, mirroredMetric, "result", "sent")
	if len(m.copies) != 1 {
		t.Errorf("%d copies were sent", len(m.copies))
	}
}

func TestMirror_NeverWaitsAndNeverDelaysAClient(t *testing.T) {
	t.Parallel()
	const requests = 300
	for credits, accepted := range map[int]float64{0: 0, 3: 3, 1000: 256} {
		hanging := newGated("shadow")
		m := startMirrored(t, credits, hanging)
		t.Cleanup(hanging.open)
		for range requests {
			m.send("GET", "/", nil, 0)
		}
		m.awaitMetric(requests-accepted, mirroredMetric, "result", "dropped")
		if waiting := m.g.Waiting(); len(waiting) > 0 {
			t.Errorf("copies are queued: %v", waiting)
		}
		m.stop()
		if strings.Contains(m.logs.String(), "drain timed out") {
			t.Error("the gateway has waited for copies before it stopped")
		}
	}
}

func TestMirror_ReachesOnlyWhatTheClientCould(t *testing.T) {
	t.Parallel()
	m := startMirrored(t, 4, nil)
	wantCopyOf := func(path, want string) {
		t.Helper()
		m.send("GET", path, nil, 0)
		if got := <-m.copies; got != want { // an earlier one would normally precede it
			t.Errorf("got %q, want %q", got, want)
		}
	}
	m.shadow.Visibility = routing.Internal
	m.publish()
	m.send("GET", "/while-cluster-local", nil, 0)

	m.shadow.Visibility = routing.Public
	admin, account := prefixRule("/admin", "shadow"), prefixRule("/account", "shadow")
	admin.Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
	account.Protection = &rules.Protection{ForwardAuth: &rules.ForwardAuth{Service: "hello", Path: "/", ResponseHeaders: []string{"X-User"}}}
	m.publish(ruleEntry(&rules.Set{Name: "httproute.own", Rules: []rules.Rule{admin, account}}, "shadow.example"))
	m.send("GET", "/admin/users", nil, 0)
	m.send("GET", "/account", nil, 0)
	wantCopyOf("/open", "GET shop.example/open 0 [mirror] [] [] []")

	m.rule.Protection = &rules.Protection{AllowFrom: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}
	m.publish()
	wantCopyOf("/allowed", "GET shop.example/allowed 0 [mirror] [] [] [claimed]")

	m.rule.Protection = admin.Protection
	m.publish()
	for _, host := range []string{"shop.example", "shadow.localhost"} {
		if resp, _ := m.get(host, "/refused"); resp.StatusCode != http.StatusForbidden {
			t.Errorf("%s answers %d", host, resp.StatusCode)
		}
	}
	m.awaitMetric(2, mirroredMetric)
	if len(m.copies) > 0 {
		t.Errorf("the mirror got %q", <-m.copies)
	}
}
