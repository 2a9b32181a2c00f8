package gateway_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeTables is an in-memory source of route tables.
type fakeTables struct {
	mu      sync.Mutex
	current *routing.Table
	fs      map[int]func(*routing.Table)
	n       int
	lost    atomic.Bool // there is no leader
}

func (h *fakeTables) Connected() bool { return !h.lost.Load() }

func (*fakeTables) ConfirmDeleted(string, string) {}

func (h *fakeTables) Table() *routing.Table {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.current
}

func (h *fakeTables) OnChange(f func(*routing.Table)) func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.fs == nil {
		h.fs = map[int]func(*routing.Table){}
	}
	h.n++
	id := h.n
	h.fs[id] = f
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.fs, id)
	}
}

// publish returns after the gateway has applied the table.
func (h *fakeTables) publish(counter uint64, routes ...routing.Route) *routing.Table {
	t := routing.NewTable(view.Version{Incarnation: "7f", Epoch: 1, Counter: counter}, view.Epoch{}, routes)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.current = t
	for _, f := range h.fs {
		f(t)
	}
	return t
}

// route returns a route that sends all traffic to revision n.
func route(service string, n int) routing.Route {
	rev := revision(service, n)
	return routing.Route{Service: service, Splits: []routing.Split{{Revision: rev, Percent: 100, Group: rev, Allowed: []string{rev}}}}
}

func revision(service string, n int) string { return fmt.Sprintf("%s-%05d", service, n) }

// fixture is a running gateway.
type fixture struct {
	t       testing.TB
	g       *gateway.Gateway
	tables  *fakeTables
	dir     string
	reg     *prometheus.Registry
	url     string
	stop    func()
	client  *http.Client
	logs    *logBuffer
	hostTLS bool
}

type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newFixture(t testing.TB, change ...func(*gateway.Config)) *fixture {
	t.Helper()
	return startPreparedFixture(t, func(*gateway.Gateway) {}, change...)
}

// startPreparedFixture is like newFixture, but calls prepare before the gateway runs.
func startPreparedFixture(t testing.TB, prepare func(*gateway.Gateway), change ...func(*gateway.Config)) *fixture {
	t.Helper()
	r := &fixture{t: t, tables: &fakeTables{}, dir: t.TempDir(), reg: prometheus.NewRegistry(), logs: &logBuffer{}}
	cfg := gateway.Config{
		Name: "g1", Session: "s1", Public: "127.0.0.1:0", HostListen: "127.0.0.1:0", Dir: r.dir,
		Tables: r.tables, Views: &fakeViews{}, Metrics: r.reg, Drain: 2 * time.Second,
		Logger: slog.New(slog.NewTextHandler(r.logs, nil)),
	}
	cfg.Listeners.LocalNetworks = networks("0.0.0.0/0", "::/0") // tests pose as proxies for other clients
	for _, f := range change {
		f(&cfg)
	}
	g, err := gateway.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	r.hostTLS = cfg.HostTLS != nil
	g.UseRepeatablePicks()
	prepare(g)
	r.g, r.url = g, "http://"+g.PublicAddr().String()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- g.Run(ctx) }()
	r.client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 512}}
	r.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(func() {
		r.client.CloseIdleConnections()
		r.stop()
	})
	return r
}

// serve publishes a route to one revision and offers one instance backed by h.
func (r *fixture) serve(service string, credits int, h http.Handler) *fakeHost {
	r.t.Helper()
	host := r.host("h1")
	host.offer(instance{ID: service + "-a", Service: service, Revision: revision(service, 1), Address: r.backend(h)}, credits)
	r.tables.publish(1, route(service, 1))
	host.synced()
	return host
}

// backend starts a real server, and returns its address.
func (r *fixture) backend(h http.Handler) string {
	r.t.Helper()
	s := httptest.NewServer(h)
	r.t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// rawBackend starts a TCP server that handles each connection with f, and returns its address.
func (r *fixture) rawBackend(f func(net.Conn)) string {
	r.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		r.t.Fatal(err)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	open := map[net.Conn]bool{}
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			open[c] = true
			mu.Unlock()
			wg.Go(func() {
				defer c.Close()
				f(c)
			})
		}
	})
	r.t.Cleanup(func() {
		l.Close()
		mu.Lock()
		for c := range open {
			c.Close()
		}
		mu.Unlock()
		wg.Wait()
	})
	return l.Addr().String()
}

