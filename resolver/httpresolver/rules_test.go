package httpresolver_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/testutil/rulestest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

// startEcho starts a rulestest.Handler, in a revision of the same name.
func startEcho(t *testing.T, name string) view.Endpoint {
	s := httptest.NewServer(rulestest.Handler(name))
	t.Cleanup(s.Close)
	e := resolvertest.Endpoint(name, s.Listener.Addr().String())
	e.Revision = name
	return e
}

// publishRules publishes the fixture's instances with one rule, whose default back end they are.
func (w *fixture) publishRules(rule rules.Rule) {
	w.t.Helper()
	if rule.Matches = []rules.Match{{}}; rule.Backends == nil {
		rule.Backends = []rules.Backend{{Service: "payments", Weight: 1}}
	}
	w.publishView(view.Attributes{Rules: rules.Encode(&rules.Set{Name: "httproute.payments", Rules: []rules.Rule{rule}})})
}

// publishView publishes the fixture's instances, and waits until the client has them.
func (w *fixture) publishView(a view.Attributes) {
	w.t.Helper()
	before, _ := w.r.Resolve("payments")
	w.server.Publish(view.Service{Name: "payments", Endpoints: w.endpoints, Attributes: a})
	for timeout := time.After(waitTimeout); ; {
		changed := w.r.Changed()
		if got, _ := w.r.Resolve("payments"); got.View != before.View {
			return
		}
		select {
		case <-changed:
		case <-timeout:
			w.t.Fatal("the view did not arrive")
		}
	}
}

// checkedTransport verifies the parts of RoundTrip's contract that rules could break.
type checkedTransport struct {
	http.RoundTripper
	t *testing.T
}

func (c checkedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	before := req.Clone(req.Context())
	resp, err := c.RoundTripper.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	if *req.URL != *before.URL || req.Host != before.Host || !reflect.DeepEqual(req.Header, before.Header) || resp.Request != req {
		c.t.Errorf("the request for %s was changed or replaced", before.URL)
	}
	for name, values := range resp.Header {
		if len(values) == 0 {
			c.t.Errorf("the response for %s has no value for %s", before.URL, name)
		}
	}
	want := map[int]string{400: rules.ReasonAmbiguous, 404: rules.ReasonNoRule, 500: rules.ReasonNoBackend, 504: "deadline"}[resp.StatusCode]
	if got := resp.Header.Get(httpresolver.ErrorHeader); got != want {
		c.t.Errorf("the response for %s has the reason %q, want %q", before.URL, got, want)
	}
	return resp, nil
}

func TestRules(t *testing.T) {
	server, set := resolvertest.New(t), rulestest.Set()
	server.Publish(view.Service{Name: "shop", Endpoints: []view.Endpoint{startEcho(t, "shop")}, Attributes: view.Attributes{
		Rules: rules.Encode(set), Tags: []view.Tag{{Name: "own", Revisions: []string{"shop"}}},
	}})
	server.Publish(view.Service{Name: "api", Endpoints: []view.Endpoint{startEcho(t, "api"), startEcho(t, "next")}, Attributes: view.Attributes{
		Shares: []view.Share{{Percent: 100, Revisions: []string{"api"}}, {Revisions: []string{"next"}}},
		Tags:   []view.Tag{{Name: "next", Revisions: []string{"next"}}},
		Rules:  rules.Encode(&rules.Set{Name: "httproute.not-applied-again"}),
	}})
	r := server.Open(t, "shop")
	if err := r.Await(t.Context(), "shop"); err != nil {
		t.Fatal(err)
	}
	transport, tagged := httpresolver.New(r), httpresolver.New(r, httpresolver.PickOptions(resolver.Tag("own")))
	defer transport.CloseIdleConnections()
	defer tagged.CloseIdleConnections()
	rulestest.Run(t, checkedTransport{transport, t}, "http://shop")

	resp, err := (&http.Client{Transport: tagged}).Get("http://shop/api")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got := resp.Header.Get("Echo-Name"); got != "shop" {
		t.Errorf("a request for a tag reached %q", got)
	}
}

