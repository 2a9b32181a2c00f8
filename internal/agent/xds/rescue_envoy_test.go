//go:build integration

package xds_test

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// side answers with its name, and with the status that the query gives under that name.
func side(name string, attempts *atomic.Int64) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		attempts.Add(1)
		query := r.URL.Query()
		if query.Get(name) == "drop" {
			panic(http.ErrAbortHandler)
		}
		if query.Has("maintenance") {
			w.Header().Set("Retry-After", "60")
		}
		if status, err := strconv.Atoi(query.Get(name)); err == nil {
			w.WriteHeader(status)
		}
		fmt.Fprint(w, strings.TrimSpace(name+" "+r.Header.Get("Fairlead-Attempt")+" "+r.Header.Get("Of-Rule")))
	}
}

// answer returns the status and body of a response, and any header that only Envoy should have seen.
func (e *realEnvoy) answer(request, body string) string {
	method, path, _ := strings.Cut(request, " ")
	req, _ := http.NewRequest(method, e.url+path, strings.NewReader(body))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return fmt.Sprint(resp.StatusCode, " ", string(text), resp.Header.Get("X-Fairlead-Result"))
}

func onTrial(a view.Attributes) view.Attributes {
	a.Shares = []view.Share{{Percent: 100, Revisions: []string{"new"}, Baseline: "old"}, {Revisions: []string{"old"}, SessionsOnly: true}}
	return a
}

func (e *realEnvoy) bothSides(attempts *atomic.Int64) (endpoints []view.Endpoint) {
	for i := range 4 {
		for _, name := range []string{"new", "old"} {
			endpoints = append(endpoints, e.httpInstance(fmt.Sprint(name, i), name, side(name, attempts)))
		}
	}
	return endpoints
}

func TestEnvoy_RescuesSafeRequests(t *testing.T) {
	e, attempts := newRealEnvoy(t), new(atomic.Int64)
	endpoints := e.bothSides(attempts)
	e.publish("a", onTrial(plain), endpoints...)
	e.start(bootstrap.Config{}, "a")
	for _, c := range []struct {
		request, body, want string
		attempts            int64
	}{
		{"GET /", "", "200 new", 1},
		{"GET /?new=500", "", "200 old rescue", 2},
		{"GET /?new=503", "", "200 old rescue", 2},
		{"GET /?new=drop", "", "200 old rescue", 2},
		{"GET /?new=500&old=404", "", "500 new", 3},
		{"GET /?new=500&old=502", "", "502 old rescue", 2},
		{"GET /?new=404", "", "404 new", 1},
		{"GET /?new=429", "", "429 new", 1},
		{"GET /?new=503&maintenance", "", "503 new", 1},
		{"GET /?new=500", "x", "500 new", 1},
		{"POST /?new=500", "", "500 new", 1},
		{"DELETE /?new=500", "", "500 new", 1},
	} {
		attempts.Store(0)
		if got := e.answer(c.request, c.body); got != c.want || attempts.Load() != c.attempts {
			t.Errorf("%s: got %q after %d attempts, want %q after %d", c.request, got, attempts.Load(), c.want, c.attempts)
		}
	}
	e.await("the rescued failures are reported too", func() bool {
		var errors uint32
		for i := range 4 {
			errors += e.stats(fmt.Sprint("new", i)).Errors
		}
		return errors == 11
	})
	rule := rules.Rule{Name: "all", Matches: prefix("/"), Backends: to("a")}
	rule.Request.Add = []rules.Header{{Name: "Of-Rule", Value: "once"}}
	var withoutBaseline []view.Endpoint
	for _, endpoint := range endpoints {
		if endpoint.Revision == "new" {
			withoutBaseline = append(withoutBaseline, endpoint)
		}
	}
	for _, step := range []struct {
		attributes view.Attributes
		endpoints  []view.Endpoint
		want       string
	}{
		{onTrial(withRules(rule)), endpoints, "200 old rescue once"},
		{onTrial(view.Attributes{NoRescue: true}), endpoints, "500 new"},
		{onTrial(plain), endpoints, "200 old rescue"},
		{onTrial(plain), withoutBaseline, "500 new"},
	} {
		e.publish("a", step.attributes, step.endpoints...)
		e.await("the answer is "+step.want, func() bool { return e.answer("GET /?new=500", "") == step.want })
	}
}

