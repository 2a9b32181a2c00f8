// Package agent shares cached views with local programs (workloads) in any language, over a Unix socket
// or a loopback port. It identifies each workload by user ID or bearer token and enforces which
// services it may call. A [Registrar] registers the machine's programs.
//
// [KeepIdentity], [Forwarder] and [PreStop] act for a pod, task or virtual machine that Fairlead did not start.
package agent

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures an Agent. Views, Role and Name are required.
type Config struct {
	// Views configures the view client. The agent sets Relays, Failover, MaxBackoff and Outcomes.
	Views viewclient.Config
	// SiblingViews, if set, is the cache directory of another process that has the agent's identity. During an outage,
	// its views stand in for those that the agent lacks.
	SiblingViews string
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
	// maxServices limits all subscriptions.
	maxServices = 2000
	// forgetInterval is the longest that an unwatched view outlasts its service.
	forgetInterval = 10 * time.Minute
	// outcomeQueueSize allows for one batch from each workload.
	outcomeQueueSize    = 256
	maxReconnectBackoff = 5 * time.Second
)

// Agent serves endpoint lookups to programs on the same machine.
type Agent struct {
	cfg      Config
	views    *viewclient.Client
	outcomes *viewclient.OutcomeSender
	cancel   context.CancelFunc
	running  sync.WaitGroup
	requests *prometheus.CounterVec
	active   downstream.Shared[string, struct{}] // counts the requests in progress, by workload
	denied   atomic.Uint64                       // requests denied by a caller policy

	viewWanted chan struct{} // capacity 1; signaled at each new subscription

	mu         sync.Mutex
	subscribed map[string]bool // keyed by service
	retained   map[string]bool // services that xDS or DNS clients use
	unresolved []string        // other subscriptions without a view, oldest first
}

// New returns an Agent that serves the views persisted by an earlier run, and connects to the control plane
// in the background. The caller must call Close.
func New(cfg Config) (*Agent, error) {
	cfg.MaxConcurrent = cmp.Or(cfg.MaxConcurrent, defaultMaxConcurrent)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Identity == nil {
		cfg.Identity = func() string { return "" }
	}
	a := &Agent{cfg: cfg, subscribed: map[string]bool{}, retained: map[string]bool{}, viewWanted: make(chan struct{}, 1)}
	a.outcomes = viewclient.NewOutcomeSender(outcomeQueueSize, func(_ int, err error) {
		if err != nil {
			a.views.Warn(err.Error())
		}
	})
	vc := cfg.Views
	vc.Relays, vc.Failover, vc.MaxBackoff, vc.Outcomes = viewclient.RelaysFirst, true, maxReconnectBackoff, a.outcomes
	if vc.RequestCounts == nil { // an outage drill also needs the duration that is reported with them
		vc.RequestCounts = func() (all, failed, unroutable uint64) { return 0, 0, 0 }
	}
	var err error
	if a.views, err = viewclient.Open(vc); err != nil {
		return nil, err
	}
	for _, v := range a.views.Status().Views {
		a.subscribed[v.Service] = true
		a.views.Subscribe(v.Service)
	}
	a.views.PublishAllCached()
	a.registerMetrics()
	ctx, cancel := context.WithCancel(context.Background())
	a.cancel = cancel
	a.running.Go(func() { a.views.Panics.RunWithRestart(ctx, "watching views", func() { _ = a.views.Run(ctx) }) })
	a.running.Go(func() { a.forgetDeletedServices(ctx) })
	if cfg.SiblingViews != "" {
		a.running.Go(func() { a.borrowViews(ctx) })
	}
	return a, nil
}

// Close disconnects from the control plane, and waits for the cache to be written to disk.
func (a *Agent) Close() {
	a.cancel()
	a.running.Wait()
}

// Views returns the agent's view client. The agent manages its subscriptions.
func (a *Agent) Views() *viewclient.Client { return a.views }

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
	if len(a.subscribed) >= maxServices {
		a.forgetDeletedLocked()
	}
	if len(a.subscribed) >= maxServices {
		return errcode.New(errcode.Exhausted, "", "the agent cannot subscribe to %s: it has reached the limit of %d services", service, maxServices)
	}
	a.subscribed[service] = true
	a.views.Subscribe(service)
	notify.Signal(a.viewWanted)
	return nil
}

func (a *Agent) unsubscribeLocked(service string) {
	delete(a.subscribed, service)
	a.views.Unsubscribe(service)
}

