package gateway_test

import (
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPenalty_RejectingInstanceIsAvoidedWithoutControlPlane(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	h.offer(instance{ID: "good", Service: "hello", Revision: "hello-00001", Address: r.backend(named("good"))}, 4)
	h.offer(instance{ID: "bad", Service: "hello", Revision: "hello-00001", Address: r.backend(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
	}))}, 4)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	until(t, "the penalty", func() bool {
		r.get("hello.localhost", "/")
		return r.metric("fairlead_gateway_penalized_instances", "reason", "failing") == 1
	})
	if penalties, retries := r.metric("fairlead_gateway_penalties_total"), r.metric("fairlead_gateway_retries_total"); penalties == 0 || retries != 0 {
		t.Errorf("%v penalties and %v retries, want a penalty and no retries", penalties, retries)
	}
}

func TestOutcomes_FailureCodesAndOverdueRequests(t *testing.T) {
	t.Parallel()
	v := weightedView(1, map[string]int{"hello-a": 1000})
	v.FailureCodes.HTTP = []uint32{404}
	r := newFixture(t, func(c *gateway.Config) { c.Views = &fakeViews{cached: []*view.Service{v}} })
	w := r.startReporting(sameAddress)
	release := make(chan struct{})
	r.serve("hello", 5, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if status, err := strconv.Atoi(q.URL.Path[1:]); err == nil {
			w.WriteHeader(status)
			return
		}
		select {
		case <-release:
		case <-q.Context().Done():
		}
	}))
	reported := func() (overdue uint32, latencies uint64) {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, entry := range w.sums["hello-a"].GetLatency() {
			latencies += entry / 32
		}
		return w.sums["hello-a"].GetOverdue(), latencies
	}
	var hanging sync.WaitGroup
	hanging.Go(func() { r.get("hello.localhost", "/hang") })
	until(t, "the report of an overdue request", func() bool { overdue, _ := reported(); return overdue == 1 })
	close(release)
	hanging.Wait()
	for _, path := range []string{"/404", "/404", "/404", "/500"} {
		r.get("hello.localhost", path)
	}
	until(t, "the report of 2 good and 3 failed", func() bool { return w.counts("hello-a") == [3]uint32{2, 3, 0} })
	if overdue, latencies := reported(); overdue == 1 && latencies > 2 {
		t.Errorf("%d latencies, of which %d overdue; want each request once", latencies, overdue)
	}
}

func TestRouteHealth_IsReportedAndFollowed(t *testing.T) {
	t.Parallel()
	views := &fakeViews{}
	r := newFixture(t, func(c *gateway.Config) { c.Views = views })
	w, h := r.startReporting(sameAddress), r.host("h1")
	for _, id := range []string{"a", "b"} {
		h.offer(instance{ID: id, Service: "hello", Revision: "hello-00001", Address: r.backend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if id == "a" && q.URL.Path == "/checkout" {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			fmt.Fprint(w, id)
		}))}, 4)
	}
	set := &rules.Set{Name: "httproute.a"}
	for _, name := range []string{"checkout", "search"} {
		rule := prefixRule("/"+name, "hello")
		rule.Name = name
		set.Rules = append(set.Rules, rule)
	}
	r.tables.publish(1, route("hello", 1), ruleEntry(set))
	h.synced()
	onA := func(path string) (n int) {
		for range 60 {
			if _, body := r.get("a.test", path); body == "a" {
				n++
			}
		}
		return n
	}
	failed := 0
	until(t, "the penalty", func() bool {
		failed += onA("/checkout")
		return r.metric("fairlead_gateway_penalized_instances", "reason", "failing") == 1
	})
	served := onA("/search")
	if served < 10 {
		t.Errorf("the instance got %d of 60 requests of another route", served)
	}
	until(t, "the report", func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		got := map[string][2]int{}
		for _, x := range w.sums["a"].GetRoutes() {
			got[x.GetRoute()] = [2]int{got[x.GetRoute()][0] + int(x.GetOk()), got[x.GetRoute()][1] + int(x.GetFailed())}
		}
		return got["checkout"] == [2]int{0, failed} && got["search"] == [2]int{served, 0}
	})
	v := weightedView(1, map[string]int{"a": 1000, "b": 1000})
	v.Endpoints[0].FailingRoutes = "search"
	if views.publish(v); onA("/search") > 0 {
		t.Error("a route used an instance that the view says it fails on")
	}
}