func TestRules_ChangesFailNoRequest(t *testing.T) {
	w := newFixture(t)
	w.addInstance("own", func(http.ResponseWriter, *http.Request) {})
	w.publish()
	var done atomic.Bool
	var load sync.WaitGroup
	defer load.Wait()
	defer done.Store(true)
	load.Go(func() {
		for !done.Load() {
			if status, _, err := w.do(http.MethodPost, "body"); status != http.StatusOK {
				t.Errorf("got %d: %v", status, err)
				return
			}
		}
	})
	for i := range 10 {
		name := fmt.Sprint("backend-", i)
		w.publishRules(rules.Rule{Backends: []rules.Backend{{Service: name, Weight: 1}}})
		w.server.Set(name, startEcho(t, name))
		if status, _, err := w.do(http.MethodGet, ""); status != http.StatusOK {
			t.Errorf("got %d: %v", status, err)
		}
	}
	done.Store(true)
	load.Wait()
}

func TestRules_Retries(t *testing.T) {
	hang := func(_ http.ResponseWriter, r *http.Request) { _, _ = io.ReadAll(r.Body); <-r.Context().Done() }
	unavailable := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }
	drop := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	for name, c := range map[string]struct {
		first http.HandlerFunc
		rule  rules.Rule
		want  int
	}{
		"attempt timeout":      {hang, rules.Rule{AttemptTimeout: 200 * time.Millisecond, Retry: &rules.Retry{Attempts: 20}}, 200},
		"reset":                {drop, rules.Rule{Retry: &rules.Retry{Attempts: 1}}, 200},
		"listed status":        {unavailable, rules.Rule{Retry: &rules.Retry{Attempts: 1, Codes: []int{503}}}, 200},
		"other status":         {unavailable, rules.Rule{Retry: &rules.Retry{Attempts: 1, Codes: []int{500}}}, 503},
		"backoff over timeout": {unavailable, rules.Rule{Timeout: time.Minute, Retry: &rules.Retry{Attempts: 1, Codes: []int{503}, Backoff: time.Hour}}, 503},
	} {
		t.Run(name, func(t *testing.T) {
			w, calls := newFixture(t), new(atomic.Int32)
			w.addInstance("only", func(rw http.ResponseWriter, r *http.Request) {
				if calls.Add(1) == 1 {
					c.first(rw, r)
				}
			})
			w.publishRules(c.rule)
			if status, _, err := w.do(http.MethodPost, "body"); status != c.want {
				t.Errorf("got %d (%v), want %d", status, err, c.want)
			}
		})
	}
}

func TestRules_TimeoutIncludesTheBody(t *testing.T) {
	w := newFixture(t)
	w.addInstance("only", func(rw http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(rw).Flush()
		<-r.Context().Done()
	})
	w.publishRules(rules.Rule{Timeout: 100 * time.Millisecond})
	if status, _, err := w.do(http.MethodGet, ""); status != http.StatusGatewayTimeout && !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %d: %v", status, err)
	}
}

func TestRules_NamedRuleIsAUnitOfHealth(t *testing.T) {
	w := newFixture(t)
	statuses, next := []int{200, 200, 404, 500}, new(atomic.Int32)
	w.addInstance("used", func(rw http.ResponseWriter, _ *http.Request) { rw.WriteHeader(statuses[next.Add(1)-1]) })
	w.addInstance("failing", func(http.ResponseWriter, *http.Request) { t.Error("the failing instance received a request") })
	w.endpoints[1].FailingRoutes = "checkout"
	w.publishRules(rules.Rule{Name: "checkout"})
	for _, want := range statuses {
		if status, _, err := w.do(http.MethodGet, ""); status != want {
			t.Errorf("got %d (%v), want %d", status, err, want)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := w.server.AwaitOutcomes(ctx, func(map[string]resolvertest.Outcomes) bool {
		o := w.server.RouteOutcomes("used", "checkout")
		return o.OK == 3 && o.ClientErrors == 1 && o.Failed == 1 && o.MaxLatency > 0
	}); err != nil {
		t.Error(err)
	}
}
