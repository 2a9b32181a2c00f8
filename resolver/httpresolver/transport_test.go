package httpresolver_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const waitTimeout = 20 * time.Second

// fixture is a control plane, an HTTP client for "payments" and that service's instances.
type fixture struct {
	t         *testing.T
	server    *resolvertest.Server
	r         *resolver.Resolver
	client    *http.Client
	endpoints []view.Endpoint
}

func newFixture(t *testing.T, options ...httpresolver.Option) *fixture {
	w := &fixture{t: t, server: resolvertest.New(t)}
	cfg := w.server.Config(t.TempDir(), "payments")
	cfg.InitialFetchTimeout = -1
	cfg.Ejection.Disabled = true
	var err error
	if w.r, err = resolver.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	transport := httpresolver.New(w.r, options...)
	w.client = &http.Client{Transport: transport}
	t.Cleanup(func() {
		transport.CloseIdleConnections()
		if err := w.r.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

func (w *fixture) addInstance(id string, h http.HandlerFunc) {
	w.t.Helper()
	s := httptest.NewServer(h)
	w.t.Cleanup(s.Close)
	w.endpoints = append(w.endpoints, resolvertest.Endpoint(id, s.Listener.Addr().String()))
}

// addDeadInstance adds an instance that refuses connections.
func (w *fixture) addDeadInstance(id string) {
	w.t.Helper()
	w.endpoints = append(w.endpoints, resolvertest.Endpoint(id, porttest.Refusing(w.t).Address()))
}

func (w *fixture) publish() {
	w.t.Helper()
	w.server.Set("payments", w.endpoints...)
	ctx, cancel := context.WithTimeout(w.t.Context(), waitTimeout)
	defer cancel()
	if err := w.r.Await(ctx, "payments"); err != nil {
		w.t.Fatal(err)
	}
}

// do sends a request and returns status and body.
func (w *fixture) do(method, body string) (int, string, error) {
	var b io.Reader
	if body != "" {
		b = strings.NewReader(body)
	}
	req, err := http.NewRequestWithContext(w.t.Context(), method, "http://payments/pay?x=1", b)
	if err != nil {
		w.t.Fatal(err)
	}
	return w.send(req)
}

func (w *fixture) send(req *http.Request) (int, string, error) {
	resp, err := w.client.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	got, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(got), err
}

// wantOutcomes waits until the reported outcomes match want, which maps instance IDs to
// "OK/failed/refused".
func (w *fixture) wantOutcomes(want map[string]string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), waitTimeout)
	defer cancel()
	err := w.server.AwaitOutcomes(ctx, func(got map[string]resolvertest.Outcomes) bool {
		for id, text := range want {
			o := got[id]
			if text != fmt.Sprintf("%d/%d/%d", o.OK, o.Failed, o.Refused) {
				return false
			}
		}
		return len(got) == len(want)
	})
	if err != nil {
		w.t.Error(err)
	}
}

func echo(w http.ResponseWriter, r *http.Request) {
	b, _ := io.ReadAll(r.Body)
	fmt.Fprintf(w, "%s %s %s %s", r.Method, r.Host, r.URL.RequestURI(), b)
}

func status(code int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
}

// broken closes the connection without responding.
func broken(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func TestTransport_RoutesByHostAndReportsOutcome(t *testing.T) {
	w := newFixture(t)
	w.addInstance("i1", echo)
	w.publish()
	code, body, err := w.do("POST", "money")
	if err != nil || code != 200 || body != "POST payments /pay?x=1 money" {
		t.Fatalf("got %d %q: %v", code, body, err)
	}
	w.wantOutcomes(map[string]string{"i1": "1/0/0"})
}

func TestTransport_ReturnsPickErrorWithoutView(t *testing.T) {
	w := newFixture(t)
	_, _, err := w.do("GET", "")
	var typed *resolver.PickError
	if !errors.Is(err, resolver.ErrNoView) || !errors.As(err, &typed) {
		t.Errorf("got %v", err)
	}
}

func TestRetry_RefusedConnectionWithAnyMethod(t *testing.T) {
	w := newFixture(t)
	for i := range 5 {
		w.addDeadInstance(fmt.Sprintf("dead%d", i))
	}
	w.addInstance("i1", echo)
	w.publish()
	const n = 30 // needs more retries than the budget allows
	for range n {
		if code, body, err := w.do("POST", "money"); err != nil || code != 200 || !strings.HasSuffix(body, "money") {
			t.Fatalf("got %d %q: %v", code, body, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := w.server.AwaitOutcomes(ctx, func(got map[string]resolvertest.Outcomes) bool {
		return got["i1"].OK == n && got["dead0"].Refused > 0 && got["dead0"].Failed == got["dead0"].Refused
	}); err != nil {
		t.Error(err)
	}
}

func TestRetry_IdempotentRequestUsesAnotherInstance(t *testing.T) {
	for name, h := range map[string]http.HandlerFunc{"no response": broken, "503": status(503), "502": status(502)} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			var bad atomic.Int32
			w.addInstance("bad", func(rw http.ResponseWriter, r *http.Request) { bad.Add(1); h(rw, r) })
			w.addInstance("good", echo)
			w.publish()
			requests := 0
			for ; bad.Load() == 0; requests++ {
				if code, body, err := w.do("PUT", "money"); err != nil || code != 200 || !strings.HasSuffix(body, "money") {
					t.Fatalf("got %d %q: %v", code, body, err)
				}
			}
			w.wantOutcomes(map[string]string{"good": fmt.Sprintf("%d/0/0", requests), "bad": "0/1/0"})
		})
	}
}

func TestRetry_SkipsNonIdempotentRequest(t *testing.T) {
	w := newFixture(t)
	var reached atomic.Int32
	for i := range 3 {
		w.addInstance(fmt.Sprintf("i%d", i), func(rw http.ResponseWriter, r *http.Request) { reached.Add(1); broken(rw, r) })
	}
	w.publish()
	if _, _, err := w.do("POST", "money"); err == nil || reached.Load() != 1 {
		t.Errorf("%d attempts with error %v, want 1 failed attempt", reached.Load(), err)
	}
	if code, _, err := w.do("PATCH", ""); err == nil || reached.Load() != 2 {
		t.Errorf("%d attempts in total, want 2 (status %d, error %v)", reached.Load(), code, err)
	}
}

func TestRetry_SkipsNonReplayableBody(t *testing.T) {
	w := newFixture(t)
	var reached atomic.Int32
	for i := range 3 {
		w.addInstance(fmt.Sprintf("i%d", i), func(rw http.ResponseWriter, r *http.Request) {
			_, _ = io.ReadAll(r.Body)
			reached.Add(1)
			broken(rw, r)
		})
	}
	w.publish()
	req, err := http.NewRequestWithContext(t.Context(), "PUT", "http://payments/", io.NopCloser(strings.NewReader("once")))
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := w.send(req); err == nil || reached.Load() != 1 {
		t.Errorf("%d attempts with error %v, want 1 failed attempt", reached.Load(), err)
	}
}

func TestRetry_LimitedByAttempts(t *testing.T) {
	w := newFixture(t)
	var reached atomic.Int32
	for i := range 6 {
		w.addInstance(fmt.Sprintf("i%d", i), func(rw http.ResponseWriter, _ *http.Request) { reached.Add(1); rw.WriteHeader(503) })
	}
	w.publish()
	if code, _, err := w.do("GET", ""); err != nil || code != 503 || reached.Load() != httpresolver.DefaultAttempts {
		t.Errorf("%d attempts, status %d, error %v; want DefaultAttempts and 503", reached.Load(), code, err)
	}
}

func TestRetry_SparesTheLastInstance(t *testing.T) {
	for instances, want := range map[int]int32{3: 2, 4: 3} {
		w := newFixture(t)
		var dropped atomic.Int32
		for i := range instances {
			w.addInstance(fmt.Sprint("i", i), func(rw http.ResponseWriter, r *http.Request) {
				dropped.Add(1)
				broken(rw, r)
			})
		}
		w.publish()
		if _, _, err := w.do("GET", ""); err == nil || dropped.Load() != want {
			t.Errorf("%d of %d instances received the request, want %d; error: %v", dropped.Load(), instances, want, err)
		}
	}
}

func TestRetry_WaitsBeforeItReachesTheLastInstance(t *testing.T) {
	w := newFixture(t)
	var firstDrop atomic.Pointer[time.Time]
	for _, id := range []string{"i1", "i2"} {
		w.addInstance(id, func(rw http.ResponseWriter, r *http.Request) {
			if firstDrop.CompareAndSwap(nil, new(time.Now())) {
				broken(rw, r)
			} else if waited := time.Since(*firstDrop.Load()); waited < time.Second {
				t.Errorf("the retry came after %v, without a replacement", waited)
			}
		})
	}
	w.publish()
	if code, _, err := w.do("GET", ""); err != nil || code != 200 {
		t.Errorf("got %d: %v", code, err)
	}
}

func TestRetry_LimitedByBudget(t *testing.T) {
	w := newFixture(t)
	var reached atomic.Int32
	for i := range 3 {
		w.addInstance(fmt.Sprintf("i%d", i), func(rw http.ResponseWriter, _ *http.Request) { reached.Add(1); rw.WriteHeader(503) })
	}
	w.publish()
	const n = 400
	for range n {
		if code, _, err := w.do("GET", ""); err != nil || code != 503 {
			t.Fatalf("got %d: %v", code, err)
		}
	}
	// Without a budget there would be 3n attempts. The budget starts at 100 and grows each second by 10
	// plus 20% of the requests.
	if got := int(reached.Load()); got > 2*n || got < n+50 {
		t.Errorf("%d requests caused %d attempts", n, got)
	}
}

func TestOutcome_ServerErrorIsFailure(t *testing.T) {
	w := newFixture(t)
	w.addInstance("i1", status(500))
	w.publish()
	if code, _, err := w.do("GET", ""); err != nil || code != 500 {
		t.Errorf("got %d: %v", code, err)
	}
	w.wantOutcomes(map[string]string{"i1": "0/1/0"})
}

func TestOutcome_ClientErrorIsSuccess(t *testing.T) {
	w := newFixture(t)
	w.addInstance("i1", status(404))
	w.publish()
	if code, _, err := w.do("GET", ""); err != nil || code != 404 {
		t.Errorf("got %d: %v", code, err)
	}
	w.wantOutcomes(map[string]string{"i1": "1/0/0"})
}

func TestOutcome_TruncatedResponseIsFailure(t *testing.T) {
	w := newFixture(t)
	w.addInstance("i1", func(rw http.ResponseWriter, r *http.Request) {
		rw.Header().Set("Content-Length", "100")
		fmt.Fprint(rw, "half of it")
		_ = http.NewResponseController(rw).Flush()
		broken(rw, r)
	})
	w.publish()
	if _, body, err := w.do("GET", ""); err == nil || body != "half of it" {
		t.Errorf("got %q: %v", body, err)
	}
	w.wantOutcomes(map[string]string{"i1": "0/1/0"})
}

func TestOutcome_CancellationIsNotReported(t *testing.T) {
	w := newFixture(t)
	entered := make(chan struct{})
	w.addInstance("i1", func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/wait" {
			close(entered)
			<-r.Context().Done()
		}
	})
	w.publish()
	ctx, cancel := context.WithCancel(t.Context())
	req, err := http.NewRequestWithContext(ctx, "GET", "http://payments/wait", nil)
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		<-entered
		cancel()
	}()
	if _, _, err := w.send(req); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if _, _, err := w.do("GET", ""); err != nil {
		t.Error(err)
	}
	w.wantOutcomes(map[string]string{"i1": "1/0/0"})
}

