package gateway_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeViews is an in-memory source of service views.
type fakeViews struct {
	delivery      sync.Mutex // held while f runs; the gateway calls SetSubscriptions with its own lock held
	mu            sync.Mutex
	cached        []*view.Service
	subscriptions [][]string
	f             func(*view.Service)
}

func (v *fakeViews) SetSubscriptions(services []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.subscriptions = append(v.subscriptions, services)
}

func (v *fakeViews) Subscribe(services ...string) { v.edit(services, nil) }

func (v *fakeViews) Unsubscribe(services ...string) { v.edit(nil, services) }

func (*fakeViews) ReportRefused(string, string) {}

func (v *fakeViews) edit(added, removed []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	next := slices.Sorted(slices.Values(slices.Concat(v.subscriptions[len(v.subscriptions)-1], added)))
	v.subscriptions = append(v.subscriptions, slices.DeleteFunc(next, func(s string) bool { return slices.Contains(removed, s) }))
}

func (v *fakeViews) OnChange(f func(*view.Service)) func() {
	v.delivery.Lock()
	defer v.delivery.Unlock()
	v.f = f
	for _, s := range v.cached {
		f(s)
	}
	return func() {
		v.delivery.Lock()
		defer v.delivery.Unlock()
		v.f = nil
	}
}

// publish returns after the gateway has applied the view.
func (v *fakeViews) publish(s *view.Service) {
	v.delivery.Lock()
	defer v.delivery.Unlock()
	v.cached = append(v.cached, s)
	if v.f != nil {
		v.f(s)
	}
}

// weightedView returns a view of hello with the given instance weights.
func weightedView(counter uint64, weights map[string]int) *view.Service {
	s := &view.Service{Name: "hello", Version: view.Version{Incarnation: "7f", Epoch: 1, Counter: counter}}
	for _, id := range slices.Sorted(maps.Keys(weights)) {
		s.Endpoints = append(s.Endpoints, view.Endpoint{ID: id, Revision: "hello-00001", Weight: weights[id]})
	}
	return s
}

// named returns a handler that responds with name.
func named(name string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, name) })
}

// countResponses sends n sequential requests and counts the responses by instance.
func (r *fixture) countResponses(n int) map[string]int {
	r.t.Helper()
	got := map[string]int{}
	for range n {
		resp, body := r.get("hello.localhost", "/")
		if resp.StatusCode != http.StatusOK {
			r.t.Fatalf("response = %d: %s", resp.StatusCode, body)
		}
		got[body]++
	}
	return got
}

// The gateway has restarted while the host's process is down.
func TestViews_StandInForHostsUntilOneConnects(t *testing.T) {
	t.Parallel()
	source := &fakeViews{}
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	r.tables.publish(1, route("hello", 1))
	v := weightedView(1, map[string]int{"a": 1000, "b": 1000, "ejected": 0, "other-revision": 1000, "unknown": 1000})
	for i := range v.Endpoints {
		v.Endpoints[i].Address, v.Endpoints[i].Verdict = r.backend(named(v.Endpoints[i].ID)), view.Eligible
	}
	v.Endpoints[3].Revision, v.Endpoints[4].Verdict = "hello-00002", view.Unknown
	source.publish(v)
	if got := r.countResponses(40); len(got) != 2 || got["a"]+got["b"] != 40 {
		t.Errorf("without hosts, responses = %v", got)
	}
	r.awaitMetric(1, "fairlead_gateway_hostless")
	next := *v
	next.Endpoints = v.Endpoints[1:]
	source.publish(&next)
	if got := r.countResponses(20); got["b"] != 20 {
		t.Errorf("once the view lacks a, responses = %v", got)
	}
	strict := next
	strict.Concurrency = 1
	source.publish(&strict)
	waiting := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	r.awaitQueued(1)
	h := r.host("h1")
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: v.Endpoints[1].Address}, 1)
	<-waiting
	source.publish(v)
	if got := r.countResponses(20); got["b"] != 20 {
		t.Errorf("once a host has offered b, responses = %v", got)
	}
	h.exited("b")
	h.synced()
	if got := r.countResponses(20); got["a"] != 20 {
		t.Errorf("once b has exited, responses = %v", got)
	}
}

