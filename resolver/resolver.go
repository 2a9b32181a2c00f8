package resolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// Resolver picks service endpoints from cached views, and keeps working while the control plane is
// unavailable. It is safe for concurrent use. Only Open, Await and Close wait for the network. Panics
// in its background goroutines are recovered and reported in [Status].
//
// If a service has routing rules, the resolver also subscribes to their back ends, with the same identity,
// until 30 seconds after no rule names them. They appear in [Status] and [Resolver.Watch].
type Resolver struct {
	cfg        Config
	identity   *credential.Dir // nil with custom credentials
	viewClient *viewclient.Client
	startedAt  time.Time
	rebuild    chan struct{} // signaled when load-balancing tables or compiled rules are out of date
	outcomes   *viewclient.OutcomeSender
	events     chan Event
	cancel     context.CancelFunc
	running    sync.WaitGroup

	requests      requestCounters
	droppedEvents atomic.Uint64

	mu        sync.Mutex                                  // serializes updates to balancers
	balancers atomic.Pointer[map[string]*serviceBalancer] // keyed by service; copy-on-write
}

const maxReconnectBackoff = 5 * time.Second

// Open loads persisted views and connects to the control plane in the background. Persisted views are
// usable immediately; for other services Open waits up to cfg.InitialFetchTimeout.
//
// If cfg is invalid, the error wraps [ErrConfig]. An unreachable control plane or a corrupt cache
// file is not an error. ctx applies only to Open; call [Resolver.Close] to stop the resolver.
func Open(ctx context.Context, cfg Config) (*Resolver, error) {
	cfg.setDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	clientConfig, certDir, err := loadIdentity(&cfg)
	if err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	return open(ctx, cfg, clientConfig, certDir)
}

// open starts a resolver with a validated cfg. clientConfig supplies the client's name and dial
// options. If certDir is not nil, the resolver keeps its certificate renewed.
func open(ctx context.Context, cfg Config, clientConfig viewclient.Config, certDir *credential.Dir) (*Resolver, error) {
	clientConfig.Library, clientConfig.Dir, clientConfig.Servers = libraryVersion(), filepath.Join(cfg.StateDir, "fairlead", "views"), cfg.Servers
	clientConfig.Relays, clientConfig.Failover = viewclient.RelaysFirst, true
	clientConfig.Log, clientConfig.MaxBackoff = cfg.Log, cmp.Or(clientConfig.MaxBackoff, maxReconnectBackoff)
	r := &Resolver{cfg: cfg, identity: certDir, startedAt: time.Now(), rebuild: make(chan struct{}, 1), events: make(chan Event, eventQueueSize)}
	r.outcomes = viewclient.NewOutcomeSender(batchQueueSize, r.onOutcomesDropped)
	r.balancers.Store(&map[string]*serviceBalancer{})
	clientConfig.RequestCounts = r.requests.totals
	clientConfig.Outcomes, clientConfig.OnEvent = r.outcomes, r.onClientEvent
	var err error
	if r.viewClient, err = viewclient.Open(clientConfig); err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	if err := r.subscribe(cfg.Services); err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	r.start(clientConfig.Dial)
	r.awaitInitialViews(ctx)
	return r, nil
}

// libraryVersion returns the client name and version that are reported to the server.
func libraryVersion() string {
	const path = "github.com/fairlead-platform/fairlead"
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range append(info.Deps, &info.Main) {
			if m.Path == path && m.Version != "" {
				return "resolver-go " + m.Version
			}
		}
	}
	return "resolver-go"
}

// start launches the background goroutines, which run until Close.
func (r *Resolver) start(dial []grpc.DialOption) {
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	panics := &r.viewClient.Panics
	r.viewClient.Watch.Attach(viewwatch.Consumer{Publish: func(v *view.Service, _ viewdiff.ChangeKind) {
		panics.Catch("applying a view", func() { r.applyView(v) })
	}})
	r.running.Go(func() { panics.Catch("loading views", r.viewClient.PublishAllCached) }) // picks load views on demand in the meantime
	run := func(task string, f func()) { r.running.Go(func() { panics.RunWithRestart(ctx, task, f) }) }
	run("watching views", func() { _ = r.viewClient.Run(ctx) })
	run("collecting outcomes", func() { r.runMaintenance(ctx) })
	if r.cfg.Observer != nil {
		run("calling the observer", func() { r.runObserver(ctx) })
	}
	if r.identity != nil {
		warn := func(err error) { r.viewClient.Warn("cannot renew the client certificate: " + err.Error()) }
		run("renewing the identity", func() { r.identity.Run(ctx, newRenewCall(r.cfg.Servers, dial), warn) })
	}
}

