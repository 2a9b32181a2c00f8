// Package viewclient subscribes to service views and caches them in memory and on disk. It is used
// by the resolver, relays and gateways.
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
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/internal/dataplane/reconnect"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewcache"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/panics"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Client. Name, Dir and Servers are required.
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
	// Leader, if set, returns the address of the control-plane leader while the application is
	// connected to it, and otherwise "". The subscription then moves from a relay to that address.
	Leader func() string
	// Forwarder is set only by relays.
	Forwarder Forwarder
	// Dial must include transport credentials.
	Dial []grpc.DialOption
	// Authenticated reports whether the server is trusted. The default is reconnect.IsSecure.
	Authenticated func(*peer.Peer) bool
	// Calls, if set, returns cumulative call counts, from which the impact of an outage is reported on
	// reconnection.
	Calls func() (all, failed, unroutable uint64)
	// Jitter returns a number in [0,1). The default is random.
	Jitter func() float64
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Log may be nil.
	Log *slog.Logger

	// NameFunc, if set, overrides Name on each connection.
	NameFunc func() string
	// OnConnect, if set, runs once a server accepts the stream. It must return when its context is
	// done.
	OnConnect func(context.Context, grpc.ClientConnInterface)
	// Connect, if set, replaces the default dialer. It calls onAccept once the transport is connected.
	Connect func(address string, onAccept func()) (Conn, error)
	// MaxBackoff caps the reconnect backoff. The default is 1s.
	MaxBackoff time.Duration
	// OnEvent, if set, is called with each event.
	OnEvent func(Event)
}

// Client keeps the views of subscribed services up to date in memory and on disk. See
// [viewcache.Entry] for the safeguards on updates.
type Client struct {
	cfg       Config
	startedAt time.Time
	dirty     chan struct{} // requests a write to disk
	edit      chan struct{} // signaled when subscriptions change
	ack       chan struct{} // requests an acknowledgement

	// Panics records the panics recovered in the client and its callbacks.
	Panics panics.Recorder

	servers serverList
	conn    connection
	running atomic.Bool
	lock    dirLock // used only by the flush goroutine

	// Watch carries the guarded views. A view is acknowledged once all consumers have processed it.
	// Views cached on disk appear after Load or LoadAll.
	Watch    viewwatch.Watch
	delivery sync.Mutex // orders updates to Watch; taken before mu

	mu                sync.Mutex
	desired           map[string]bool // nil until subscriptions are first set
	entries           map[string]*serviceEntry
	marks             upstreamMarks
	persistedMarksGen int             // the marksGen that is on disk
	marksGen          int             // incremented when marks changes
	pendingDelete     map[string]bool // services whose files must be deleted
	persistErr        error
	rejectedViews     uint64
	changed           notify.Broadcast
	warnings          []string
}

// serviceEntry tracks the delivery, acknowledgement and persistence of one service's view.
type serviceEntry struct {
	undecoded     *lazyView // if set, the entries below are nil; see decodeLocked
	current       *viewcache.Entry
	persisted     *viewcache.Entry
	applied       *viewcache.Entry // processed by all consumers
	acked         *viewcache.Entry // on the current stream
	fromDisk      *viewcache.Entry
	rejectReason  string // set if the server rejected the subscription
	limitExceeded bool   // the rejection was caused by a capacity limit
}

// Open loads the cache without connecting. Checksums are verified immediately, and views are decoded
// on first use. It fails only if cfg is invalid. Corrupt files are renamed and reported in Status.
func Open(cfg Config) (*Client, error) {
	if cfg.Name == "" || cfg.Dir == "" || len(cfg.Servers) == 0 {
		return nil, errors.New("cannot open the view client: Name, Dir and Servers are required")
	}
	cfg.setDefaults()
	h := &Client{
		cfg: cfg, startedAt: cfg.Clock(), dirty: make(chan struct{}, 1), edit: make(chan struct{}, 1), ack: make(chan struct{}, 1),
		entries: map[string]*serviceEntry{}, pendingDelete: map[string]bool{},
	}
	h.servers = serverList{cfg: &h.cfg, dirty: h.dirty, failed: map[string]bool{}}
	h.conn = connection{cfg: &h.cfg, changed: &h.changed}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		h.warnLocked("cannot create the endpoint cache directory: " + err.Error())
	}
	h.load()
	return h, nil
}

