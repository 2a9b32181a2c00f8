// Package viewclient subscribes to views and caches them in memory and on disk. It is used by the
// resolver, agents, relays and gateways.
package viewclient

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Client. Name, Dir and Servers are required, as is either Dial or Connect.
type Config struct {
	// Name is the subscriber's name, which must match its certificate.
	Name string
	// Session identifies this process; empty means a random one.
	Session string
	// Library is the client software and version, for status output.
	Library string
	// Dir is the cache directory, with one file per view. No other process may write to it.
	Dir string
	// Servers lists the control-plane addresses, which are tried in turn.
	Servers []string
	// Relays controls the use of relays that the control plane advertises.
	Relays RelayPolicy
	// Leader, if set, lets a client leave a relay once the control plane is reachable again. It returns
	// the leader's address to reconnect to, or "" to stay on the relay.
	Leader func() string
	// Forwarder, set only by relays, receives the updates to pass on to their own subscribers.
	Forwarder Forwarder
	// Failover makes View and Watch list the local gateways while a service's requests go to other
	// regions. Gateways leave it unset. It does not affect Forwarder or Received.
	Failover bool
	// Credential supplies the roots that authenticate the gateways' reports while the views are stale. Without it,
	// a client with Failover follows only its views.
	Credential credential.Source
	// Dial holds gRPC options, which must include transport credentials. Unused if Connect is set.
	Dial []grpc.DialOption
	// Authenticated reports whether the server is trusted. The default is reconnect.IsSecure.
	Authenticated func(*peer.Peer) bool
	// RequestCounts, if set, returns the application's request totals, for reporting outage impact.
	RequestCounts func() (all, failed, unroutable uint64)
	// Jitter returns a number in [0,1). The default is random.
	Jitter func() float64
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Network, if set, replaces the system's name servers and dialer in the search for stand-ins.
	Network *Network
	// Log may be nil.
	Log *slog.Logger

	// NameFunc, if set, overrides Name on each connection.
	NameFunc func() string
	// Outcomes, if set, supplies the request outcomes to report while the client is connected.
	Outcomes *OutcomeSender
	// Connect, if set, replaces the default dialer. It should call extendTimeout once the socket is
	// open, to give a reachable but busy server more time to respond.
	Connect func(address string, extendTimeout func()) (Conn, error)
	// MaxBackoff caps the reconnect backoff. The default is 1s.
	MaxBackoff time.Duration
	// OnEvent, if set, is called when the connection or a subscription changes.
	OnEvent func(Event)
}

// Client keeps the views of subscribed services up to date in memory and on disk. See
// [CacheEntry] for the safeguards on updates.
type Client struct {
	cfg                  Config
	startedAt            time.Time
	persistNeeded        chan struct{}
	subscriptionsChanged chan struct{}
	ackNeeded            chan struct{}
	refused              chan struct{} // signaled by ReportRefused

	// Panics records the panics recovered in the client and its callbacks.
	Panics panicRecorder

	statusChanged  notify.Broadcast
	warnings       reconnect.Warnings
	leader         leaderState
	servers        serverList
	conn           connection
	regions        regionRouter
	running        atomic.Bool
	takeDownstream atomic.Pointer[func(all bool, incarnation string) []*pb.DownstreamClient] // see SetDownstream
	unlisted       authz.UseSet                                                              // see RecordUnlisted
	cacheDirLock   dirLock
	persistPause   atomic.Int64 // nanoseconds earned by the writes of the current flush

	// Watch publishes the views to route by. A view is acknowledged once all consumers have processed
	// it. Views cached on disk appear after PublishCached or PublishAllCached.
	Watch      viewwatch.Watch
	deliveryMu sync.Mutex // orders updates to Watch; taken before table.mu

	table serviceTable
}

// serviceTable holds a client's subscriptions and views, and how far each is acknowledged and persisted.
type serviceTable struct {
	dir      string // the cache directory
	warnings *reconnect.Warnings

	mu            sync.Mutex
	desired       map[string]bool // service names; nil until subscriptions are first set
	entries       map[string]*serviceState
	pendingDelete map[string]bool // services whose files must be deleted
	persistErr    error
	rejectedViews uint64
}

