//go:build slow

package xds_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestEnvoy_ReportsEachAttemptWithItsLatency(t *testing.T) {
	const delay, requests = 300 * time.Millisecond, 12
	var slow atomic.Uint32
	e := startRealEnvoy(t, plain, map[string]http.HandlerFunc{
		"slow": func(http.ResponseWriter, *http.Request) { slow.Add(1); time.Sleep(delay) },
		"streaming": func(w http.ResponseWriter, _ *http.Request) {
			http.NewResponseController(w).Flush()
			time.Sleep(2 * delay)
		},
		"down": nil,
	})
	for range requests {
		if status := e.send("/"); status != http.StatusOK {
			t.Fatalf("status %d", status)
		}
	}
	slowMedian := e.expect("slow", slow.Load(), 0).Latency.Quantile(0.5)
	streamingMedian := e.expect("streaming", requests-slow.Load(), 0).Latency.Quantile(0.5)
	if slowMedian < delay*2/3 || streamingMedian <= 0 || streamingMedian >= slowMedian {
		t.Errorf("median latencies are %v (slow) and %v (streaming)", slowMedian, streamingMedian)
	}
	if s := e.stats("down"); s.Errors == 0 || s.Errors != s.Requests || len(s.Latency) > 0 {
		t.Errorf("the retried attempts were reported as %+v", s)
	}
}

func TestEnvoy_ReportsOverdueRequestOnce(t *testing.T) {
	release := make(chan struct{})
	e := startRealEnvoy(t, plain, map[string]http.HandlerFunc{"i": func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-release:
		case <-r.Context().Done():
		}
	}})
	go e.send("/")
	e.await("the request is overdue", func() bool { return e.stats("i").Overdue > 0 })
	time.Sleep(11 * time.Second) // past Envoy's second periodic flush
	close(release)
	if s := e.expect("i", 1, 0); s.Overdue != 1 || fmt.Sprint(s.Latency) != fmt.Sprint(histogramOf(10*time.Second)) {
		t.Errorf("reported %+v, want one latency of 10s", s)
	}
}

func TestEnvoy_ReportsRequestThatBeganJustBeforeSleep(t *testing.T) {
	arrived := make(chan struct{})
	e := startRealEnvoy(t, plain, map[string]http.HandlerFunc{"i": func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/long" {
			close(arrived)
			<-t.Context().Done()
		}
	}})
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) }))
	t.Cleanup(gateway.Close)
	e.send("/")
	e.expect("i", 1, 0)
	asleep := plain
	asleep.ScaledToZero, e.counter = true, 1
	go e.send("/long")
	<-arrived
	e.publish("a", asleep, view.Activator(gateway.Listener.Addr().String(), "r1", ""))
	e.await("requests go to the gateway", func() bool { return e.send("/") == http.StatusAccepted })
	for range 20 {
		if status := e.send("/"); status != http.StatusAccepted {
			t.Fatalf("a request did not go to the gateway: status %d", status)
		}
	}
	e.await("the request is reported", func() bool { return e.inFlight.Load() > 0 })
}

func TestEnvoy_CountsTheContractsFailureCodes(t *testing.T) {
	codes := view.FailureCodes{HTTP: []uint32{404}, GRPC: []uint32{5}}
	e := startRealEnvoy(t, view.Attributes{Protocol: view.GRPC, FailureCodes: codes}, map[string]http.HandlerFunc{
		"i": func(w http.ResponseWriter, r *http.Request) {
			var code int
			fmt.Sscan(r.FormValue("code"), &code)
			switch r.URL.Path {
			case "/http":
				w.WriteHeader(code)
			case "/header":
				w.Header().Set("Grpc-Status", fmt.Sprint(code))
			case "/trailer":
				http.NewResponseController(w).Flush()
				w.Header().Set(http.TrailerPrefix+"Grpc-Status", fmt.Sprint(code))
			}
		},
	})
	for _, path := range strings.Fields("/http?code=404 /header?code=5 /trailer?code=5") {
		e.send(path)
	}
	e.expect("i", 3, 3)
	for _, path := range strings.Fields("/http?code=500 /header?code=14 /trailer?code=14 /trailer?code=0") {
		e.send(path)
	}
	e.expect("i", 7, 3)
}

