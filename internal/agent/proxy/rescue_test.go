package proxy

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// revisionServer answers with its name. It records the requests, and lets a test decide their status.
type revisionServer struct {
	name   string
	status func(*http.Request) int // nil for 200

	mu   sync.Mutex
	seen []string
}

func (s *revisionServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	s.seen = append(s.seen, strings.Join(strings.Fields(fmt.Sprintln(r.Method, r.URL, r.Header.Get("Fairlead-Attempt"), string(body))), " "))
	s.mu.Unlock()
	if s.status != nil {
		w.WriteHeader(s.status(r))
	}
	io.WriteString(w, s.name)
}

func (s *revisionServer) requests() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.seen)
}

// instances starts n of the revision.
func (s *revisionServer) instances(t *testing.T, n int) (all []view.Endpoint) {
	for i := range n {
		server := httptest.NewServer(s)
		t.Cleanup(server.Close)
		all = append(all, endpoint(fmt.Sprint(s.name, ".", i), server.Listener.Addr().String()))
	}
	return all
}

func always(status int) func(*http.Request) int { return func(*http.Request) int { return status } }

// release is a caller of the service api, whose revision v2 is about to replace v1.
type release struct {
	*testCaller
	client    *http.Transport
	v1, v2    *revisionServer
	endpoints []view.Endpoint
}

func newRelease(t *testing.T, status func(*http.Request) int) *release {
	r := &release{v1: &revisionServer{name: "v1"}, v2: &revisionServer{name: "v2", status: status}}
	r.endpoints = append(r.v1.instances(t, 1), r.v2.instances(t, 2)...)
	before := view.Attributes{Deployed: true, Shares: []view.Share{{Percent: 100, Revisions: []string{"v1"}}}}
	r.testCaller = newTestbed(t, service("api", before, r.endpoints[0])).caller("web")
	r.client = r.transport()
	r.call("POST", "/first")
	return r
}

// begin gives v2 the traffic. No further view arrives, as if the control plane were down.
func (r *release) begin() {
	r.b.publish(service("api", view.Attributes{Deployed: true, Shares: []view.Share{
		{Percent: 100, Revisions: []string{"v2"}, Baseline: "v1"}, {Revisions: []string{"v1"}, SessionsOnly: true},
	}}, r.endpoints...))
	r.awaitAck("api")
}

// beginServing is like begin, and waits for the end of the rehearsal.
func (r *release) beginServing() {
	r.begin()
	r.b.await("v2 has the traffic", func() bool { return strings.HasSuffix(r.call("POST", "/first"), "v2") })
}

func (r *release) call(method, path string) string {
	r.b.t.Helper()
	q, _ := http.NewRequest(method, "http://api"+path, nil)
	resp, err := r.client.RoundTrip(q)
	r.b.check(err)
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return fmt.Sprint(resp.StatusCode, " ", string(body))
}

// conviction returns the latest that the caller has reported, or nil.
func (c *testCaller) conviction() (found *pb.Conviction) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.reports {
		for _, found = range m.GetConvictions() {
		}
	}
	return found
}

func (c *testCaller) awaitConviction() *pb.Conviction {
	c.b.t.Helper()
	c.b.await("a conviction is reported", func() bool { return c.conviction() != nil })
	return c.conviction()
}

// awaitEndOfRehearsal returns the report which says that the rehearsal of v2 has finished.
func (c *testCaller) awaitEndOfRehearsal() (report *pb.ReportOutcomesRequest) {
	c.b.t.Helper()
	isEnd := func(r *pb.Rehearsal) bool {
		return r.GetService() == "api" && r.GetRevision() == "v2" && r.GetFinished()
	}
	c.b.await("the end of the rehearsal is reported", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, report = range c.reports {
			if slices.ContainsFunc(report.GetRehearsals(), isEnd) {
				return true
			}
		}
		return false
	})
	return report
}

func failsCart(r *http.Request) int {
	if strings.HasPrefix(r.URL.Path, "/cart") {
		return http.StatusInternalServerError
	}
	return http.StatusOK
}

func TestRescue_ConvictsARevisionAndOpensTheBreaker(t *testing.T) {
	for method, maxFailures := range map[string]int{"GET": 0, "POST": 12} {
		r := newRelease(t, failsCart)
		r.beginServing()
		const calls = 200
		failed := 0
		for range calls {
			if r.call(method, "/cart/17") != "200 v1" {
				failed++
			}
		}
		c := r.awaitConviction()
		if got := fmt.Sprint(c.GetService(), " ", c.GetRevision(), " ", c.GetRequest(), " ", c.GetStatus()); got != "api v2 "+method+" /cart/* 500" || c.GetId() == 0 {
			t.Errorf("convicted for %v", c)
		}
		if got := r.call("POST", "/other"); failed > maxFailures || got != "200 v1" {
			t.Errorf("%d %ss failed, and then another path got %q", failed, method, got)
		}
		attempts := slices.DeleteFunc(append(r.v1.requests(), r.v2.requests()...), func(s string) bool { return !strings.Contains(s, "/cart") })
		if method == "POST" && len(attempts) != calls {
			t.Errorf("%d POSTs were sent %d times", calls, len(attempts))
		}
	}
}