// serviceState tracks the delivery, acknowledgement and persistence of one service's view.
type serviceState struct {
	undecoded     *lazyView // file contents until first use; while set, the Entry fields are nil
	current       *CacheEntry
	persisted     *CacheEntry
	applied       *CacheEntry // processed by all consumers
	acked         *CacheEntry // acknowledged on the current stream
	fromDisk      bool        // current was read from disk
	unapplied     string      // see SetUnapplied
	rejectReason  string      // set if the server rejected the subscription
	limitExceeded bool        // the rejection was caused by a capacity limit
	concealed     bool        // the rejection was caused by default deny
	distrust      distrust
	withheld      *view.Service // what is routed by while denied; nil until it is needed
}

// denied reports whether the service's policy has denied the client since its latest view. That view is then
// neither used nor kept on disk: it gets no updates, and other programs can take over its addresses.
func (s *serviceState) denied() bool { return s.rejectReason != "" && !s.limitExceeded }

// Open loads the cache without connecting. Checksums are verified immediately, and views are decoded
// on first use. It fails only if cfg is invalid. Corrupt files are renamed and reported in Status.
func Open(cfg Config) (*Client, error) {
	if cfg.Name == "" || cfg.Dir == "" || len(cfg.Servers) == 0 {
		return nil, errors.New("cannot open the view client: Name, Dir and Servers are required")
	}
	cfg.setDefaults()
	h := &Client{
		cfg: cfg, startedAt: cfg.Clock(),
		persistNeeded: make(chan struct{}, 1), subscriptionsChanged: make(chan struct{}, 1),
		ackNeeded: make(chan struct{}, 1), refused: make(chan struct{}, 1),
	}
	h.servers = serverList{cfg: &h.cfg, persistNeeded: h.persistNeeded, failed: map[string]bool{}}
	h.conn = connection{cfg: &h.cfg, statusChanged: &h.statusChanged, staleChanged: make(chan struct{}, 1)}
	h.warnings = reconnect.Warnings{Log: cfg.Log.With("subscriber", cfg.Name), OnChange: h.statusChanged.Notify}
	h.leader = leaderState{path: filepath.Join(cfg.Dir, leaderFileName), warnings: &h.warnings, persistNeeded: h.persistNeeded}
	h.table = serviceTable{dir: cfg.Dir, warnings: &h.warnings, entries: map[string]*serviceState{}, pendingDelete: map[string]bool{}}
	h.regions = regionRouter{wake: make(chan struct{}, 1), views: map[string]routedView{}}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		h.warnings.Add("cannot create the endpoint cache directory: " + err.Error())
	}
	h.loadCacheFiles()
	return h, nil
}

func (c *Config) followsGateways() bool { return c.Failover && c.Credential != nil }

func (c *Config) setDefaults() {
	c.Session = cmp.Or(c.Session, rand.Text())
	if c.Authenticated == nil {
		c.Authenticated = reconnect.IsSecure
	}
	if c.Jitter == nil {
		c.Jitter = mathrand.Float64
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	c.Network = cmp.Or(c.Network, systemNetwork())
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	if c.NameFunc == nil {
		c.NameFunc = func() string { return c.Name }
	}
	if c.Connect == nil {
		c.Connect = c.dial
	}
	if c.OnEvent == nil {
		c.OnEvent = func(Event) {}
	}
}

// View returns the cached view to route by, or nil. It never waits for the control plane.
func (c *Client) View(service string) *view.Service {
	x, cached := c.table.lookupService(service)
	v := c.table.trusted(x, cached.Serving())
	if c.cfg.Failover {
		return c.regions.peek(service, v)
	}
	return v
}

// Has reports whether the service has a cached view.
func (c *Client) Has(service string) bool {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	x := c.table.entries[service]
	return x != nil && !x.hasNoView()
}

func (s *serviceState) hasNoView() bool { return s.current == nil && s.undecoded == nil }

// SetSubscriptions replaces the subscriptions and deletes all other views from memory and disk. Until
// it is called, all persisted views are retained.
func (c *Client) SetSubscriptions(services []string) {
	var dropped []string
	defer func() { c.PublishCached(dropped...) }() // after unlocking
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	desired := make(map[string]bool, len(services))
	for _, s := range services {
		desired[s] = true
	}
	for s := range c.table.entries {
		if !desired[s] {
			dropped = append(dropped, s)
			c.table.unsubscribeLocked(s)
		}
	}
	c.subscribeLocked(services)
}

// Subscribe adds subscriptions.
func (c *Client) Subscribe(services ...string) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.subscribeLocked(services)
}