// The machine has rejoined under another name, while the service got no request that could have been refused.
func TestViews_ReusedAddressSuspendsADisconnectedHostsInstance(t *testing.T) {
	t.Parallel()
	for _, informant := range []string{"host", "view"} {
		source := &fakeViews{}
		r := newFixture(t, func(c *gateway.Config) { c.Views = source })
		reused, old, next := r.backend(named("other")), r.host("old"), r.host("new")
		r.tables.publish(1, route("hello", 1), route("other", 1))
		old.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: reused}, 4)
		old.synced()
		old.hangUp()
		until(t, "the host is disconnected", func() bool { return !slices.Contains(r.g.ConnectedHosts(), "old") })
		if informant == "host" {
			next.offer(instance{ID: "o", Service: "other", Revision: "other-00001", Address: reused}, 4)
		} else {
			v := weightedView(1, map[string]int{"b": 1000})
			v.Removed = []view.Removal{{ID: "a", Reason: view.RemovedBySource}}
			source.publish(v)
		}
		next.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(named("b"))}, 4)
		next.synced()
		if got := r.countResponses(40); got["b"] != 40 {
			t.Errorf("told by a %s, responses = %v", informant, got)
		}
	}
}

func TestViews_ControlEligibilityAndWeight(t *testing.T) {
	t.Parallel()
	source := &fakeViews{cached: []*view.Service{weightedView(1, map[string]int{"a": 0, "b": 1000})}} // cached before startup
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	h := r.host("h1")
	for _, id := range []string{"a", "b"} {
		h.offer(instance{ID: id, Service: "hello", Revision: "hello-00001", Address: r.backend(named(id))}, 4)
	}
	r.tables.publish(1, route("hello", 1))
	h.synced()
	if got := r.countResponses(40); got["a"] != 0 || got["b"] != 40 {
		t.Errorf("a ejected: responses = %v", got)
	}
	h.offer(instance{ID: "c", Service: "hello", Revision: "hello-00001", Address: r.backend(named("c"))}, 4)
	until(t, "c has credits", func() bool { return r.metric("fairlead_gateway_credits") == 12 })
	if got := r.countResponses(40); got["a"] != 0 || got["c"] < 10 {
		t.Errorf("c not yet in the view: responses = %v", got)
	}
	source.publish(weightedView(2, map[string]int{"a": 1000, "b": 1000, "c": 0}))
	if got := r.countResponses(40); got["a"] < 10 || got["c"] != 0 {
		t.Errorf("a restored, c ejected: responses = %v", got)
	}
	source.publish(weightedView(3, map[string]int{"a": 1000, "b": 250, "c": 1000}))
	if got := r.countResponses(270); got["b"] < 15 || got["b"] > 45 {
		t.Errorf("b has a ninth of the weight: %v", got)
	}
	source.publish(weightedView(4, map[string]int{"a": 0, "b": 0, "c": 0}))
	if got := r.countResponses(60); len(got) != 3 {
		t.Errorf("all ejected: responses = %v", got)
	}
	if n := r.metric("fairlead_gateway_view", "service", "hello", "incarnation", "7f", "epoch", "1"); n != 4 {
		t.Errorf("view metric = %v, want 4", n)
	}
}

