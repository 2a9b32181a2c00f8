package telemetry

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

// checkTimeout is how long /readyz waits for one check.
const checkTimeout = 2 * time.Second

// Ops serves a process's health checks and metrics over plain HTTP. It has its own metrics registry
// and is safe for concurrent use.
type Ops struct {
	gatherers    sync.Map // a set of *prometheus.Gatherer
	log          *slog.Logger
	registry     *prometheus.Registry
	server       *http.Server
	mux          http.ServeMux
	acceptErrors *prometheus.CounterVec
	running      sync.WaitGroup

	profiling bool
	token     string // if set, required for metrics and profiles

	mu     sync.Mutex
	checks []*readinessCheck
}

// NewOps returns a health and metrics server that is not yet listening. log may be nil.
func NewOps(log *slog.Logger) *Ops {
	log = cmp.Or(log, slog.Default())
	o := &Ops{log: log, registry: prometheus.NewRegistry(), acceptErrors: newAcceptErrorCounter()}
	o.registry.MustRegister(o.acceptErrors, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	o.server = &http.Server{Handler: &o.mux, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 30 * time.Second, IdleTimeout: 5 * time.Minute}
	return o
}

// EnableProfiling serves /debug/pprof/. It is off by default, because profiles are sensitive and
// expensive, and instances can reach loopback addresses. Call it before Listen.
func (o *Ops) EnableProfiling() { o.profiling = true }

// RequireToken makes /metrics and /debug/pprof/, which name services, require a bearer token. Call it
// before Listen.
func (o *Ops) RequireToken(token string) { o.token = token }

// authorize wraps h in the check that RequireToken enables. Health checks stay open.
func (o *Ops) authorize(h http.Handler) http.Handler {
	if o.token == "" {
		return h
	}
	want := []byte("Bearer " + o.token)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/healthz" && r.URL.Path != "/readyz" && subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), want) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			writeText(w, http.StatusUnauthorized, "send the content of --metrics-token-file as a bearer token\n")
			return
		}
		h.ServeHTTP(w, r)
	})
}

// Handle serves another handler, which must authenticate its own requests, for an [http.ServeMux] pattern.
func (o *Ops) Handle(pattern string, h http.Handler) { o.mux.Handle(pattern, h) }

// Registry returns the registry served at /metrics.
func (o *Ops) Registry() *prometheus.Registry { return o.registry }

// AddCheck adds or replaces a readiness check, which passes if run returns nil or a [Note] within two
// seconds. Each /readyz request runs all checks in parallel, but calls to run never overlap.
func (o *Ops) AddCheck(name string, run func() error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	c := &readinessCheck{name: name, run: run}
	for i, old := range o.checks {
		if old.name == name {
			o.checks[i] = c
			return
		}
	}
	o.checks = append(o.checks, c)
}

// Ready runs the readiness checks and returns their joined errors.
func (o *Ops) Ready() error {
	var failed []error
	for _, r := range o.runChecks() {
		if r.err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", r.name, r.err))
		}
	}
	return errors.Join(failed...)
}

// AddGatherer adds the metrics of another process to /metrics. It is safe to call at any time.
func (o *Ops) AddGatherer(g prometheus.Gatherer) { o.gatherers.Store(&g, nil) }

func (o *Ops) gather() ([]*dto.MetricFamily, error) {
	all := prometheus.Gatherers{o.registry}
	for g := range o.gatherers.Range {
		all = append(all, *g.(*prometheus.Gatherer))
	}
	if len(all) == 1 { // merging checks every sample again
		return o.registry.Gather()
	}
	return all.Gather()
}

// handler serves the health, readiness and metrics endpoints, and optionally pprof.
func (o *Ops) handler(servePprof bool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeText(w, http.StatusOK, "ok\n") })
	mux.HandleFunc("GET /readyz", o.readyz)
	mux.Handle("GET /metrics", promhttp.HandlerFor(prometheus.GathererFunc(o.gather), promhttp.HandlerOpts{Registry: o.registry, MaxRequestsInFlight: 8}))
	if servePprof {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		// pprof.Cmdline is left out, because arguments can hold credentials.
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return o.authorize(mux)
}

func (o *Ops) readyz(w http.ResponseWriter, _ *http.Request) {
	var body strings.Builder
	status, summary := http.StatusOK, "ready\n"
	for _, r := range o.runChecks() {
		if r.err != nil {
			status, summary = http.StatusServiceUnavailable, "not ready\n"
			fmt.Fprintf(&body, "%s: not ready: %s\n", r.name, oneLine(r.err.Error()))
		} else if r.note != "" {
			fmt.Fprintf(&body, "%s: ok, %s\n", r.name, oneLine(string(r.note)))
		} else {
			fmt.Fprintf(&body, "%s: ok\n", r.name)
		}
	}
	writeText(w, status, body.String()+summary)
}

func oneLine(s string) string { return strings.ReplaceAll(s, "\n", "; ") }

func writeText(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	// The write fails only if the client has disconnected.
	_, _ = w.Write([]byte(body))
}

// Listen starts serving on addr in the background, and returns the bound address.
func (o *Ops) Listen(addr string) (net.Addr, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("cannot start the health and metrics server: %w", err)
	}
	return o.Serve(ln), nil
}

// Serve is like Listen, for a listener that the server then owns.
func (o *Ops) Serve(ln net.Listener) net.Addr {
	o.mux.Handle("/", o.handler(o.profiling))
	o.running.Go(func() {
		if err := o.server.Serve(o.InstrumentListener(ln, "ops")); !errors.Is(err, http.ErrServerClosed) {
			o.log.Error("the health and metrics server failed", "address", ln.Addr().String(), "error", err)
		}
	})
	return ln.Addr()
}

// Shutdown stops the server, waiting for active requests until ctx is done.
func (o *Ops) Shutdown(ctx context.Context) error {
	err := o.server.Shutdown(ctx)
	if err != nil {
		err = errors.Join(fmt.Errorf("cannot gracefully stop the health and metrics server: %w", err), o.server.Close())
	}
	o.running.Wait()
	return err
}