// Unsubscribe removes subscriptions and deletes their views from memory and disk.
func (c *Client) Unsubscribe(services ...string) {
	defer c.PublishCached(services...) // after unlocking
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	for _, s := range services {
		c.table.unsubscribeLocked(s)
	}
	notify.Signal(c.subscriptionsChanged)
	notify.Signal(c.persistNeeded)
}

// UnsubscribeUncached unsubscribes from the given services that have no cached view, and lists them.
func (c *Client) UnsubscribeUncached(services ...string) (dropped []string) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	for _, s := range services {
		if x := c.table.entries[s]; x == nil || x.hasNoView() {
			c.table.unsubscribeLocked(s)
			dropped = append(dropped, s)
		}
	}
	notify.Signal(c.subscriptionsChanged)
	notify.Signal(c.persistNeeded)
	return dropped
}

func (c *Client) subscribeLocked(services []string) {
	if c.table.desired == nil {
		c.table.desired = make(map[string]bool, len(services))
	}
	for _, s := range services {
		if c.table.desired[s] = true; c.table.entries[s] == nil {
			c.table.entries[s] = &serviceState{}
			delete(c.table.pendingDelete, s)
		}
	}
	notify.Signal(c.subscriptionsChanged)
	notify.Signal(c.persistNeeded)
}

func (t *serviceTable) unsubscribeLocked(service string) {
	if delete(t.desired, service); t.entries[service] != nil {
		delete(t.entries, service)
		t.pendingDelete[service] = true
	}
}

// OnChange calls f with each cached view and every later update, until cancel is called. It returns
// once f has processed the cached views. cancel does not wait for a call in progress.
func (c *Client) OnChange(f func(*view.Service)) (cancel func()) {
	q := c.Watch.Subscribe(viewwatch.Consumer{Publish: func(v *view.Service, _ viewdiff.ChangeKind) {
		c.Panics.Catch("applying a view", func() { f(v) })
	}})
	c.PublishAllCached()
	q.AwaitInitial()
	return q.Close
}

// PublishAllCached publishes every cached view to the consumers of c.Watch.
func (c *Client) PublishAllCached() {
	c.table.mu.Lock()
	services := slices.Sorted(maps.Keys(c.table.entries))
	c.table.mu.Unlock()
	c.PublishCached(services...)
}

// PublishCached publishes the cached views of services to the consumers of c.Watch. A service with no
// cached view is removed from c.Watch.
func (c *Client) PublishCached(services ...string) {
	for _, service := range services {
		c.deliver(service, viewdiff.Adds)
	}
}

// deliver publishes a service's cached view to Watch, and acknowledges it once it is processed.
func (c *Client) deliver(service string, kind viewdiff.ChangeKind) {
	c.deliveryMu.Lock()
	defer c.deliveryMu.Unlock()
	x, cached := c.table.lookupService(service)
	v := c.table.trusted(x, cached.Serving())
	if c.cfg.Failover {
		v = c.regions.route(service, v)
	}
	if v == nil {
		c.Watch.Forget(service)
		return
	}
	// A slow consumer delays neither persistence nor callers that wait for a first view.
	notify.Signal(c.persistNeeded)
	defer c.statusChanged.Notify()
	c.Watch.Deliver(v, kind, func() {
		c.table.mu.Lock()
		defer c.table.mu.Unlock()
		x.applied = cached
		c.statusChanged.Notify()
		notify.Signal(c.ackNeeded)
	})
}

// lookupService returns a service's delivery state and its current cache entry. Either may be nil.
func (t *serviceTable) lookupService(service string) (*serviceState, *CacheEntry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.entries[service]
	if x == nil {
		return nil, nil
	}
	t.decodeLocked(service, x)
	return x, x.current
}

