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

// Config says whose views to hold, where, and from whom. Name, Folder and
// at least one of Controls are required.
type Config struct {
	// Name that the subscriber is known by; its credentials must say the same.
	Name string
	// Session identifies this process; empty means a random one.
	Session string
	// Library and version of the subscriber, shown by the plane.
	Library string
	// Folder that the views are kept in, a file each. Nobody else may write there.
	Folder string
	// Controls are the addresses to subscribe at, tried in turn.
	Controls []string
	// Relays says whether the relays that the plane names are subscribed at too.
	Relays Relays
	// Leader, if set, returns the address of the control-plane leader while the application is
	// connected to it, and otherwise "". The subscription then moves from a relay to that address.
	Leader func() string
	// Passer passes views on; nil for everyone but a relay.
	Passer Passer
	// Dial has the credentials for them.
	Dial []grpc.DialOption
	// Authenticated says whether the control at the other end proved that it
	// is of the plane; nil asks that the transport is private and has integrity.
	Authenticated func(*peer.Peer) bool
	// Calls are how many were made since the start, how many of them failed at an
	// instance, and how many had nowhere to go; nil is not known. It says what
	// became of them while no plane was heard.
	Calls func() (all, failed, unroutable uint64)
	// Jitter returns a number in [0,1); nil means a random one.
	Jitter func() float64
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Log may be nil.
	Log *slog.Logger

	// NameFunc that is known only later; nil is Name.
	NameFunc func() string
	// OnConnect runs on the connection to a control that has welcomed this
	// subscriber, until its stream ends; nil is nothing.
	OnConnect func(context.Context, grpc.ClientConnInterface)
	// Connect to a control, and say when it has taken the connection; nil dials by
	// Dial.
	Connect func(address string, taken func()) (Conn, error)
	// MaxBackoff bounds the back-off between two connections; zero means backoffCap.
	MaxBackoff time.Duration
	// OnEvent is told of what happens; nil tells nobody.
	OnEvent func(Event)
}

// Client holds the views of the services that are wanted: in memory, on disk,
// and up to date. Read [viewcache.HeldService] for what it takes and what not.
type Client struct {
	cfg   Config
	began time.Time
	dirty chan struct{} // something is to be kept
	edit  chan struct{} // what is wanted changed
	ack   chan struct{} // something is to be acknowledged

	// Panics records the panics recovered in the client and its callbacks.
	Panics panics.Recorder

	servers serverList
	conn    connection
	running atomic.Bool
	lock    folderLock // the keeper's own

	// Watch carries the guarded views. A view is acknowledged once all consumers have processed it.
	// Views cached on disk appear after Load or LoadAll.
	Watch    viewwatch.Watch
	delivery sync.Mutex // orders updates to Watch; taken before mu

	mu        sync.Mutex
	wanted    map[string]bool // nil: nobody said yet
	held      map[string]*holding
	marks     upstreamMarks
	keptMarks int             // of marks, how many heeds are on disk
	heeds     int             // how often marks changed
	gone      map[string]bool // :: service → its file is to be removed
	keepErr   error
	refusals  uint64 // views that were not taken
	changed   notify.Broadcast
	notes     []string
}

// holding is what is held of one service.
type holding struct {
	asleep   *dormant // on disk, and not yet asked for: all below are nil; see wakeLocked
	held     *viewcache.HeldService
	kept     *viewcache.HeldService // on disk
	applied  *viewcache.HeldService // who listens was told
	acked    *viewcache.HeldService // on the present stream
	fromDisk *viewcache.HeldService
	refused  string // why the plane does not give its view
	crowded  bool   // it is refused for want of room alone
}

// Open looks at what is on disk; nothing is dialled before Run. Files are
// checked whole, and views worked out of them when they are asked for. A file that
// cannot be read is set aside and said in Status: the error is about cfg alone.
func Open(cfg Config) (*Client, error) {
	if cfg.Name == "" || cfg.Folder == "" || len(cfg.Controls) == 0 {
		return nil, errors.New("cannot open views: a name, a folder and an address of a control are needed")
	}
	cfg.fill()
	h := &Client{
		cfg: cfg, began: cfg.Clock(), dirty: make(chan struct{}, 1), edit: make(chan struct{}, 1), ack: make(chan struct{}, 1),
		held: map[string]*holding{}, gone: map[string]bool{},
	}
	h.servers = serverList{cfg: &h.cfg, dirty: h.dirty, failed: map[string]bool{}}
	h.conn = connection{cfg: &h.cfg, changed: &h.changed}
	if err := os.MkdirAll(cfg.Folder, 0o700); err != nil {
		h.noteLocked("cannot make the folder of the views: " + err.Error())
	}
	h.load()
	return h, nil
}

