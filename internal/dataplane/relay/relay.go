// Package relay distributes views (services' endpoint lists) to subscribers on behalf of the control
// plane, and merges the request outcomes that they report. A relay caches views on disk and forwards
// them unchanged, so subscribers can move between servers without fetching full views. The control
// plane sets the rate at which it accepts connections.
package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/viewstream"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// Config configures a Relay. Name, Dir, Servers and Peer are required.
type Config struct {
	Name, Session, Library string
	// Address is the address that the control plane advertises to subscribers.
	Address string
	// Dir is the relay's private cache directory.
	Dir string
	// Servers lists the control-plane addresses, and Dial supplies the credentials.
	Servers []string
	Dial    []grpc.DialOption
	// Authenticated reports whether a control-plane server is trusted; see [viewclient.Config].
	Authenticated func(*peer.Peer) bool
	// Peer returns the identity in a stream's client certificate.
	Peer func(ctx context.Context) (role, name string, err error)
	// Reporter returns the ID to which a client's reported request outcomes are attributed. The default
	// is "role/name".
	Reporter func(ctx context.Context) (string, error)
	// OnDenied, if set, is called when a client subscribes to a service that it may not call.
	OnDenied func(err error)
	// Linger is how long a view stays cached after its last subscriber leaves. The default is one hour.
	Linger time.Duration
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Log may be nil.
	Log *slog.Logger
}

// MaxServices limits the services that a relay caches.
const MaxServices = 20_000

// Relay serves cached views to subscribers. Call Register to expose it and Run to keep it up to date.
type Relay struct {
	cfg       Config
	server    *viewstream.Server
	client    *viewclient.Client
	outcomes  *aggregator
	sendReady chan struct{} // signaled when Next may have a message
	resync    chan struct{} // signaled when subscriptions may have changed
	age       atomic.Int64  // cache age sent to subscribers, as a time.Duration

	reported  reportedState // used only by Next
	lastTally time.Time

	mu        sync.Mutex           // must not be held while calling server
	lastUsed  map[string]time.Time // when each service last had a subscriber
	abandoned map[string]bool      // services in lastUsed with no subscriber and no view
	rosters   []*pb.RosterRequest  // the leader's pending requests for subscriber lists
	draining  bool
}

// Open returns a Relay that serves its persisted views immediately, even during a control-plane
// outage.
func Open(cfg Config) (*Relay, error) {
	if cfg.Name == "" || cfg.Dir == "" || len(cfg.Servers) == 0 || cfg.Peer == nil {
		return nil, errors.New("cannot open a relay: Name, Dir, Servers and Peer are required")
	}
	cfg.setDefaults()
	r := &Relay{cfg: cfg, sendReady: make(chan struct{}, 1), resync: make(chan struct{}, 1), lastUsed: map[string]time.Time{}, abandoned: map[string]bool{}}
	r.outcomes = newAggregator(cfg.Log)
	r.server = viewstream.New(viewstream.Config{
		Peer: cfg.Peer, Reserve: r.reserve, Release: r.release, OnDenied: cfg.OnDenied, Clock: cfg.Clock, Log: cfg.Log, Relay: true,
		Age: func() time.Duration { return time.Duration(r.age.Load()) },
	})
	var err error
	r.client, err = viewclient.Open(viewclient.Config{
		Name: cfg.Name, Session: cfg.Session, Library: cfg.Library, Dir: filepath.Join(cfg.Dir, "views"), Servers: cfg.Servers,
		Dial: cfg.Dial, Authenticated: cfg.Authenticated, Clock: cfg.Clock, Log: cfg.Log, Forwarder: r,
	})
	if err != nil {
		return nil, fmt.Errorf("cannot open a relay: %w", err)
	}
	r.restore()
	return r, nil
}