func TestRescue_RehearsesWhatTheCallerOftenAsksFor(t *testing.T) {
	for name, status := range map[string]func(*http.Request) int{"healthy": nil, "broken": failsCart} {
		r := newRelease(t, status)
		for range 12 {
			r.call("GET", "/cart")
			r.call("GET", "/search?q=plum")
			time.Sleep(50 * time.Millisecond) // the least time between samples
		}
		if status == nil {
			r.beginServing()
			if got := r.v2.requests(); !slices.Equal(got, []string{"GET /cart rehearsal", "POST /first"}) {
				t.Errorf("%s: v2 got %q", name, got)
			}
			if report := r.awaitEndOfRehearsal(); len(report.GetConvictions()) > 0 {
				t.Errorf("%s: the rehearsal ended with %v", name, report)
			}
			continue
		}
		r.begin()
		r.b.await("the rehearsal convicts v2", func() bool {
			if got := r.call("POST", "/cart"); got != "200 v1" {
				t.Fatalf("%s: a call got %q", name, got)
			}
			return r.conviction().GetRehearsed()
		})
		if report := r.awaitEndOfRehearsal(); len(report.GetConvictions()) == 0 {
			t.Errorf("%s: the rehearsal ended with %v", name, report)
		}
	}
}

func TestRescue_AnswersAStalledCall(t *testing.T) {
	released := make(chan struct{})
	r := newRelease(t, func(q *http.Request) int {
		if q.Method == http.MethodGet {
			<-released
		}
		return http.StatusOK
	})
	defer close(released)
	r.beginServing()
	if got := r.call("GET", "/cart"); got != "200 v1" {
		t.Errorf("got %q", got)
	}
}

func TestRescue_FindsAnOldAsset(t *testing.T) {
	r := newRelease(t, always(http.StatusNotFound))
	r.beginServing()
	for path, want := range map[string]string{"/app.3f2a1b4c.js": "200 v1", "/removed": "404 v2"} {
		if got := r.call("GET", path); got != want {
			t.Errorf("%s got %q, want %q", path, got, want)
		}
	}
}

func TestRescue_DoesNotConvictARevisionForOneMachine(t *testing.T) {
	r := newRelease(t, nil)
	bad := &revisionServer{name: "v2", status: failsCart}
	for i, e := range bad.instances(t, 8) {
		e.ID, e.Address = fmt.Sprint("v2.bad", i), strings.Replace(e.Address, "127.0.0.1", "[::ffff:127.0.0.1]", 1)
		r.endpoints = append(r.endpoints, e)
	}
	r.endpoints[1].Weight, r.endpoints[2].Weight = 1, 1 // so that the comparisons are one-sided
	r.beginServing()
	for range 200 {
		if got := r.call("GET", "/cart"); !strings.HasPrefix(got, "200") {
			t.Fatalf("got %q", got)
		}
	}
	if got := r.call("POST", "/other"); got != "200 v2" {
		t.Errorf("the breaker is open: got %q", got)
	}
}

func TestMirror_GetsCopiesOnlyIfTheCallerCouldCallItNow(t *testing.T) {
	rule := rules.Rule{Matches: []rules.Match{{}}, Backends: []rules.Backend{{Service: "api", Weight: 1}}}
	servers := map[string]*revisionServer{}
	var services []view.Service
	for _, name := range []string{"denied", "asleep", "open"} {
		servers[name] = &revisionServer{name: name, status: always(http.StatusInternalServerError)}
		services = append(services, service(name, view.Attributes{}, servers[name].instances(t, 1)...))
		rule.Mirrors = append(rule.Mirrors, rules.Mirror{Backend: rules.Backend{Service: name}, Share: 1})
	}
	services[0].Callers = []string{"service/other"}
	services[1].ScaledToZero, services[1].Endpoints[0].ID = true, view.ActivatorPrefix+"g1"
	attached := view.Attributes{Rules: rules.Encode(&rules.Set{Name: "httproute.api", Rules: []rules.Rule{rule}})}
	c := newTestbed(t, append(services, service("api", attached, httpInstance(t, "api.0")))...).caller("web")
	client := &http.Client{Transport: c.transport()}
	c.b.await("the mirror has had several copies", func() bool {
		resp, err := client.Post("http://api/order", "text/plain", strings.NewReader("plums"))
		c.b.check(err)
		defer resp.Body.Close()
		if body, _ := io.ReadAll(resp.Body); string(body) != "api.0" {
			t.Fatalf("the caller got %q", body)
		}
		return len(servers["open"].requests()) >= 10
	})
	if got := servers["open"].requests()[0]; got != "POST /order mirror plums" {
		t.Errorf("the mirror got %q", got)
	}
	if got := append(servers["denied"].requests(), servers["asleep"].requests()...); len(got) > 0 {
		t.Errorf("the others got %q", got)
	}
}