func TestEnvoy_FailsNoSafeRequestFromTheStartOfATrialToItsEnd(t *testing.T) {
	eachEnvoyVariant(t, func(t *testing.T, e *realEnvoy, c bootstrap.Config) {
		endpoints := e.bothSides(new(atomic.Int64))
		settled := view.Attributes{Shares: []view.Share{share("", 100, "old")}}
		e.publish("a", settled, endpoints...)
		e.start(c, "a")
		var clients sync.WaitGroup
		var stopped atomic.Bool
		defer clients.Wait()
		defer stopped.Store(true)
		for range 4 {
			clients.Go(func() {
				for !stopped.Load() {
					if got := e.answer("GET /?new=500", ""); !strings.HasPrefix(got, "200 old") {
						t.Errorf("a client got %q", got)
						return
					}
				}
			})
		}
		for range 5 {
			e.publish("a", onTrial(plain), endpoints...)
			e.await("the trial begins", func() bool { return e.answer("POST /", "") == "200 new" })
			e.publish("a", settled, endpoints...)
			e.await("it is rolled back", func() bool { return e.answer("POST /", "") == "200 old" })
		}
	})
}

func TestEnvoy_Mirrors(t *testing.T) {
	e := newRealEnvoy(t)
	copies := map[string]chan string{}
	rule := rules.Rule{Matches: prefix("/"), Backends: to("a"), Rewrite: &rules.Rewrite{Host: "inner.example", Prefix: "/v2"}}
	rule.Request.Set = []rules.Header{{Name: "Of-Rule", Value: "1"}}
	rule.Backends[0].Request.Set = []rules.Header{{Name: "Of-Backend", Value: "secret"}}
	for name, share := range map[string]float64{"all": 1, "some": 0.3, "none": 0, "denied": 1, "asleep": 1} {
		received := make(chan string, 1000)
		endpoint := e.httpInstance(name, "", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			received <- fmt.Sprint(r.Method, " ", r.Host, r.URL, " ", string(body), " ", r.Header["Fairlead-Attempt"], r.Header["Of-Rule"], r.Header["Of-Backend"])
		}))
		var a view.Attributes
		switch name {
		case "denied":
			a.Callers = []string{"caller/other"}
		case "asleep":
			a.ScaledToZero, endpoint.ID = true, view.ActivatorPrefix+"g1"
		}
		e.publish(name, a, endpoint)
		copies[name], rule.Mirrors = received, append(rule.Mirrors, rules.Mirror{Backend: rules.Backend{Service: name}, Share: share})
	}
	e.publish("a", withRules(rule), e.httpInstance("a", "", side("a", new(atomic.Int64))))
	e.start(bootstrap.Config{}, "a")
	const requests = 400
	for i := range requests {
		request, body := "POST /order", "plums"
		if i%2 == 0 { // it passes through the listener twice
			request, body = "GET /order", ""
		}
		if got := e.answer(request, body); got != "200 a  1" {
			t.Fatalf("the client got %q", got)
		}
		method, _, _ := strings.Cut(request, " ")
		if got, want := <-copies["all"], method+" inner.example/v2/order "+body+" [mirror] [1] []"; got != want {
			t.Fatalf("the mirror got %q, want %q", got, want)
		}
	}
	if n := len(copies["some"]); n < 65 || n > 175 { // six standard deviations
		t.Errorf("a mirror for 30%% got %d of %d requests", n, requests)
	}
	for _, name := range []string{"all", "none", "denied", "asleep"} {
		if n := len(copies[name]); n > 0 {
			t.Errorf("%s got %d unexpected copies", name, n)
		}
	}
}