func (r *fixture) request(method, host, path string, body io.Reader) *http.Request {
	r.t.Helper()
	q, err := http.NewRequest(method, r.url+path, body)
	if err != nil {
		r.t.Fatal(err)
	}
	q.Host = host
	return q
}

// do sends a request and reads the whole response.
func (r *fixture) do(q *http.Request) (*http.Response, string) {
	r.t.Helper()
	resp, err := r.client.Do(q)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Fatal(err)
	}
	return resp, string(b)
}

func (r *fixture) get(host, path string) (*http.Response, string) {
	r.t.Helper()
	return r.do(r.request("GET", host, path, nil))
}

// open sends a GET request to service hello, and does not read the response body.
func (r *fixture) open(path string) *http.Response {
	r.t.Helper()
	resp, err := r.client.Do(r.request("GET", "hello.localhost", path, nil))
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { resp.Body.Close() })
	return resp
}

// awaitMetric waits until the matching series add up to want.
func (r *fixture) awaitMetric(want float64, name string, labels ...string) {
	r.t.Helper()
	until(r.t, fmt.Sprint(name, labels, " = ", want), func() bool { return r.metric(name, labels...) == want })
}

// metric returns the sum of the matching series, or zero if there are none.
func (r *fixture) metric(name string, labels ...string) float64 {
	r.t.Helper()
	fs, err := r.reg.Gather()
	if err != nil {
		r.t.Fatal(err)
	}
	var total float64
	for _, f := range fs {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			match := 0
			for _, l := range m.GetLabel() {
				for i := 0; i+1 < len(labels); i += 2 {
					if l.GetName() == labels[i] && l.GetValue() == labels[i+1] {
						match++
					}
				}
			}
			if match == len(labels)/2 {
				total += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	return total
}

// until polls until ok returns true.
func until(t testing.TB, desc string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		if ok() {
			return
		}
	}
	t.Fatalf("timed out waiting: %s", desc)
}

// awaitQueued waits until exactly n requests are queued.
func (r *fixture) awaitQueued(n int) {
	r.t.Helper()
	until(r.t, fmt.Sprintf("%d requests are queued", n), func() bool { return r.metric("fairlead_gateway_waiting") == float64(n) })
}

// awaitPermits waits until exactly n requests are in flight.
func (r *fixture) awaitPermits(n int) {
	r.t.Helper()
	until(r.t, fmt.Sprintf("%d permits are in use", n), func() bool { return r.metric("fairlead_gateway_permits") == float64(n) })
}

func wantResponse(t testing.TB, resp *http.Response, body string, status int, code string, substrings ...string) {
	t.Helper()
	if resp.StatusCode != status || resp.Header.Get("Fairlead-Error") != code {
		t.Errorf("response = %d %q (%q), want %d %q", resp.StatusCode, resp.Header.Get("Fairlead-Error"), body, status, code)
	}
	for _, s := range substrings {
		if !strings.Contains(body, s) {
			t.Errorf("body %q does not contain %q", body, s)
		}
	}
	if code != "" && strings.Count(body, "\n") != 1 {
		t.Errorf("body %q is not a single line", body)
	}
}

// withFirstByteLimit runs a test in which something must happen on real sockets before a short
// timeout. If the test reports that the timeout came first, it runs again with a longer one, so
// the result does not depend on machine speed.
func withFirstByteLimit(t *testing.T, test func(t *testing.T, limit time.Duration) (inTime bool)) {
	t.Helper()
	for limit := 200 * time.Millisecond; limit < 20*time.Second; limit *= 4 {
		inTime := true
		if !t.Run(limit.String(), func(t *testing.T) { inTime = test(t, limit) }) || inTime {
			return
		}
	}
	t.Error("the request timed out with every limit")
}

// limitFirstByte publishes the route of service hello with the given first-byte timeout.
func (r *fixture) limitFirstByte(limit time.Duration) {
	ro := route("hello", 1)
	ro.Limits.FirstByte = limit
	r.tables.publish(r.tables.Table().Version.Counter+1, ro)
}