func (c *Config) fill() {
	c.Session = cmp.Or(c.Session, rand.Text())
	if c.Passer != nil {
		c.OnConnect = c.Passer.Beside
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

// View to pick a service's instances by; nil where none is held. It never waits
// for the plane.
func (h *Client) View(service string) *view.Service {
	_, held := h.newest(service)
	return held.Serving()
}

// Has says whether something is held of a service.
func (h *Client) Has(service string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.held[service]
	return x != nil && !x.bare()
}

// bare says that nothing is held.
func (x *holding) bare() bool { return x.held == nil && x.asleep == nil }

// Want says which services' views are to be held; those of others are dropped,
// from disk too. Until it was called, what is on disk is held.
func (h *Client) Want(services []string) {
	var dropped []string
	defer func() { h.Load(dropped...) }() // after unlocking
	h.mu.Lock()
	defer h.mu.Unlock()
	wanted := make(map[string]bool, len(services))
	for _, s := range services {
		wanted[s] = true
	}
	for s := range h.held {
		if !wanted[s] {
			dropped = append(dropped, s)
			h.dropLocked(s)
		}
	}
	h.addLocked(services)
}

// Add has more services' views held.
func (h *Client) Add(services ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addLocked(services)
}

// Drop has services' views held no more; they are removed from disk too.
func (h *Client) Drop(services ...string) {
	defer h.Load(services...) // after unlocking
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range services {
		h.dropLocked(s)
	}
	notify.Signal(h.edit)
	notify.Signal(h.dirty)
}

// DropBare drops those of the services of which there is no view, and returns
// them.
func (h *Client) DropBare(services ...string) (dropped []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range services {
		if x := h.held[s]; x == nil || x.bare() {
			h.dropLocked(s)
			dropped = append(dropped, s)
		}
	}
	notify.Signal(h.edit)
	notify.Signal(h.dirty)
	return dropped
}

func (h *Client) addLocked(services []string) {
	if h.wanted == nil {
		h.wanted = make(map[string]bool, len(services))
	}
	for _, s := range services {
		if h.wanted[s] = true; h.held[s] == nil {
			h.held[s] = &holding{}
			delete(h.gone, s)
		}
	}
	notify.Signal(h.edit)
	notify.Signal(h.dirty)
}

func (h *Client) dropLocked(service string) {
	if delete(h.wanted, service); h.held[service] != nil {
		delete(h.held, service)
		h.gone[service] = true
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
	services := slices.Sorted(maps.Keys(h.held))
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
	x, held := h.newest(service)
	if held == nil {
		h.Watch.Forget(service)
		return
	}
	// A slow consumer delays neither persistence nor callers that wait for a first view.
	notify.Signal(h.dirty)
	defer h.changed.Notify()
	h.Watch.Deliver(held.Serving(), kind, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		x.applied = held
		h.changed.Notify()
		notify.Signal(h.ack)
	})
}

// newest returns a service's cache entry and its current view, decoding it on first use.
func (h *Client) newest(service string) (*holding, *viewcache.HeldService) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.held[service]
	if x == nil {
		return nil, nil
	}
	h.wakeLocked(service, x)
	return x, x.held
}

// Run subscribes and keeps what comes, until ctx ends. It cannot be called twice
// at a time.
func (h *Client) Run(ctx context.Context) error {
	if !h.running.CompareAndSwap(false, true) {
		return errors.New("cannot run views twice")
	}
	keeping, stop := context.WithCancel(context.WithoutCancel(ctx))
	var keeper sync.WaitGroup
	defer func() { // where what was handed to us panics too: it is called again then
		stop()
		keeper.Wait()
		h.lock.release()
		h.running.Store(false)
	}()
	keeper.Go(func() {
		h.Panics.Restart(keeping, "keeping views", func() { cachefile.FlushLoop(keeping, h.dirty, h.keep) })
	})
	l := reconnect.Loop{Addresses: h.servers.addresses, Jitter: h.cfg.Jitter, MaxBackoff: h.cfg.MaxBackoff, Session: h.caught, OnDisconnect: h.left, Spread: h.servers.spread}
	l.Run(ctx)
	return nil
}

// heed checks the epoch that a leader shows, and keeps it.
func (h *Client) heed(e view.Epoch, region string, authenticated bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	marks, foreign, err := h.marks.Heed(e, authenticated)
	if err != nil {
		return err
	}
	if foreign {
		h.noteLocked("views of another incarnation of the plane are followed: " + e.String())
	}
	if h.marks.Last() != e {
		h.heeds++
		notify.Signal(h.dirty)
	}
	h.marks = upstreamMarks{marks, region}
	return nil
}

// take puts a change into force. Of a service that is wanted no more nothing
// is taken.
func (h *Client) take(c viewdiff.Change) error {
	told, err := h.hold(c)
	if told == nil {
		return err
	}
	if h.cfg.Passer != nil {
		h.cfg.Passer.Told(told, c)
	}
	h.deliver(c.Service, c.Nature)
	return nil
}

// hold is the view as it was told; nil where nothing was taken.
func (h *Client) hold(c viewdiff.Change) (told *view.Service, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.held[c.Service]
	if x == nil {
		return nil, nil
	}
	h.wakeLocked(c.Service, x)
	next, err := x.held.Take(c, h.cfg.Clock().Sub(h.began))
	if err != nil {
		h.refusals++
		h.cfg.OnEvent(Event{Kind: ViewRefused, Service: c.Service, Version: c.To, Why: err.Error()})
		return nil, err
	}
	h.cfg.OnEvent(Event{Kind: ViewTaken, Service: c.Service, Version: c.To})
	if text := next.Objection(); text != "" && text != x.held.Objection() {
		h.noteLocked("the view of " + c.Service + " is not picked by as it was sent: " + text)
		h.cfg.OnEvent(Event{Kind: ViewGuarded, Service: c.Service, Version: c.To, Why: text})
	}
	x.held, x.refused, x.crowded = next, "", false
	return next.Told(), nil
}