func TestOutcome_ExceededDeadlineIsFailure(t *testing.T) {
	w := newFixture(t)
	release := make(chan struct{})
	w.addInstance("i1", func(http.ResponseWriter, *http.Request) { <-release })
	defer close(release)
	w.publish()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, "GET", "http://payments/", nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := w.send(req); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	w.wantOutcomes(map[string]string{"i1": "0/1/0"})
}

func TestRetry_AfterAttemptTimeout(t *testing.T) {
	w := newFixture(t, httpresolver.AttemptTimeout(100*time.Millisecond))
	release := make(chan struct{})
	var hanging atomic.Int32
	w.addInstance("hangs", func(http.ResponseWriter, *http.Request) { hanging.Add(1); <-release })
	defer close(release)
	w.addInstance("i1", func(rw http.ResponseWriter, r *http.Request) {
		rw.WriteHeader(http.StatusOK)
		_ = http.NewResponseController(rw).Flush()
		time.Sleep(200 * time.Millisecond) // the timeout does not apply to the body
		echo(rw, r)
	})
	w.publish()
	// On a slow machine the healthy instance can time out too, so look for one successful retry.
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); {
		before := hanging.Load()
		code, body, err := w.do("GET", "")
		if hanging.Load() > before && err == nil && code == 200 && strings.HasPrefix(body, "GET payments") {
			return
		}
	}
	t.Fatal("no request was retried successfully after a hung attempt")
}

