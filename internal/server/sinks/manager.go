// Package sinks stores the configured sinks, and runs a reconciler for each of them on the leader.
package sinks

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/sink"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/remote"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Config configures a Manager.
type Config struct {
	Store store.Store
	// SharedStore is set if another replica could become the leader.
	SharedStore bool
	Region      string
	Feed        *sink.Feed
	Acks        *acks.Tracker
	// NewDestination validates the type-specific part of spec, without contacting the destination.
	NewDestination func(spec *pb.SinkSpec) (Destination, error)
	Log            *slog.Logger // optional
}

// Destination is the system to which a sink writes.
type Destination struct {
	Type, ID string
	// Delay and Interval are the defaults for the spec's fields.
	Delay, Interval time.Duration
	Open            func(context.Context, sink.Owner, sink.Ledger) (sink.Driver, error)
}

// Leader is one replica's period as leader.
type Leader interface {
	// Apply commits a transaction, unless leadership was lost.
	Apply(context.Context, store.Transaction) (uint64, error)
	// LastChange returns a number that grows whenever a stored document of the given kinds changes.
	LastChange(kinds ...string) uint64
}

// Manager configures sinks and reports their state. It is safe for concurrent use.
type Manager struct {
	cfg  Config
	term atomic.Pointer[term] // nil unless this replica leads
}

// New returns a Manager that is idle until Start is called.
func New(cfg Config) *Manager {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Manager{cfg: cfg}
}

// reloadInterval is the time between checks for writes whose result was not known to their callers.
const reloadInterval = time.Second

// Start runs the sinks until ctx is done, and returns a function that waits for them to stop. Call it
// before views are published: planned stops wait for the sinks only once it has returned.
func (m *Manager) Start(ctx context.Context, l Leader) (wait func()) {
	t := &term{cfg: m.cfg, ctx: ctx, leader: l, running: map[string]*runner{}}
	for !t.reload() && retry.Sleep(ctx, reloadInterval) {
	}
	m.term.Store(t)
	var running sync.WaitGroup
	running.Go(func() {
		defer m.term.Store(nil)
		t.run()
	})
	return running.Wait
}

func (m *Manager) leading() (*term, error) {
	if t := m.term.Load(); t != nil && t.ctx.Err() == nil {
		return t, nil
	}
	return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "sinks are unavailable: this server is not the leader or is still starting")
}

// term runs the sinks during one period of leadership.
type term struct {
	cfg      Config
	ctx      context.Context
	leader   Leader
	reloaded notify.Broadcast

	reloadMu sync.Mutex // serializes starting and stopping runners
	loadedAt uint64     // Leader.LastChange before the last successful reload

	mu      sync.Mutex
	running map[string]*runner // by name
}

// runner is a reconciler for one version of a sink's record.
type runner struct {
	record
	destination Destination
	reconciler  *sink.Reconciler
	cancel      context.CancelFunc
	done        chan struct{}
}

func (r *runner) stop() {
	r.cancel()
	<-r.done
}

func (t *term) run() {
	for retry.Sleep(t.ctx, reloadInterval) {
		t.reloadMu.Lock()
		stale := t.loadedAt != t.leader.LastChange(Kind)
		t.reloadMu.Unlock()
		if stale {
			t.reload()
		}
	}
	t.reloadMu.Lock()
	defer t.reloadMu.Unlock()
	for _, r := range t.runners() {
		r.stop()
	}
}

// runners returns the running sinks, sorted by name. t may be nil.
func (t *term) runners() []*runner {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.running), func(a, b *runner) int { return cmp.Compare(a.name, b.name) })
}

// reload makes the runners match the stored records. It returns false if they cannot be read.
func (t *term) reload() bool {
	t.reloadMu.Lock()
	defer t.reloadMu.Unlock()
	at := t.leader.LastChange(Kind)
	docs, _, err := t.cfg.Store.List(t.ctx, store.Query{Kind: Kind})
	if t.ctx.Err() != nil {
		return false
	}
	if err != nil {
		t.cfg.Log.Warn("cannot load the sinks; will retry", "error", err)
		return false
	}
	next := map[string]*runner{}
	for _, d := range docs {
		if next[d.Name] = t.running[d.Name]; next[d.Name] == nil || next[d.Name].version != d.Version {
			next[d.Name] = t.startRunner(decode(d), t.running[d.Name])
		}
	}
	for name, r := range t.running {
		if next[name] == nil {
			r.stop()
		}
	}
	t.mu.Lock()
	t.running, t.loadedAt = next, at
	t.mu.Unlock()
	t.reloaded.Notify()
	return true
}

// startRunner starts a sink in place of previous, which may be nil. The new reconciler subscribes
// before the old one stops, so that no planned stop passes in between.
func (t *term) startRunner(rec record, previous *runner) *runner {
	ctx, cancel := context.WithCancel(t.ctx)
	r := &runner{record: rec, destination: t.destinationOf(rec), cancel: cancel, done: make(chan struct{})}
	r.reconciler = sink.New(sink.Config{
		Name: rec.name, Service: rec.spec.GetService(), Feed: t.cfg.Feed, Acks: t.cfg.Acks, Removing: rec.Removing,
		Delay:    cmp.Or(rec.spec.GetDelay().AsDuration(), r.destination.Delay),
		Interval: cmp.Or(rec.spec.GetInterval().AsDuration(), r.destination.Interval),
		Open: func(ctx context.Context) (sink.Driver, error) {
			return r.destination.Open(ctx, sink.NewOwner(t.cfg.Region, rec.name), ledger{t.cfg.Store, t.leader, rec})
		},
		CheckLeader: t.checkLeader, Log: t.cfg.Log.With("sink", rec.name),
	})
	if previous != nil {
		previous.stop()
	}
	go func() {
		defer close(r.done)
		if r.reconciler.Run(ctx) {
			for rec.delete(ctx, t.leader) != nil && retry.Sleep(ctx, reloadInterval) {
			}
		}
	}()
	return r
}

// destinationOf returns a stored sink's destination. If the record is invalid, opening it fails.
func (t *term) destinationOf(rec record) Destination {
	d, err := t.cfg.NewDestination(rec.spec)
	if err == nil {
		return d
	}
	return Destination{Interval: time.Minute, Open: func(context.Context, sink.Owner, sink.Ledger) (sink.Driver, error) {
		return nil, remote.Errorf(remote.Misconfigured, "add the sink again", "the stored configuration is invalid: %w", err)
	}}
}

// checkLeader keeps a replica that was paused and deposed from writing its old views.
func (t *term) checkLeader(ctx context.Context) (err error) {
	if t.cfg.SharedStore {
		_, err = t.leader.Apply(ctx, store.Transaction{})
	}
	return err
}
