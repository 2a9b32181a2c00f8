// Package agent exposes a resolver to local programs (workloads) in any language, over a Unix socket
// or a loopback port. It identifies each workload by user ID or bearer token and enforces which
// services it may call. Requests are served from cached views. A [Registrar] registers the machine's programs.
package agent

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/resolver"
)

// Config configures an Agent. Resolver, Role and Name are required.
type Config struct {
	Resolver *resolver.Resolver
	// Role and Name identify the agent in each service's list of allowed callers.
	Role, Name string
	// Identity, if set, returns the agent's SPIFFE ID for status output.
	Identity func() string
	// Workloads names the local programs (workloads) that use the Unix socket, by user ID. If it is
	// nil, every user is accepted as "uid-N".
	Workloads map[uint32]string
	// Tokens maps bearer tokens to workload names on the loopback port.
	Tokens map[string]string
	// GeneratedTokensFile, if set, holds more tokens for xDS clients; see [EnsureToken].
	GeneratedTokensFile string
	// Registrar registers the machine's programs. It is nil if the agent's identity cannot do that.
	Registrar *Registrar
	// MaxConcurrent limits concurrent requests per workload. The default is 256.
	MaxConcurrent int
	// Metrics, if set, receives the agent's metrics.
	Metrics *prometheus.Registry
	// Log may be nil.
	Log *slog.Logger
}

const (
	// maxWait limits how long a request can wait for a service's first view.
	maxWait = time.Second
	// maxUnresolved limits the subscriptions without a view, so that unknown names do not accumulate.
	maxUnresolved = 200
)

// Agent serves endpoint lookups and load-balancing picks to programs on the same machine.
type Agent struct {
	cfg       Config
	internals viewclient.Internals
	picks     *inFlightRequests
	metrics   metrics
	active    downstream.Shared[string, struct{}] // counts the requests in progress, by workload
	denied    atomic.Uint64                       // requests denied by a caller policy

	mu         sync.Mutex
	subscribed map[string]bool // keyed by service
	retained   map[string]bool // services that xDS or DNS clients use
	unresolved []string        // other subscriptions without a view, oldest first
}

// New returns an Agent that is subscribed to the services persisted by an earlier run.
func New(cfg Config) (*Agent, error) {
	cfg.MaxConcurrent = cmp.Or(cfg.MaxConcurrent, defaultMaxConcurrent)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Identity == nil {
		cfg.Identity = func() string { return "" }
	}
	a := &Agent{
		cfg: cfg, internals: viewclient.ResolverInternals(cfg.Resolver), picks: newInFlightRequests(),
		subscribed: map[string]bool{}, retained: map[string]bool{},
	}
	a.metrics = newMetrics(a, cfg.Metrics)
	before := cfg.Resolver.PersistedServices()
	for _, s := range before {
		a.subscribed[s] = true
	}
	return a, cfg.Resolver.Subscribe(before...)
}

// Run expires the results of [Agent.Pick] whose outcome is never reported, until ctx is done.
func (a *Agent) Run(ctx context.Context) error {
	for retry.Sleep(ctx, time.Second) {
		a.picks.dropOlderThan(pickTTL)
	}
	a.picks.dropAll()
	return nil
}

// subscribe subscribes to a service on first use.
func (a *Agent) subscribe(service string) error {
	if err := naming.CheckServiceName(service); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.subscribed[service] {
		return nil
	}
	if err := a.subscribeLocked(service); err != nil {
		return err
	}
	a.unresolved = append(a.unresolved, service)
	if len(a.unresolved) > maxUnresolved {
		a.pruneUnresolvedLocked()
	}
	return nil
}

func (a *Agent) subscribeLocked(service string) error {
	if a.subscribed[service] {
		return nil
	}
	if err := a.cfg.Resolver.Subscribe(service); err != nil {
		return errcode.New(errcode.Exhausted, "", "the agent cannot add a subscription: %w", err)
	}
	a.subscribed[service] = true
	return nil
}

func (a *Agent) unsubscribeLocked(service string) {
	delete(a.subscribed, service)
	a.cfg.Resolver.Unsubscribe(service)
}

// pruneUnresolvedLocked cancels the oldest subscriptions without a view, leaving maxUnresolved.
func (a *Agent) pruneUnresolvedLocked() {
	unresolved := a.unresolved[:0]
	for _, service := range a.unresolved {
		if _, err := a.cfg.Resolver.Resolve(service); errors.Is(err, resolver.ErrNoView) && !a.retained[service] {
			unresolved = append(unresolved, service)
		}
	}
	for ; len(unresolved) > maxUnresolved; unresolved = unresolved[1:] {
		a.unsubscribeLocked(unresolved[0])
	}
	a.unresolved = unresolved
}

