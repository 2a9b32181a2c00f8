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

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/view"
)

// Resolver picks service endpoints from cached views, and keeps working while the control plane is
// unavailable. It is safe for concurrent use. Only Open, Await and Close wait for the network. Panics
// in its background goroutines are recovered and reported in [Status].
type Resolver struct {
	cfg       Config
	identity  *credential.Dir // nil with custom credentials
	views     *viewclient.Client
	startedAt time.Time
	rebuild   chan struct{} // signaled when the load-balancing tables are out of date
	batches   chan *pb.ReportOutcomesRequest
	events    chan Event
	cancel    context.CancelFunc
	running   sync.WaitGroup

	calls         callCount
	dropped       atomic.Uint64 // outcome rows (one endpoint for one second) that were not sent
	reported      atomic.Uint64 // outcome rows sent to the control plane
	droppedEvents atomic.Uint64

	mu    sync.Mutex                       // serializes updates to pools
	pools atomic.Pointer[map[string]*pool] // keyed by service; copy-on-write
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
	views, creds, err := loadIdentity(&cfg)
	if err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	return open(ctx, cfg, views, creds)
}

// open starts a resolver with a validated cfg. views has the client's name and dial options, and
// creds is the certificate directory to keep renewed, or nil.
func open(ctx context.Context, cfg Config, views viewclient.Config, creds *credential.Dir) (*Resolver, error) {
	views.Library, views.Dir, views.Servers = libraryVersion(), filepath.Join(cfg.StateDir, "fairlead", "views"), cfg.Servers
	views.Relays = viewclient.RelaysFirst
	views.Log, views.MaxBackoff = cfg.Log, cmp.Or(views.MaxBackoff, maxReconnectBackoff)
	r := &Resolver{
		cfg: cfg, identity: creds, startedAt: time.Now(), rebuild: make(chan struct{}, 1),
		batches: make(chan *pb.ReportOutcomesRequest, batchQueueSize), events: make(chan Event, eventQueueSize),
	}
	r.pools.Store(&map[string]*pool{})
	views.Calls = r.calls.totals
	views.OnConnect, views.OnEvent = r.report, r.onClientEvent
	var err error
	if r.views, err = viewclient.Open(views); err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	if err := r.subscribe(cfg.Services); err != nil {
		return nil, fmt.Errorf("cannot open a resolver: %w", err)
	}
	r.start(views.Dial)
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
	panics := &r.views.Panics
	r.views.Watch.Attach(viewwatch.Consumer{Publish: func(v *view.Service, _ viewdiff.ChangeKind) {
		panics.Catch("applying a view", func() { r.applyView(v) })
	}})
	r.running.Go(func() { panics.Catch("loading views", r.views.LoadAll) }) // picks load views on demand in the meantime
	r.running.Go(func() { panics.Restart(ctx, "watching views", func() { _ = r.views.Run(ctx) }) })
	r.running.Go(func() { panics.Restart(ctx, "calling the observer", func() { r.runObserver(ctx) }) })
	r.running.Go(func() { panics.Restart(ctx, "collecting outcomes", func() { r.runTicker(ctx) }) })
	if r.identity != nil {
		r.running.Go(func() {
			panics.Restart(ctx, "renewing the identity", func() { r.identity.Run(ctx, newRenewCall(r.cfg.Servers, dial), r.warnRenewalFailed) })
		})
	}
}

func (r *Resolver) warnRenewalFailed(err error) {
	r.views.Warn("cannot renew the client certificate: " + err.Error())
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
	r.views.Load(services...)
	return nil
}

func (r *Resolver) subscribe(services []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	next := maps.Clone(*r.pools.Load())
	for _, s := range services {
		if s == "" {
			return errors.New("cannot subscribe to a service without a name")
		}
		if next[s] == nil {
			next[s] = r.newPool(s)
		}
	}
	if len(next) > MaxServices {
		return fmt.Errorf("cannot subscribe to %d services: the limit is %d", len(next), MaxServices)
	}
	r.pools.Store(&next)
	r.views.Subscribe(services...)
	return nil
}

// newPool returns a service's load-balancing state, which reads the disk cache on first use.
func (r *Resolver) newPool(service string) *pool {
	p := newPool(service, &r.cfg, &r.calls, r.sinceOpen, r.requestRebuild, r.emit)
	if !r.views.Has(service) {
		return p
	}
	p.load = func() {
		r.views.Panics.Catch("loading "+service, func() { p.setInitialView(r.views.View(service)) })
	}
	if p.needsLoad.Store(true); p.table.Load() != nil { // a persisted view takes precedence over the fallback
		p.loadTable()
	}
	return p
}

// Unsubscribe stops tracking the services and deletes their endpoints from memory and disk.
func (r *Resolver) Unsubscribe(services ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	next := maps.Clone(*r.pools.Load())
	for _, s := range services {
		delete(next, s)
	}
	r.pools.Store(&next)
	r.views.Unsubscribe(services...)
}

// Await waits until each service's endpoint list is known. If ctx is done first, the error wraps
// ctx.Err(). Await keeps waiting even if the server rejects a subscription; see [Resolver.Status].
func (r *Resolver) Await(ctx context.Context, services ...string) error {
	for {
		changed := r.views.Changed()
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
	p := (*r.pools.Load())[service]
	if p == nil {
		return false
	}
	t := p.current()
	return t != nil && !t.fallback
}

// awaitInitialViews waits up to InitialFetchTimeout for services with no cached view or fallback.
func (r *Resolver) awaitInitialViews(ctx context.Context) {
	if r.cfg.InitialFetchTimeout < 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, r.cfg.InitialFetchTimeout)
	defer cancel()
	pools := *r.pools.Load()
	missing := slices.DeleteFunc(slices.Clone(r.cfg.Services), func(s string) bool { return pools[s].table.Load() != nil || r.views.Has(s) })
	if err := r.Await(ctx, missing...); err != nil {
		r.cfg.Log.Info("timed out waiting for the initial endpoint lists", "services", missing)
	}
}