func (c *Config) setDefaults() {
	c.Linger = cmp.Or(c.Linger, time.Hour)
	if c.Reporter == nil {
		peer := c.Peer
		c.Reporter = func(ctx context.Context) (string, error) {
			role, name, err := peer(ctx)
			return role + "/" + name, err
		}
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
}

// restore publishes the persisted views.
func (r *Relay) restore() {
	r.server.Admission.SetParams(r.loadAdmission())
	e := r.client.Epoch()
	if e.IsZero() {
		return
	}
	r.OnWelcome(e, r.client.Region())
	now := r.cfg.Clock()
	for _, v := range r.client.Status().Views {
		r.lastUsed[v.Service] = now
		if received := r.client.Received(v.Service); received != nil {
			r.publish(received, viewdiff.Adds)
		}
	}
	notify.Signal(r.resync)
	r.tick()
}

// Register registers the relay's gRPC services with s.
func (r *Relay) Register(s grpc.ServiceRegistrar) {
	r.server.Register(s)
	ingest.New(ingest.Config{Reporter: r.reporter}).Register(s)
}

// reporter authenticates a client that reports request outcomes, and returns a handler for them.
func (r *Relay) reporter(ctx context.Context) (func(*pb.ReportOutcomesRequest) bool, error) {
	id, err := r.cfg.Reporter(ctx)
	if err != nil {
		return nil, err
	}
	role, name, err := r.cfg.Peer(ctx)
	return r.outcomes.reporter(id, authz.Caller{Role: role, Name: name}), err
}

// Connected reports whether the relay is connected to the control plane.
func (r *Relay) Connected() bool { return r.client.Connected() }

// CanServe reports whether the relay has state from disk or from the control plane.
func (r *Relay) CanServe() bool { return !r.client.Epoch().IsZero() }

// CacheStatus returns the status of the cached views and the upstream connection.
func (r *Relay) CacheStatus() viewclient.Status { return r.client.Status() }

// Server returns the server that subscribers connect to.
func (r *Relay) Server() *viewstream.Server { return r.server }

const (
	tickInterval  = 200 * time.Millisecond
	evictInterval = time.Minute
)

// Run keeps the relay's views up to date until ctx is done.
func (r *Relay) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { r.maintain(ctx) })
	return r.client.Run(ctx)
}

// maintain syncs subscriptions, triggers reports and evicts unused views until ctx is done.
func (r *Relay) maintain(ctx context.Context) {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	linger := time.NewTicker(evictInterval)
	defer linger.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.resync:
			r.syncSubscriptions()
		case <-tick.C:
			r.tick()
		case <-linger.C:
			r.evictIdle()
		}
	}
}

// tick updates the cache age and triggers a report to the control plane.
func (r *Relay) tick() {
	r.age.Store(int64(r.client.Age()))
	notify.Signal(r.sendReady)
}

// reserve counts service towards MaxServices and schedules a subscription to it at the control plane.
// It fails if the relay is full.
func (r *Relay) reserve(service string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, active := r.lastUsed[service]
	if active = active && !r.abandoned[service]; !active && len(r.lastUsed)-len(r.abandoned) >= MaxServices {
		return errors.New("the relay has reached its limit on cached services")
	}
	delete(r.abandoned, service)
	if r.lastUsed[service] = r.cfg.Clock(); !active {
		notify.Signal(r.resync)
	}
	return nil
}

// release stops counting a service with no endpoint list and no subscribers towards MaxServices, so
// that unknown names cannot fill the relay.
func (r *Relay) release(service string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastUsed[service], r.abandoned[service] = r.cfg.Clock(), true
	notify.Signal(r.resync)
}

// syncSubscriptions subscribes upstream to the services in use and drops abandoned ones.
func (r *Relay) syncSubscriptions() {
	r.dropAbandoned()
	now, subscribed := r.cfg.Clock(), r.server.SubscribedServices()
	r.mu.Lock()
	for _, s := range subscribed {
		if !r.abandoned[s] { // it may have just been abandoned
			r.lastUsed[s] = now
		}
	}
	all := make([]string, 0, len(r.lastUsed))
	for s := range r.lastUsed {
		if !r.abandoned[s] {
			all = append(all, s)
		}
	}
	r.mu.Unlock()
	r.client.Subscribe(all...)
}

// dropAbandoned unsubscribes upstream from services that have neither a view nor a subscriber.
func (r *Relay) dropAbandoned() {
	r.mu.Lock()
	left := slices.Collect(maps.Keys(r.abandoned))
	r.mu.Unlock()
	if len(left) == 0 {
		return
	}
	unresolved := r.client.UnsubscribeUnresolved(left...)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range unresolved {
		if r.abandoned[s] { // still has no subscriber
			delete(r.lastUsed, s)
		}
	}
	for _, s := range left {
		delete(r.abandoned, s) // if a view arrived after all, Linger applies
	}
}

// evictIdle drops views that have had no subscriber for Linger.
func (r *Relay) evictIdle() {
	r.syncSubscriptions()
	now := r.cfg.Clock()
	var gone []string
	r.mu.Lock()
	for s, at := range r.lastUsed {
		if now.Sub(at) > r.cfg.Linger {
			delete(r.lastUsed, s)
			gone = append(gone, s)
		}
	}
	r.mu.Unlock()
	r.client.Unsubscribe(gone...)
	for _, s := range gone {
		r.server.Views.Forget(s)
		r.outcomes.forgetService(s)
	}
}
