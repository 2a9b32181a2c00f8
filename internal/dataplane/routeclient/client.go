// Package routeclient keeps a gateway's route table up to date, in memory and on disk.
package routeclient

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/internal/dataplane/reconnect"
	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Client. Name, Path and Servers are required.
type Config struct {
	// Name is the gateway's name, which must match its certificate.
	Name string
	// Session identifies this process; empty means a random one.
	Session string
	// HostAddress accepts connections from hosts, and PublicAddress accepts user requests.
	HostAddress, PublicAddress string
	// Library is the client software and version, for status output.
	Library string
	// Path is the route table's cache file, which no other process may write.
	Path string
	// Servers lists the control-plane addresses, which are tried in turn.
	Servers []string
	// Dial must include transport credentials.
	Dial []grpc.DialOption
	// ConnectedHosts, if set, returns the gateway's hosts in a stable order, for heartbeats.
	ConnectedHosts func() []string
	// Waiting, if set, returns the number of queued requests per service, for heartbeats.
	Waiting func() map[string]int
	// Validate rejects routes that cannot be served. The default is routetable.Route.Validate.
	Validate func(routetable.Route) error
	// Authenticated reports whether the server is trusted. The default is reconnect.IsSecure.
	Authenticated func(*peer.Peer) bool
	// Log may be nil.
	Log *slog.Logger
}

// Client receives the route table from the control plane and caches it.
type Client struct {
	cfg        Config
	table      atomic.Pointer[routetable.Table]
	dirty      chan struct{} // requests a write to disk
	ack        chan struct{} // requests an acknowledgement
	deregister chan *deregistration
	running    atomic.Bool

	mu               sync.Mutex
	cache            *routetable.Cache
	applied          *routetable.Cache // all OnChange hooks have returned
	persisted        *routetable.Cache
	persistErr       error
	writes           int              // successful writes
	attempted        notify.Broadcast // after each attempt to write to disk
	changed          notify.Broadcast
	hooks            []*func(*routetable.Table) // registered by OnChange
	needFull         bool                       // a delta did not match the cached table
	helloIncarnation string                     // store whose epoch is sent on connecting; empty means the latest
	connected        string                     // the server's address; empty while disconnected
	lastSeen         time.Time
	outageLog        logthrottle.Throttle
	fromDisk         *routetable.Table // the table loaded by Open
	warnings         []string
}

// Open loads the persisted table without connecting. It fails only if cfg is invalid. A corrupt file
// is renamed and reported in Status.
func Open(cfg Config) (*Client, error) {
	if cfg.Name == "" || cfg.Path == "" || len(cfg.Servers) == 0 {
		return nil, errors.New("cannot open the route client: Name, Path and Servers are required")
	}
	cfg.setDefaults()
	c := &Client{
		cfg: cfg, dirty: make(chan struct{}, 1), ack: make(chan struct{}, 1), deregister: make(chan *deregistration),
	}
	if err := os.MkdirAll(filepath.Dir(cfg.Path), 0o700); err != nil {
		c.warnLocked("cannot create the route cache directory: " + err.Error())
	}
	var snapshot routetable.Snapshot
	loaded := tableFile.Load(cfg.Path, &snapshot)
	for _, n := range loaded.Warnings {
		c.warnLocked(n)
	}
	if loaded.Found {
		for i, r := range snapshot.Routes {
			snapshot.Routes[i] = wire.ReparseRoute(r)
		}
		c.cache = routetable.Restore(snapshot, cfg.Validate)
		c.persisted, c.lastSeen, c.fromDisk = c.cache, loaded.ModTime, c.cache.Received()
		c.table.Store(c.cache.Serving())
	}
	return c, nil
}