func (c *Config) setDefaults() {
	c.Session = cmp.Or(c.Session, rand.Text())
	if c.Forwarder != nil {
		c.OnConnect = c.Forwarder.OnConnect
	}
	if c.Authenticated == nil {
		c.Authenticated = reconnect.IsSecure
	}
	if c.Jitter == nil {
		c.Jitter = mathrand.Float64
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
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
func (h *Client) View(service string) *view.Service {
	_, cached := h.newest(service)
	return cached.Serving()
}

// Has reports whether the service has a cached view.
func (h *Client) Has(service string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.entries[service]
	return x != nil && !x.empty()
}

func (x *serviceEntry) empty() bool { return x.current == nil && x.undecoded == nil }

// SetSubscriptions replaces the subscriptions and deletes all other views from memory and disk. Until
// it is called, all persisted views are retained.
func (h *Client) SetSubscriptions(services []string) {
	var dropped []string
	defer func() { h.Load(dropped...) }() // after unlocking
	h.mu.Lock()
	defer h.mu.Unlock()
	desired := make(map[string]bool, len(services))
	for _, s := range services {
		desired[s] = true
	}
	for s := range h.entries {
		if !desired[s] {
			dropped = append(dropped, s)
			h.dropLocked(s)
		}
	}
	h.addLocked(services)
}

// Subscribe adds subscriptions.
func (h *Client) Subscribe(services ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addLocked(services)
}

// Unsubscribe removes subscriptions and deletes their views from memory and disk.
func (h *Client) Unsubscribe(services ...string) {
	defer h.Load(services...) // after unlocking
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range services {
		h.dropLocked(s)
	}
	notify.Signal(h.edit)
	notify.Signal(h.dirty)
}

// UnsubscribeUnresolved unsubscribes from the given services that have no view, and returns them.
func (h *Client) UnsubscribeUnresolved(services ...string) (dropped []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range services {
		if x := h.entries[s]; x == nil || x.empty() {
			h.dropLocked(s)
			dropped = append(dropped, s)
		}
	}
	notify.Signal(h.edit)
	notify.Signal(h.dirty)
	return dropped
}

func (h *Client) addLocked(services []string) {
	if h.desired == nil {
		h.desired = make(map[string]bool, len(services))
	}
	for _, s := range services {
		if h.desired[s] = true; h.entries[s] == nil {
			h.entries[s] = &serviceEntry{}
			delete(h.pendingDelete, s)
		}
	}
	notify.Signal(h.edit)
	notify.Signal(h.dirty)
}

func (h *Client) dropLocked(service string) {
	if delete(h.desired, service); h.entries[service] != nil {
		delete(h.entries, service)
		h.pendingDelete[service] = true
	}
}

// OnChange subscribes f to Watch, and returns once f has processed the cached views. cancel does
// not wait for a call in progress.
func (h *Client) OnChange(f func(*view.Service)) (cancel func()) {
	q := h.Watch.Subscribe(viewwatch.Consumer{Publish: func(v *view.Service, _ viewdiff.ChangeKind) {
		h.Panics.Catch("applying a view", func() { f(v) })
	}})
	h.LoadAll()
	q.AwaitInitial()
	return q.Close
}

// LoadAll calls Load for every cached service.
func (h *Client) LoadAll() {
	h.mu.Lock()
	services := slices.Sorted(maps.Keys(h.entries))
	h.mu.Unlock()
	h.Load(services...)
}

// Load publishes the cached views of services to Watch, and removes those that have none.
func (h *Client) Load(services ...string) {
	for _, service := range services {
		h.deliver(service, viewdiff.Adds)
	}
}

func (h *Client) deliver(service string, kind viewdiff.ChangeKind) {
	h.delivery.Lock()
	defer h.delivery.Unlock()
	x, cached := h.newest(service)
	if cached == nil {
		h.Watch.Forget(service)
		return
	}
	// A slow consumer delays neither persistence nor callers that wait for a first view.
	notify.Signal(h.dirty)
	defer h.changed.Notify()
	h.Watch.Deliver(cached.Serving(), kind, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		x.applied = cached
		h.changed.Notify()
		notify.Signal(h.ack)
	})
}

// newest returns a service's cache entry and its current view, decoding it on first use.
func (h *Client) newest(service string) (*serviceEntry, *viewcache.Entry) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.entries[service]
	if x == nil {
		return nil, nil
	}
	h.decodeLocked(service, x)
	return x, x.current
}