func TestEnvoy_EjectsFastFailingInstanceWithoutServer(t *testing.T) {
	for name, tt := range map[string]struct {
		attributes view.Attributes
		fail       func(http.ResponseWriter)
	}{
		"500":        {plain, func(w http.ResponseWriter) { w.WriteHeader(http.StatusInternalServerError) }},
		"listed 404": {view.Attributes{FailureCodes: view.FailureCodes{HTTP: []uint32{404}}}, func(w http.ResponseWriter) { w.WriteHeader(http.StatusNotFound) }},
		"gRPC":       {view.Attributes{Protocol: view.GRPC}, func(w http.ResponseWriter) { w.Header().Set("Grpc-Status", "14") }},
	} {
		t.Run(name, func(t *testing.T) {
			var failed atomic.Int32
			healthy := func(http.ResponseWriter, *http.Request) {}
			e := startRealEnvoy(t, tt.attributes, map[string]http.HandlerFunc{
				"i1": healthy, "i2": healthy, "i3": healthy,
				"failing": func(w http.ResponseWriter, _ *http.Request) { failed.Add(1); tt.fail(w) },
			})
			e.send("/")
			e.server.Stop()
			const requests = 400
			for range requests {
				if status := e.send("/"); status == 0 || status > 500 {
					t.Fatalf("status %d without the xDS server", status)
				}
			}
			if t.Logf("%d of %d requests failed", failed.Load(), requests); failed.Load() > requests/8 {
				t.Error("the failing instance received over half of its even share")
			}
		})
	}
}

// Envoy's cap on ejections applies only when it ejects, and the view may then remove the other instances.
func TestEnvoy_UsesLastInstanceDespiteItsOwnEjection(t *testing.T) {
	var failed atomic.Int32
	e := startRealEnvoy(t, plain, map[string]http.HandlerFunc{
		"withdrawn": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) },
		"last": func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/fail" {
				failed.Add(1)
				w.WriteHeader(http.StatusInternalServerError)
			}
		},
	})
	e.await("an instance has failed five times", func() bool { e.send("/fail"); return failed.Load() >= 5 })
	v := *e.view
	v.Version.Counter++
	v.Endpoints = slices.Clone(v.Endpoints)
	withdrawn := &v.Endpoints[slices.IndexFunc(v.Endpoints, func(x view.Endpoint) bool { return x.ID == "withdrawn" })]
	withdrawn.Weight, withdrawn.Verdict = 0, view.Ineligible
	e.views.Deliver(&v, viewdiff.Removes, nil)

	successes := 0
	e.await("the last instance gets all requests", func() bool {
		switch status := e.send("/"); status {
		case http.StatusOK:
			successes++
		case http.StatusAccepted:
			successes = 0
		default:
			t.Fatalf("status %d while an instance is in rotation", status)
		}
		return successes == 20
	})
	for range 20 {
		if status := e.send("/fail"); status != http.StatusInternalServerError {
			t.Fatalf("status %d, want the 500 of the only instance in rotation", status)
		}
	}
}

func TestEnvoy_RateLimitedClientEjectsNoInstance(t *testing.T) {
	for name, tt := range map[string]struct {
		codes  []uint32
		status int
	}{
		"default codes": {nil, http.StatusTooManyRequests},
		"listed 429":    {[]uint32{429}, http.StatusTooManyRequests},
		"unlisted 500":  {[]uint32{429}, http.StatusInternalServerError},
	} {
		t.Run(name, func(t *testing.T) {
			var received [4]atomic.Int32
			instances := map[string]http.HandlerFunc{}
			for i := range received {
				instances[fmt.Sprint("i", i)] = func(w http.ResponseWriter, r *http.Request) {
					if received[i].Add(1); r.URL.Path == "/noisy" {
						w.WriteHeader(tt.status)
					}
				}
			}
			e := startRealEnvoy(t, view.Attributes{FailureCodes: view.FailureCodes{HTTP: tt.codes}}, instances)
			const requests = 400
			for range requests {
				e.send("/noisy")
			}
			for i := range received {
				if n := received[i].Load(); n < requests/5 {
					t.Errorf("instance %d received %d of %d requests", i, n, requests)
				}
			}
		})
	}
}

// Revisions can be compared only if each gets the same kinds of request.
func TestEnvoy_SpreadsRepeatingRequestsOverInstances(t *testing.T) {
	var mu sync.Mutex
	served := map[string]int{}
	record := func(instance string) http.HandlerFunc {
		return func(_ http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			served[instance+r.URL.Path]++
		}
	}
	e := startRealEnvoy(t, plain, map[string]http.HandlerFunc{"x": record("x"), "y": record("y")})
	e.await("Envoy has a route", func() bool { return e.send("/") == http.StatusOK })
	const rounds = 500
	for range rounds {
		e.send("/read")
		e.send("/write")
	}
	mu.Lock()
	defer mu.Unlock()
	for _, key := range []string{"x/read", "x/write", "y/read", "y/write"} {
		if served[key] < rounds/3 {
			t.Fatalf("requests by instance and path: %v; want about %d of each", served, rounds/2)
		}
	}
}