func TestViews_ControlZonePreference(t *testing.T) {
	t.Parallel()
	source := &fakeViews{}
	r := newFixture(t, func(c *gateway.Config) { c.Views, c.Zone = source, "x" })
	h := r.host("h1")
	v := &view.Service{Name: "hello"}
	for id, zone := range map[string]string{"a": "x", "b": "y", "c": "z"} {
		h.offer(instance{ID: id, Service: "hello", Revision: "hello-00001", Address: r.backend(named(id))}, 4)
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Zone: zone, Weight: 1000})
	}
	slices.SortFunc(v.Endpoints, func(a, b view.Endpoint) int { return strings.Compare(a.ID, b.ID) })
	r.tables.publish(1, route("hello", 1))
	h.synced()
	publish := func(counter uint64, any bool) {
		next := *v
		next.Version, next.AnyZone = view.Version{Incarnation: "7f", Epoch: 1, Counter: counter}, any
		source.publish(&next)
	}
	publish(1, false)
	if got := r.countResponses(30); got["a"] != 30 {
		t.Errorf("responses = %v, want all from the local zone", got)
	}
	publish(2, true)
	if got := r.countResponses(30); len(got) != 3 {
		t.Errorf("responses = %v, want some from every zone", got)
	}
}

func TestViews_CannotOverrideRouteTable(t *testing.T) {
	t.Parallel()
	source := &fakeViews{}
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	h := r.host("h1")
	h.offer(instance{ID: "old", Service: "hello", Revision: "hello-00001", Group: "g", Address: r.backend(named("old"))}, 4)
	h.offer(instance{ID: "new", Service: "hello", Revision: "hello-00002", Group: "g", Address: r.backend(named("new"))}, 4)
	r.tables.publish(1, routing.Route{Service: "hello", Splits: []routing.Split{{Revision: "hello-00002", Percent: 100, Group: "g", Allowed: []string{"hello-00002"}}}})
	h.synced()
	source.publish(weightedView(1, map[string]int{"old": 1000, "new": 0}))
	if got := r.countResponses(20); got["new"] != 20 {
		t.Errorf("responses by instance = %v", got)
	}
}

func TestViews_SubscriptionsFollowRouteTable(t *testing.T) {
	t.Parallel()
	source := &fakeViews{}
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	r.tables.publish(1, route("a", 1), routing.Route{Service: "gone", Deleted: true})
	until(t, "the first table is applied", func() bool { return r.g.TableVersion().Counter == 1 })
	r.tables.publish(2, route("a", 1), route("b", 1))
	r.tables.publish(3, route("a", 2), route("b", 1))
	r.tables.publish(4, route("b", 1))
	source.mu.Lock()
	defer source.mu.Unlock()
	if want := [][]string{{"a"}, {"a", "b"}, {"b"}}; !slices.EqualFunc(source.subscriptions, want, slices.Equal) {
		t.Errorf("subscriptions = %v", source.subscriptions)
	}
}

func TestFailOpen_WhenEligibleInstanceIsNotOffered(t *testing.T) {
	t.Parallel()
	source := &fakeViews{cached: []*view.Service{weightedView(1, map[string]int{"a": 0, "b": 1000})}}
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(named("a"))}, 1)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	start := time.Now()
	if got := r.countResponses(1); got["a"] != 1 {
		t.Errorf("responses by instance = %v", got)
	}
	if elapsed := time.Since(start); elapsed < dispatch.FailOpenDelay {
		t.Errorf("failed open after %s, want at least %s", elapsed, dispatch.FailOpenDelay)
	}
}

func TestFailOpen_WhenEligibleInstanceHasNoCredits(t *testing.T) {
	t.Parallel()
	source := &fakeViews{cached: []*view.Service{weightedView(1, map[string]int{"a": 0, "b": 1000})}}
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(named("a"))}, 1)
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(named("b"))}, 0)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	if got := r.countResponses(1); got["a"] != 1 {
		t.Errorf("responses by instance = %v", got)
	}
}

func TestGateway_RejectsTCPService(t *testing.T) {
	t.Parallel()
	source := &fakeViews{}
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(named("a"))}, 4)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	for i, protocol := range []view.Protocol{view.TCP, view.HTTP} {
		v := weightedView(uint64(i+1), map[string]int{"a": 1000})
		v.Protocol = protocol
		source.publish(v)
		if resp, body := r.get("hello.localhost", "/"); protocol != view.HTTP {
			wantResponse(t, resp, body, http.StatusNotImplemented, "unsupported-protocol")
		} else if body != "a" {
			t.Errorf("http: got %d %q", resp.StatusCode, body)
		}
	}
}