// Run receives and persists views until ctx is done. Calls must not overlap.
func (h *Client) Run(ctx context.Context) error {
	if !h.running.CompareAndSwap(false, true) {
		return errors.New("the view client is already running")
	}
	flushCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var flusher sync.WaitGroup
	defer func() { // deferred so that Run can be restarted after a callback panics
		stop()
		flusher.Wait()
		h.lock.release()
		h.running.Store(false)
	}()
	flusher.Go(func() {
		h.Panics.Restart(flushCtx, "persisting views", func() { cachefile.FlushLoop(flushCtx, h.dirty, h.persist) })
	})
	l := reconnect.Loop{Addresses: h.servers.addresses, Jitter: h.cfg.Jitter, MaxBackoff: h.cfg.MaxBackoff, Session: h.safeSession, OnDisconnect: h.onDisconnect, Spread: h.servers.spread}
	l.Run(ctx)
	return nil
}

// observeEpoch checks the server's epoch against the fence and records it.
func (h *Client) observeEpoch(e view.Epoch, region string, authenticated bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	marks, foreign, err := h.marks.ObserveEpoch(e, authenticated)
	if err != nil {
		return err
	}
	if foreign {
		h.warnLocked("the control plane's database was replaced: epoch " + e.String())
	}
	if h.marks.Last() != e {
		h.marksGen++
		notify.Signal(h.dirty)
	}
	h.marks = upstreamMarks{marks, region}
	return nil
}

// apply caches a change and delivers the new view. It ignores services that are no longer subscribed.
func (h *Client) apply(c viewdiff.Change) error {
	received, err := h.updateCache(c)
	if received == nil {
		return err
	}
	if h.cfg.Forwarder != nil {
		h.cfg.Forwarder.OnView(received, c)
	}
	h.deliver(c.Service, c.Kind)
	return nil
}

// updateCache applies c and returns the received view, or nil if c was not applied.
func (h *Client) updateCache(c viewdiff.Change) (received *view.Service, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.entries[c.Service]
	if x == nil {
		return nil, nil
	}
	h.decodeLocked(c.Service, x)
	next, err := x.current.Apply(c, h.cfg.Clock().Sub(h.startedAt))
	if err != nil {
		h.rejectedViews++
		h.cfg.OnEvent(Event{Kind: ViewRejected, Service: c.Service, Version: c.To, Reason: err.Error()})
		return nil, err
	}
	h.cfg.OnEvent(Event{Kind: ViewApplied, Service: c.Service, Version: c.To})
	if text := next.NackReason(); text != "" && text != x.current.NackReason() {
		h.warnLocked("the endpoint update for " + c.Service + " was only partially applied: " + text)
		h.cfg.OnEvent(Event{Kind: ViewGuarded, Service: c.Service, Version: c.To, Reason: text})
	}
	x.current, x.rejectReason, x.limitExceeded = next, "", false
	return next.Received(), nil
}