// forgetDeletedServices calls forgetDeletedLocked periodically, until ctx is done.
func (a *Agent) forgetDeletedServices(ctx context.Context) {
	for retry.Sleep(ctx, forgetInterval) {
		a.mu.Lock()
		a.forgetDeletedLocked()
		a.mu.Unlock()
	}
}

// forgetDeletedLocked drops the views of the deleted services that no client watches. They have no endpoints to keep for an outage.
func (a *Agent) forgetDeletedLocked() {
	for service := range a.subscribed {
		if v := a.views.View(service); v != nil && v.Deleted && !a.retained[service] {
			a.unsubscribeLocked(service)
		}
	}
}

// pruneUnresolvedLocked cancels the oldest subscriptions without a view, leaving maxUnresolved.
func (a *Agent) pruneUnresolvedLocked() {
	unresolved := a.unresolved[:0]
	for _, service := range a.unresolved {
		if a.subscribed[service] && !a.views.Has(service) && !a.retained[service] {
			unresolved = append(unresolved, service)
		}
	}
	for ; len(unresolved) > maxUnresolved; unresolved = unresolved[1:] {
		a.unsubscribeLocked(unresolved[0])
	}
	a.unresolved = unresolved
}

// resolve returns a service's view, if the workload may use the service. If no view is cached yet, it
// waits for up to timeout, capped at maxWait.
func (a *Agent) resolve(ctx context.Context, workload, service string, timeout time.Duration) (*view.Service, error) {
	if err := a.subscribe(service); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, min(timeout, maxWait))
	defer cancel()
	for {
		changed, v := a.views.Changed(), a.views.View(service)
		status, _, connected := a.views.ServiceStatus(service)
		if v != nil {
			if use, ok := authz.Unlisted(a.caller(workload), false, service, v.Callers); ok {
				a.views.RecordUnlisted(use)
			}
		}
		switch found := v != nil && !a.conceals(workload, v, status); {
		case found && status.Denied(): // the cached view predates the denial
			return nil, a.recordDenial(service, status.RejectReason)
		case found:
			return v, a.authorize(workload, service, v.Callers)
		case ctx.Err() != nil:
			return nil, a.noViewError(service, status, connected)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// conceals reports whether the workload must not learn that a service exists. v may be nil.
func (a *Agent) conceals(workload string, v *view.Service, s viewclient.ViewStatus) bool {
	if s.Concealed || s.Denied() {
		return s.Concealed
	}
	return v != nil && authz.IsConcealed(v.Callers) && authz.Check(a.caller(workload), v.Name, v.Callers) != nil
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
func (a *Agent) noViewError(service string, s viewclient.ViewStatus, connected bool) error {
	switch {
	case s.LimitExceeded && !s.Concealed:
		return errcode.New(errcode.Unavailable, "retry later; the agent resubscribes automatically",
			"no cached endpoints for %s: %s", service, s.RejectReason)
	case s.Denied() && !s.Concealed:
		return a.recordDenial(service, s.RejectReason)
	case !connected:
		return errcode.New(errcode.Unavailable, "check the control plane and the network, then retry",
			"no cached endpoints for %s, and the control plane is unreachable", service)
	}
	return errcode.New(errcode.Unavailable,
		"check the service name with `fairlead get` and its callers with `fairlead status default-access`; "+
			"if both are correct, retry (the wait parameter waits for endpoints)",
		"no cached endpoints for service %q: the control plane has not sent any", service)
}

func (a *Agent) registerMetrics() {
	a.requests = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_agent_requests_total", Help: "Requests to the local API, by method and result code.",
	}, []string{"method", "code"})
	if a.cfg.Metrics == nil {
		return
	}
	a.cfg.Metrics.MustRegister(a.requests,
		telemetry.CounterFunc(prometheus.CounterOpts{
			Name: "fairlead_authz_denied_total", Help: "Requests denied by a service's caller policy.",
			ConstLabels: prometheus.Labels{"operation": "query"},
		}, func() float64 { return float64(a.denied.Load()) }),
		telemetry.GaugeFunc(prometheus.GaugeOpts{
			Name: "fairlead_agent_age_seconds",
			Help: "Seconds since the last message from the control plane or, before the first, since endpoints were last saved to disk.",
		}, func() float64 { return a.views.Status().Age.Seconds() }))
}