// resolve returns a service's endpoints, if the calling program may use the service. If no view is
// cached yet, it waits for up to timeout, capped at maxWait.
func (a *Agent) resolve(ctx context.Context, caller, service string, timeout time.Duration) (resolver.Resolution, error) {
	if err := a.subscribe(service); err != nil {
		return resolver.Resolution{}, err
	}
	r, found := a.lookup(caller, service)
	if !found && timeout > 0 {
		r, found = a.awaitView(ctx, caller, service, min(timeout, maxWait))
	}
	if !found {
		return resolver.Resolution{}, a.noViewError(service)
	}
	var err error
	switch {
	case r.RejectReason != "" && !r.LimitExceeded: // any cached view predates the denial
		err = a.recordDenial(service, r.RejectReason)
	case r.View != nil:
		err = a.authorize(caller, service, r.View.Callers)
	}
	return r, err
}

// lookup returns a service's cached endpoints. found is false if there are none, or if default deny
// conceals them from the workload.
func (a *Agent) lookup(workload, service string) (r resolver.Resolution, found bool) {
	r, err := a.cfg.Resolver.Resolve(service)
	if r.View != nil {
		if use, ok := authz.Unlisted(a.caller(workload), false, service, r.View.Callers); ok {
			a.internals.Client.RecordUnlisted(use)
		}
	}
	return r, err == nil && !a.conceals(workload, service, r)
}

// conceals reports whether the workload must not learn that the service exists.
func (a *Agent) conceals(workload, service string, r resolver.Resolution) bool {
	if r.RejectReason != "" && !r.LimitExceeded {
		status, _, _ := a.internals.Client.ServiceStatus(service)
		return status.Concealed
	}
	return r.View != nil && authz.IsConcealed(r.View.Callers) && authz.Check(a.caller(workload), service, r.View.Callers) != nil
}

// awaitView repeats lookup until it succeeds or the timeout passes.
func (a *Agent) awaitView(ctx context.Context, workload, service string, timeout time.Duration) (resolver.Resolution, bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		changed := a.cfg.Resolver.Changed()
		if r, found := a.lookup(workload, service); found || ctx.Err() != nil {
			return r, found
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// recordDenial counts the control plane's denial of access to a service, and returns it as an error.
func (a *Agent) recordDenial(service, reason string) error {
	a.denied.Add(1)
	return errcode.New(errcode.Forbidden, "", "the control plane denied this agent access to %s: %s", service, reason)
}

// authorize returns an error, and counts it, unless the service's allowedCallers include caller.
func (a *Agent) authorize(caller, service string, allowedCallers []string) error {
	err := authz.Check(a.caller(caller), service, allowedCallers)
	if err == nil {
		return nil
	}
	a.denied.Add(1)
	return errcode.Wrap(errcode.Forbidden, "", err)
}

// noViewError explains why the agent has no cached view of a service.
func (a *Agent) noViewError(service string) error {
	s := a.cfg.Resolver.Status()
	for _, v := range s.Services {
		switch {
		case v.Service != service || v.RejectReason == "" || v.Concealed:
		case v.LimitExceeded:
			return errcode.New(errcode.Unavailable, "retry later; the agent resubscribes automatically",
				"no cached endpoints for %s: %s", service, v.RejectReason)
		default:
			return a.recordDenial(service, v.RejectReason)
		}
	}
	if !s.Connected {
		return errcode.New(errcode.Unavailable, "check the control plane and the network, then retry",
			"no cached endpoints for %s, and the control plane is unreachable", service)
	}
	return errcode.New(errcode.Unavailable,
		"check the service name with `fairlead get` and its callers with `fairlead status default-access`; "+
			"if both are correct, retry (the wait parameter waits for endpoints)",
		"no cached endpoints for service %q: the control plane has not sent any", service)
}

type metrics struct {
	requests *prometheus.CounterVec
	outcomes *prometheus.CounterVec
}

func newMetrics(a *Agent, r *prometheus.Registry) metrics {
	m := metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_agent_requests_total", Help: "Requests to the local API, by method and result code.",
		}, []string{"method", "code"}),
		outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_agent_outcomes_total",
			Help: "Request results reported by local programs: accepted, or discarded because they match no endpoint pick by that program.",
		}, []string{"result"}),
	}
	for _, result := range []string{"accepted", "discarded"} {
		m.outcomes.WithLabelValues(result)
	}
	if r == nil {
		return m
	}
	r.MustRegister(m.requests, m.outcomes,
		telemetry.GaugeFunc(prometheus.GaugeOpts{
			Name: "fairlead_agent_picks_open", Help: "Endpoints handed to local programs for which no request result has been reported yet.",
		}, func() float64 { return float64(a.picks.len()) }),
		telemetry.CounterFunc(prometheus.CounterOpts{
			Name: "fairlead_authz_denied_total", Help: "Requests denied by a service's caller policy.",
			ConstLabels: prometheus.Labels{"operation": "query"},
		}, func() float64 { return float64(a.denied.Load()) }),
		telemetry.GaugeFunc(prometheus.GaugeOpts{
			Name: "fairlead_agent_age_seconds",
			Help: "Seconds since the last message from the control plane or, before the first, since endpoints were last saved to disk.",
		}, func() float64 { return a.cfg.Resolver.Status().Age.Seconds() }))
	return m
}