func TestStaleAddress_IsRetriedAndNotReported(t *testing.T) {
	w := newFixture(t)
	w.addInstance("old", func(rw http.ResponseWriter, _ *http.Request) {
		rw.Header().Set(httpresolver.InstanceHeader, "somebody-else")
		fmt.Fprint(rw, "not yours")
	})
	w.addInstance("i1", func(rw http.ResponseWriter, r *http.Request) {
		rw.Header().Set(httpresolver.InstanceHeader, "i1")
		echo(rw, r)
	})
	w.publish()
	for range 20 {
		if code, body, err := w.do("GET", ""); err != nil || code != 200 || !strings.HasPrefix(body, "GET payments") {
			t.Fatalf("got %d %q: %v", code, body, err)
		}
	}
	w.wantOutcomes(map[string]string{"i1": "20/0/0"})
}

func TestStaleAddress_FailsNonIdempotentRequest(t *testing.T) {
	w := newFixture(t)
	w.addInstance("old", func(rw http.ResponseWriter, _ *http.Request) {
		rw.Header().Set(httpresolver.InstanceHeader, "somebody-else")
	})
	w.publish()
	if _, _, err := w.do("POST", "money"); !errors.Is(err, httpresolver.ErrStale) {
		t.Errorf("got %v", err)
	}
}