func (c *Config) setDefaults() {
	c.Session = cmp.Or(c.Session, rand.Text())
	if c.Validate == nil {
		c.Validate = routetable.Route.Validate
	}
	if c.Authenticated == nil {
		c.Authenticated = reconnect.IsSecure
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
}

// Table returns the active table, or nil if there is none. It does not block.
func (c *Client) Table() *routetable.Table { return c.table.Load() }

// Changed returns a channel that is closed when Table or Status, except Age, next changes.
func (c *Client) Changed() <-chan struct{} { return c.changed.Wait() }

// Run receives and persists tables until ctx is done or Deregister succeeds, and then returns nil. It
// can be called only once.
func (c *Client) Run(ctx context.Context) error {
	if !c.running.CompareAndSwap(false, true) {
		return errors.New("the route client was already started")
	}
	c.activate(c.snapshot())
	flushCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var flusher sync.WaitGroup
	flusher.Go(func() { cachefile.FlushLoop(flushCtx, c.dirty, c.persist) })
	servers := func() []string { return c.cfg.Servers }
	reconnect.Loop{Addresses: servers, Jitter: mathrand.Float64, Session: c.session, OnDisconnect: c.onDisconnect}.Run(ctx)
	stop()
	flusher.Wait()
	return nil
}

func (c *Client) snapshot() *routetable.Cache {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cache
}

// OnChange calls f sequentially with each new table, before the table is acknowledged. If f is
// registered before Run, it first receives the persisted table. cancel does not wait for a call in
// progress.
func (c *Client) OnChange(f func(*routetable.Table)) (cancel func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	hook := &f
	c.hooks = append(slices.Clone(c.hooks), hook)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.hooks = slices.DeleteFunc(slices.Clone(c.hooks), func(other *func(*routetable.Table)) bool { return other == hook })
	}
}

// activate makes cache's route table current, calls the OnChange callbacks and then acknowledges the
// table. It is made current first so that code calling OnChange concurrently can read it.
func (c *Client) activate(cache *routetable.Cache) {
	t := cache.Serving()
	c.table.Store(t)
	c.mu.Lock()
	hooks, fresh := c.hooks, c.applied.Serving() != t
	c.changed.Notify()
	c.mu.Unlock()
	for _, f := range hooks {
		if fresh {
			(*f)(t)
		}
	}
	c.mu.Lock()
	c.applied = cache
	c.changed.Notify()
	c.mu.Unlock()
	notify.Signal(c.dirty)
	notify.Signal(c.ack)
}

// onDisconnect logs why a stream closed, and requests a full table next time if a delta did not
// apply.
func (c *Client) onDisconnect(ctx context.Context, address string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connected != "" {
		c.connected = ""
		c.changed.Notify()
	}
	if ctx.Err() != nil {
		return
	}
	if now := time.Now(); c.outageLog.Failed(now) {
		c.cfg.Log.Info("not receiving route updates; reconnecting", "server", address, "error", err, "downtime", c.outageLog.Downtime(now).Round(time.Second))
	}
	if errors.Is(err, viewdiff.ErrBase) || errors.Is(err, viewdiff.ErrDigest) {
		c.needFull = true
	}
	for _, rule := range []error{
		viewdiff.ErrBase, viewdiff.ErrDigest, viewdiff.ErrMalformed, fence.ErrOlderEpoch, fence.ErrFormerIncarnation,
		fence.ErrOlderVersion, fence.ErrEpochConflict, fence.ErrUnauthenticated,
	} {
		if errors.Is(err, rule) {
			c.warnLocked(fmt.Sprintf("rejected a route update from %s: %v", address, err))
		}
	}
}

// observeEpoch records the server's epoch (leader term), and fails if it is an outdated leader's. If
// the epoch is new, it waits briefly for it to be written to disk.
func (c *Client) observeEpoch(ctx context.Context, e view.Epoch, opts routetable.ApplyOptions) error {
	c.mu.Lock()
	before := c.cache
	next, result, err := before.ObserveEpoch(e, opts)
	c.helloIncarnation = ""
	if err != nil {
		c.helloIncarnation = e.Incarnation
		c.mu.Unlock()
		return err
	}
	c.cache = next
	if c.applied == before {
		c.applied = next
	}
	c.warnResultLocked(result, e)
	c.mu.Unlock()
	if next != before {
		c.awaitPersisted(ctx, next)
	}
	return nil
}

// applyDelta updates the cache and activates the resulting table.
func (c *Client) applyDelta(d routetable.Delta, opts routetable.ApplyOptions) error {
	c.mu.Lock()
	next, result, err := c.cache.Apply(d, opts)
	if err != nil {
		c.mu.Unlock()
		return err
	}
	c.cache, c.needFull = next, false
	c.warnResultLocked(result, d.Epoch)
	c.mu.Unlock()
	c.activate(next)
	return nil
}

// warnResultLocked warns if an update came from a new store, or omitted routes still being served.
func (c *Client) warnResultLocked(result routetable.ApplyResult, e view.Epoch) {
	if result.NewIncarnation {
		c.warnLocked(fmt.Sprintf("the control plane's database was replaced (epoch %s)", e))
	}
	if n := len(result.Orphaned); n > 0 {
		some := result.Orphaned[:min(n, 10)]
		c.warnLocked(fmt.Sprintf("still serving %d services that are missing from the route table but were not deleted: %v", n, some))
	}
}