func TestSignal_ReportsReplacedAndUnreadyInstances(t *testing.T) {
	t.Parallel()
	source, began := &fakeViews{}, time.Now()
	r := newFixture(t, func(c *gateway.Config) { c.Views = source })
	r.tables.publish(1, route("hello", 1))
	inSlot := func(process string) string {
		return process + strings.Repeat("0", naming.InstanceIDLength-len(process))
	}
	moves := inSlot("moves")
	h, v := r.host("h1"), weightedView(1, map[string]int{moves: 1000, "restarts": 1000, "stays": 1000, "unheard": 1000})
	offer := func(id, address string) {
		h.offer(instance{ID: id, Service: "hello", Revision: "hello-00001", Address: address}, 1)
	}
	v.Deployed, v.Failover.Gateways = true, []string{"127.0.0.1:8080"}
	for i := range v.Endpoints {
		if v.Endpoints[i].Address = r.backend(named("old")); v.Endpoints[i].ID != "unheard" {
			offer(v.Endpoints[i].ID, v.Endpoints[i].Address)
		}
	}
	source.publish(v)
	var report federation.GatewayReport
	expect := func(replaced, unready []string) {
		t.Helper()
		query := "?after=0&instances=" + report.InstancesDigest()
		report = federation.GatewayReport{}
		_, body := r.get("signal.fairlead.invalid", "/.well-known/fairlead/signal"+query)
		if json.Unmarshal([]byte(body), &report) != nil || !slices.Equal(report.Replaced, replaced) || !slices.Equal(report.Unready, unready) {
			t.Fatalf("report = %s, want %v replaced and %v unready", body, replaced, unready)
		}
	}
	h.terminating(moves)
	h.exited("restarts")
	expect(nil, []string{federation.Digest("restarts")})
	offer("restarted", v.Endpoints[1].Address)
	if expect(nil, nil); !report.Partial && time.Since(began) < 30*time.Second {
		t.Error("the report is complete, although a host has yet to connect")
	}
	offer(inSlot("moved"), r.backend(named("new")))
	expect([]string{federation.Digest(moves)}, nil)

	// A new leader's verdict can reach the gateway before it reaches a client.
	next := *v
	next.Version.Counter, next.Endpoints = v.Version.Counter+1, slices.Clone(v.Endpoints)
	stays := &next.Endpoints[slices.IndexFunc(v.Endpoints, func(e view.Endpoint) bool { return e.ID == "stays" })]
	stays.Weight, stays.Verdict = 0, view.Ineligible
	source.publish(&next)
	h.offer(instance{ID: "stays", Service: "hello", Revision: "hello-00001", Address: stays.Address, Unready: true}, 0)
	expect([]string{federation.Digest(moves)}, []string{federation.Digest("stays")})
}

func TestStop_AcceptsDNSClientsAfterAnnouncingIt(t *testing.T) {
	t.Parallel()
	source, announced := &fakeViews{}, make(chan time.Time, 1)
	const delay = 300 * time.Millisecond // the drain time limits it
	r := newFixture(t, func(c *gateway.Config) {
		c.Views, c.Drain, c.AnnounceStop = source, delay, func() bool { announced <- time.Now(); return true }
	})
	r.tables.publish(1, route("hello", 1))
	r.host("h1").offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(named("a"))}, 1)
	v := weightedView(1, map[string]int{"a": 1000})
	v.Gateways = []string{"10.0.0.1:80", "10.0.0.2:80"}
	source.publish(v)
	r.get("hello.fairlead.internal", "/")
	r.client.CloseIdleConnections()
	if r.stop(); time.Since(<-announced) < delay {
		t.Error("the gateway closed its listeners while DNS answers could name it")
	}
}