func TestTransport_AcceptsSuccessorInSameSlot(t *testing.T) {
	for responder, want := range map[string]error{
		"01JBBBBBBBBBBBBB0123456789": nil,
		"01JBBBBBBBBBBBBB9876543210": httpresolver.ErrStale,
	} {
		w := newFixture(t)
		w.addInstance("01JAAAAAAAAAAAAA0123456789", func(rw http.ResponseWriter, _ *http.Request) {
			rw.Header().Set(httpresolver.InstanceHeader, responder)
		})
		w.publish()
		if _, _, err := w.do("POST", "money"); !errors.Is(err, want) {
			t.Errorf("response from %s: error = %v, want %v", responder, err, want)
		}
	}
}

func TestLatency_ExcludesResponseBody(t *testing.T) {
	w := newFixture(t)
	w.addInstance("i1", func(rw http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(rw, "x") })
	w.publish()
	start := time.Now()
	resp, err := w.client.Get("http://payments/") // with a body, a response that overtakes it would have no latency
	if err != nil {
		t.Fatal(err)
	}
	limit := 2*time.Since(start) + time.Millisecond // allows for the bucket width
	time.Sleep(2 * limit)
	resp.Body.Close()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := w.server.AwaitOutcomes(ctx, func(got map[string]resolvertest.Outcomes) bool {
		o := got["i1"]
		return o.MaxLatency > 0 && o.MaxLatency < limit && o.Busy > limit
	}); err != nil {
		t.Error(err)
	}
}

// A host waits for an instance's connections before it stops it. net/http would keep this one for 90 s.
func TestTransport_ClosesIdleConnections(t *testing.T) {
	t.Parallel()
	w, closed := newFixture(t), make(chan struct{})
	s := httptest.NewUnstartedServer(http.NotFoundHandler())
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			close(closed)
		}
	}
	s.Start()
	defer s.Close()
	w.endpoints = append(w.endpoints, resolvertest.Endpoint("a", s.Listener.Addr().String()))
	w.publish()
	resp, err := w.client.Head("http://payments/")
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	select {
	case <-closed:
	case <-time.After(time.Minute):
		t.Error("the connection is still open")
	}
}