// Run receives and persists views until ctx is done. Calls must not overlap.
func (c *Client) Run(ctx context.Context) error {
	if !c.running.CompareAndSwap(false, true) {
		return errors.New("the view client is already running")
	}
	flushCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var flusher sync.WaitGroup
	defer func() { // deferred so that Run can be restarted after a callback panics
		stop()
		flusher.Wait()
		c.cacheDirLock.release()
		c.running.Store(false)
	}()
	start := func(activity string, run func(context.Context)) {
		flusher.Go(func() { c.Panics.RunWithRestart(flushCtx, activity, func() { run(flushCtx) }) })
	}
	start("persisting views", c.persistLoop)
	start("following refused connections", c.followRefusals)
	start("following Kubernetes Services", c.followCluster)
	if c.cfg.followsGateways() {
		start("following the region signal", c.followSignal)
	}
	reconnect.Loop{
		Addresses: c.servers.addresses, Jitter: c.cfg.Jitter, MaxBackoff: c.cfg.MaxBackoff,
		RunStream: c.runStreamSafely, OnDisconnect: c.onDisconnect, JitterWindow: c.servers.reconnectJitter,
	}.Run(ctx)
	return nil
}

// apply caches a change and delivers the new view. It ignores services that are no longer subscribed.
func (c *Client) apply(change viewdiff.Change) error {
	received, err := c.updateCache(change)
	if received == nil {
		return err
	}
	if c.cfg.Forwarder != nil {
		c.cfg.Forwarder.OnView(received, change)
	}
	c.deliver(change.Service, change.Kind)
	return nil
}

// updateCache applies change and returns the received view, or nil if change was not applied.
func (c *Client) updateCache(change viewdiff.Change) (received *view.Service, err error) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	x := c.table.entries[change.Service]
	if x == nil {
		return nil, nil
	}
	c.table.decodeLocked(change.Service, x)
	next, err := x.current.Apply(change, c.cfg.Clock().Sub(c.startedAt))
	if err != nil {
		c.table.rejectedViews++
		c.cfg.OnEvent(Event{Kind: ViewRejected, Service: change.Service, Version: change.To, Reason: err.Error()})
		return nil, err
	}
	c.cfg.OnEvent(Event{Kind: ViewApplied, Service: change.Service, Version: change.To})
	if text := next.NackReason(); text != "" && text != x.current.NackReason() {
		c.warnings.Add("service " + change.Service + ": " + text)
		c.cfg.OnEvent(Event{Kind: ViewGuarded, Service: change.Service, Version: change.To, Reason: text})
	}
	if old := x.current.Received(); old != nil && !slices.Equal(old.Callers, next.Received().Callers) {
		c.unlisted.Forget(change.Service) // they are recorded again under the new list
	}
	x.current, x.fromDisk, x.rejectReason, x.limitExceeded, x.concealed = next, false, "", false, false
	x.withheld = nil
	return next.Received(), nil
}

// Forwarder connects a relay to its upstream stream. No method is called concurrently with itself,
// and only OnConnect may block.
type Forwarder interface {
	// OnWelcome is called with the epoch and region of the views that follow.
	OnWelcome(e view.Epoch, region string)
	// OnView is called with each view as received, before it is acknowledged.
	OnView(v *view.Service, c viewdiff.Change)
	// OnMessage is called with every message from the server.
	OnMessage(m *pb.SubscribeResponse)
	// Ready returns a channel that is signaled when Next may have a message.
	Ready() <-chan struct{}
	// Next returns the next message to send, or nil. newStream is set on a stream's first call.
	Next(newStream bool) *pb.SubscribeRequest
	// BeforeAcks returns a message that must precede the client's next acknowledgements, or nil.
	BeforeAcks() *pb.SubscribeRequest
	// OnConnect runs once a server accepts the stream, and must return when ctx is done.
	OnConnect(ctx context.Context, conn grpc.ClientConnInterface)
}

// SetDownstream makes the client report an agent's xDS and DNS clients along with its own
// acknowledgements. take returns their changes, or all of them if all is set.
func (c *Client) SetDownstream(take func(all bool, incarnation string) []*pb.DownstreamClient) {
	c.takeDownstream.Store(&take)
}

// DownstreamChanged schedules a call to the function given to SetDownstream. It does not block.
func (c *Client) DownstreamChanged() { notify.Signal(c.ackNeeded) }

// RecordUnlisted reports a client's lookup that default deny affects to the server. It does not block.
func (c *Client) RecordUnlisted(u authz.Use) {
	if c.unlisted.Add(u) {
		notify.Signal(c.ackNeeded)
	}
}
