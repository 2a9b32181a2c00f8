//go:build cloud && slow

package e2e

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// matrixRoute has these arguments: its name, its parents, the service, and the service to which it moves requests.
// It matches a header, because the gRPC client has only one method.
const matrixRoute = `apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %s}
spec:
  %s
  rules:
  - {matches: [{headers: [{name: X-Rule, value: moved}]}], backendRefs: [{name: %[4]s}]}
  - {name: checkout, matches: [{headers: [{name: X-Rule, value: checkout}]}], backendRefs: [{name: %[3]s}]}
  - matches: [{headers: [{name: X-Rule, value: session}]}]
    backendRefs: [{name: %[3]s}]
    sessionPersistence: {type: Header, sessionName: X-Session}
  - matches: [{headers: [{name: X-Rule, value: filter}]}]
    backendRefs: [{name: %[3]s}]
    filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Fail-On, value: none}]}}]
  - {backendRefs: [{name: %[3]s}]}
---
`

// applyRoutes gives each service one route, for both its callers and a public host name.
func (m *matrix) applyRoutes() {
	var text string
	for _, s := range m.sources {
		parents := fmt.Sprintf("parentRefs: [{kind: Service, name: %s}, {name: fairlead}]\n  hostnames: [%[1]s.example.test]", s.service)
		text += fmt.Sprintf(matrixRoute, s.service, parents, s.service, m.after(s).service)
	}
	m.must("apply", "-f", (&xdsCluster{fixture: m.fixture}).writeTemp("routes.yaml", strings.TrimSuffix(text, "---\n")))
}

// after returns the source to which the rules of s move requests.
func (m *matrix) after(s *testSource) *testSource {
	return m.sources[(slices.Index(m.sources, s)+1)%len(m.sources)]
}

// withRules replaces a built-in name at the gateway by the one that has the route.
func (r route) withRules() route {
	return route{r.address, strings.Replace(r.host, ".localhost", ".example.test", 1)}
}

// checkRoutes leaves the services as it found them, so that the later behaviors are checked without routes too.
func (m *matrix) checkRoutes() {
	m.applyRoutes()
	m.check("routing rules", m.followsRules)
	m.check("header filters", func(t *testing.T, s *testSource, r route) {
		r.withRules().awaitExactly(t, s.names(), "X-Rule", "filter", "X-Fail-On", s.backends[0].name)
	})
	m.check("affinity by header", func(t *testing.T, s *testSource, r route) {
		keepsSessions(t, s, r.withRules(), "X-Rule", "session")
	})
	m.checkRouteHealth()
	for _, s := range m.sources {
		m.must("delete", "httproute/"+s.service)
		m.must("set", s.service, "policy.sessionAffinity=true")
	}
	m.check("affinity by cookie", func(t *testing.T, s *testSource, r route) { keepsSessions(t, s, r) })
	for _, s := range m.sources {
		m.must("set", s.service, "policy.sessionAffinity=false")
	}
}

func (m *matrix) followsRules(t *testing.T, s *testSource, r route) {
	r.withRules().awaitExactly(t, m.after(s).names(), "X-Rule", "moved")
	r.withRules().awaitExactly(t, s.names())
}

// checkRouteHealth makes the first instance of each service fail the rule checkout.
func (m *matrix) checkRouteHealth() {
	failing := func(s *testSource) []string { return []string{"X-Rule", "checkout", "X-Fail-On", s.backends[0].name} }
	ctx, stop := context.WithCancel(m.t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	m.eachCell("health per route", func(s *testSource, c testClient) { // one caller's failures would not be enough
		load.Go(func() {
			for r := c.to(s.service).withRules(); ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
				r.sample(1, failing(s)...)
				r.sample(1)
			}
		})
	})
	m.check("health per route", func(t *testing.T, s *testSource, r route) {
		r.withRules().awaitExactly(t, (&testSource{backends: s.backends[1:]}).names(), failing(s)...)
		r.withRules().awaitExactly(t, s.names())
	})
}

// keepsSessions checks that each session stays with one instance, and that sessions use all of them. A session
// starts with its own name in X-Session, and repeats that header and any cookies if a response sets them.
func keepsSessions(t *testing.T, s *testSource, r route, header ...string) {
	eventually(t, "sessions stay with their instances", func() bool {
		used := map[string]bool{}
		for i := range 30 {
			own := append(slices.Clone(header), "X-Session", fmt.Sprint(time.Now().UnixNano(), i))
			code, body, h := r.exchange(http.MethodGet, "/", own...)
			if code != http.StatusOK {
				return false
			}
			if name := h.Get("X-Session"); name != "" {
				own = append(own, "X-Session", name)
			}
			var cookies []string
			for _, line := range h.Values("Set-Cookie") {
				cookies = append(cookies, strings.Split(line, ";")[0])
			}
			if len(cookies) > 0 {
				own = append(own, "Cookie", strings.Join(cookies, "; "))
			}
			first := strings.Fields(body)[1]
			if used[first] = true; r.sample(3, own...)[first] != 3 {
				return false
			}
		}
		return slices.Equal(slices.Sorted(maps.Keys(used)), s.names())
	})
}
