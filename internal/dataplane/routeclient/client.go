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

// Config says what to hold, where, and from whom. Name, Path and at
// least one of Controls are required.
type Config struct {
	// Name that the follower is known by; its credentials must say the same.
	Name string
	// Session identifies this process; empty means a random one.
	Session string
	// PollAddress is where hosts dial it; PublicAddress is where requests come.
	PollAddress, PublicAddress string
	// Library and version of the follower, shown by the plane.
	Library string
	// Path of the file that the table is kept in. Nobody else may write it.
	Path string
	// Controls are the addresses to follow, tried in turn.
	Controls []string
	// Dial has the credentials for them.
	Dial []grpc.DialOption
	// Polled, when set, says which hosts poll the follower, in a stable order:
	// told with each beat.
	Polled func() []string
	// Waiting, when set, says how many requests wait at the follower, by
	// service: told with each beat.
	Waiting func() map[string]int
	// Refuse says why an entry cannot be served; nil means view.Route.Check.
	Refuse func(routetable.Route) error
	// Authenticated says whether the control at the other end proved that it
	// is of the plane; nil asks that the transport is private and has integrity.
	Authenticated func(*peer.Peer) bool
	// Jitter returns a number in [0,1); nil means a random one.
	Jitter func() float64
	// Log may be nil.
	Log *slog.Logger
}

// Client holds the route table: in memory, on disk, and up to date.
type Client struct {
	cfg      Config
	table    atomic.Pointer[routetable.Table]
	dirty    chan struct{} // something is to be kept
	ack      chan struct{} // something is to be acknowledged
	goodbyes chan *goodbye
	running  atomic.Bool

	mu        sync.Mutex
	held      *routetable.Held
	applied   *routetable.Held // all OnChange hooks have returned
	kept      *routetable.Held // on disk
	keepErr   error
	writes    int // files written whole
	attempted notify.Broadcast
	changed   notify.Broadcast
	hooks     []*func(*routetable.Table) // of OnChange
	askFull   bool                       // what is held fits no delta
	show      string                     // incarnation whose epoch hello shows; empty means the last heard
	connected string                     // the control that is followed; empty means none
	heard     time.Time
	away      logthrottle.Outage
	fromDisk  *routetable.Table // told by the file, not by a control
	notes     []string
}

// Open loads what is on disk; nothing is dialled before Run. A file that
// cannot be read is set aside and said in Status: the error is about cfg alone.
func Open(cfg Config) (*Client, error) {
	if cfg.Name == "" || cfg.Path == "" || len(cfg.Controls) == 0 {
		return nil, errors.New("cannot open a holder: a name, a path and an address of a control are needed")
	}
	cfg.fill()
	h := &Client{
		cfg: cfg, dirty: make(chan struct{}, 1), ack: make(chan struct{}, 1), goodbyes: make(chan *goodbye),
	}
	if err := os.MkdirAll(filepath.Dir(cfg.Path), 0o700); err != nil {
		h.noteLocked("cannot make the folder of the table: " + err.Error())
	}
	var snapshot routetable.Snapshot
	loaded := tableFile.Load(cfg.Path, &snapshot)
	for _, n := range loaded.Warnings {
		h.noteLocked(n)
	}
	if loaded.Found {
		for i, r := range snapshot.Routes {
			snapshot.Routes[i] = wire.ReparseRoute(r)
		}
		h.held = routetable.Restore(snapshot, cfg.Refuse)
		h.kept, h.heard, h.fromDisk = h.held, loaded.ModTime, h.held.Told()
		h.table.Store(h.held.Serving())
	}
	return h, nil
}