// Close stops the resolver and waits for its cache to be written to disk. Pick keeps working from the
// cache, but outcomes are no longer reported. Close waits up to 3 seconds for the server.
//
// Call Close before the process exits. Otherwise the control plane waits 15 seconds or more for
// this client to reconnect before it stops instances of the subscribed services.
func (r *Resolver) Close() error {
	r.cancel()
	r.running.Wait()
	return nil
}

// Subscribe starts tracking more services. Those cached on disk are usable at once; use
// [Resolver.Await] for others. It fails if a name is empty or the total would exceed [MaxServices].
func (r *Resolver) Subscribe(services ...string) error {
	if err := r.subscribe(services); err != nil {
		return err
	}
	r.viewClient.PublishCached(services...)
	return nil
}

func (r *Resolver) subscribe(services []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.subscribeLocked(services, false)
}

// subscribeLocked adds subscriptions for the application or, if asBackends is set, for routing rules.
func (r *Resolver) subscribeLocked(services []string, asBackends bool) error {
	next := maps.Clone(*r.balancers.Load())
	for _, s := range services {
		if s == "" {
			return errors.New("cannot subscribe to a service without a name")
		}
		if next[s] == nil {
			next[s] = r.newBalancer(s)
			next[s].backendOnly.Store(asBackends)
		}
	}
	if len(next) > MaxServices {
		return fmt.Errorf("cannot subscribe to %d services: the limit is %d", len(next), MaxServices)
	}
	for _, s := range services {
		if next[s].neededAt = r.sinceOpen(); !asBackends {
			next[s].backendOnly.Store(false)
		}
	}
	r.balancers.Store(&next)
	r.viewClient.Subscribe(services...)
	r.requestRebuild() // a cached view may have rules
	return nil
}

// newBalancer returns a balancer for the service, which reads the disk cache on first use.
func (r *Resolver) newBalancer(service string) *serviceBalancer {
	p := newServiceBalancer(service, &r.cfg, &r.requests, r.sinceOpen, r.requestRebuild, r.emit)
	p.onRefused, p.subscribedAt = r.viewClient.ReportRefused, r.sinceOpen()
	if !r.viewClient.Has(service) {
		return p
	}
	p.load = func() {
		r.viewClient.Panics.Catch("loading "+service, func() { p.setInitialView(r.viewClient.View(service)) })
	}
	if p.needsLoad.Store(true); p.table.Load() != nil { // a persisted view takes precedence over the fallback
		p.loadView()
	}
	return p
}

// Unsubscribe stops tracking the services and deletes their endpoints from memory and disk. One that is a
// back end in another service's routing rules is kept for those.
func (r *Resolver) Unsubscribe(services ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range services {
		if sb := (*r.balancers.Load())[s]; sb != nil {
			sb.backendOnly.Store(true)
			sb.rules.Store(nil)
			r.viewClient.SetUnapplied(s, "")
		}
	}
	named := r.namedBackendsLocked()
	r.unsubscribeLocked(slices.DeleteFunc(slices.Clone(services), func(s string) bool { return named[s] }))
}

// Await waits until each service's endpoint list is known. If ctx is done first, the error wraps
// ctx.Err(). Await keeps waiting even if the server rejects a subscription; see [Resolver.Status].
func (r *Resolver) Await(ctx context.Context, services ...string) error {
	for {
		changed := r.viewClient.Changed()
		missing := slices.DeleteFunc(slices.Clone(services), r.hasView)
		if len(missing) == 0 {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("no endpoint list received for %v: %w", missing, ctx.Err())
		}
	}
}

func (r *Resolver) hasView(service string) bool {
	p := (*r.balancers.Load())[service]
	if p == nil {
		return false
	}
	v, _ := p.current()
	return v != nil
}

// awaitInitialViews waits up to InitialFetchTimeout for services with no cached view or fallback.
func (r *Resolver) awaitInitialViews(ctx context.Context) {
	if r.cfg.InitialFetchTimeout < 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, r.cfg.InitialFetchTimeout)
	defer cancel()
	balancers := *r.balancers.Load()
	missing := slices.DeleteFunc(slices.Clone(r.cfg.Services), func(s string) bool { return balancers[s].table.Load() != nil || r.viewClient.Has(s) })
	if err := r.Await(ctx, missing...); err != nil {
		r.cfg.Log.Info("timed out waiting for the initial endpoint lists", "services", missing)
	}
}