func (c *Config) fill() {
	c.Session = cmp.Or(c.Session, rand.Text())
	if c.Refuse == nil {
		c.Refuse = routetable.Route.Check
	}
	if c.Authenticated == nil {
		c.Authenticated = reconnect.IsSecure
	}
	if c.Jitter == nil {
		c.Jitter = mathrand.Float64
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
}

// Table is the table in force; nil when none was ever held. It never waits.
func (h *Client) Table() *routetable.Table { return h.table.Load() }

// Changed is closed at the next change of Table or of Status, ages apart.
func (h *Client) Changed() <-chan struct{} { return h.changed.Wait() }

// Run follows the plane and keeps what it says, until ctx ends or a goodbye was
// taken; both give nil. It can be called once.
func (h *Client) Run(ctx context.Context) error {
	if !h.running.CompareAndSwap(false, true) {
		return errors.New("cannot run a holder twice")
	}
	h.apply(h.snapshot())
	keeping, stop := context.WithCancel(context.WithoutCancel(ctx))
	var keeper sync.WaitGroup
	keeper.Go(func() { cachefile.FlushLoop(keeping, h.dirty, h.keep) })
	h.followLoop(ctx)
	stop()
	keeper.Wait()
	return nil
}

func (h *Client) snapshot() *routetable.Held {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.held
}

// OnChange has f called with each later table, in order, one at a time, before
// it is acknowledged as served. cancel ends the calls, but for one under way.
// Run begins by calling it with the table from disk, if it was registered by then.
func (h *Client) OnChange(f func(*routetable.Table)) (cancel func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	hook := &f
	h.hooks = append(slices.Clone(h.hooks), hook)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.hooks = slices.DeleteFunc(slices.Clone(h.hooks), func(other *func(*routetable.Table)) bool { return other == hook })
	}
}

// apply puts a held state into force: in memory first, so that whoever begins
// to listen meanwhile reads it; then those who listen; then it is acknowledged.
func (h *Client) apply(held *routetable.Held) {
	t := held.Serving()
	h.table.Store(t)
	h.mu.Lock()
	hooks, fresh := h.hooks, h.applied.Serving() != t
	h.changed.Notify()
	h.mu.Unlock()
	for _, f := range hooks {
		if fresh {
			(*f)(t)
		}
	}
	h.mu.Lock()
	h.applied = held
	h.changed.Notify()
	h.mu.Unlock()
	notify.Signal(h.dirty)
	notify.Signal(h.ack)
}

// followLoop follows one control after the other until ctx ends or goodbye was
// said.
func (h *Client) followLoop(ctx context.Context) {
	l := reconnect.Loop{Addresses: func() []string { return h.cfg.Controls }, Jitter: h.cfg.Jitter, Session: h.session, OnDisconnect: h.left}
	l.Run(ctx)
}

// left says why a control is followed no more, and remembers what the next
// hello must say differently.
func (h *Client) left(ctx context.Context, address string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.connected != "" {
		h.connected = ""
		h.changed.Notify()
	}
	if ctx.Err() != nil {
		return
	}
	if now := time.Now(); h.away.Failed(now) {
		h.cfg.Log.Info("not connected to a control", "control", address, "error", err, "for", h.away.For(now).Round(time.Second))
	}
	if errors.Is(err, viewdiff.ErrBase) || errors.Is(err, viewdiff.ErrDigest) {
		h.askFull = true
	}
	for _, rule := range []error{
		viewdiff.ErrBase, viewdiff.ErrDigest, viewdiff.ErrMalformed, fence.ErrOlderEpoch, fence.ErrLeft,
		fence.ErrOlderVersion, fence.ErrRivalEpoch, fence.ErrUnauthenticated,
	} {
		if errors.Is(err, rule) {
			h.noteLocked(fmt.Sprintf("control %s: %v", address, err))
		}
	}
}

// heed checks the epoch of a control that welcomes this follower.
func (h *Client) heed(ctx context.Context, e view.Epoch, rules routetable.Rules) error {
	h.mu.Lock()
	before := h.held
	next, taken, err := before.Heed(e, rules)
	h.show = ""
	if err != nil {
		h.show = e.Incarnation
		h.mu.Unlock()
		return err
	}
	h.held = next
	if h.applied == before {
		h.applied = next
	}
	h.report(taken, e)
	h.mu.Unlock()
	if next != before {
		h.awaitKept(ctx, next)
	}
	return nil
}

// take puts a delta into force.
func (h *Client) take(d routetable.Delta, rules routetable.Rules) error {
	h.mu.Lock()
	next, taken, err := h.held.Take(d, rules)
	if err != nil {
		h.mu.Unlock()
		return err
	}
	h.held, h.askFull = next, false
	h.report(taken, d.Epoch)
	h.mu.Unlock()
	h.apply(next)
	return nil
}

// report says what a person should know; the lock is held.
func (h *Client) report(taken routetable.Taken, e view.Epoch) {
	if taken.Foreign {
		h.noteLocked(fmt.Sprintf("another incarnation of the plane is followed: %s", e))
	}
	if n := len(taken.Orphaned); n > 0 {
		some := taken.Orphaned[:min(n, 10)]
		h.noteLocked(fmt.Sprintf("%d services are absent without a tombstone and stay served: %v", n, slices.Clone(some)))
	}
}
