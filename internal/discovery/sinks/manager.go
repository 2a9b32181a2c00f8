// Package sinks stores the configured sinks, and runs a reconciler for each of them on the leader.
package sinks

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
)

// Config configures a Manager.
type Config struct {
	Store *table.DB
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

// Manager configures sinks and reports their state. It is safe for concurrent use.
type Manager struct {
	cfg  Config
	term leader.Local[term]
}

// New returns a Manager that is idle until its replica leads.
func New(cfg Config) *Manager {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Manager{cfg: cfg}
}

const deleteRetryDelay = time.Second

// Lead implements [leader.Component]. It must precede the publication of views, because planned stops
// wait for the sinks only once it has returned.
func (m *Manager) Lead(l *leader.Term) {
	t := &term{cfg: m.cfg, ctx: l.Context(), leader: l, running: map[string]*runner{}}
	t.apply(l.Snapshot())
	m.term.Set(l, t)
	l.Go(func(ctx context.Context) {
		for s := range l.Tables().Changes(ctx, Kind) {
			t.apply(s)
		}
		t.reloadMu.Lock()
		defer t.reloadMu.Unlock()
		for _, r := range t.runners() {
			r.stop()
		}
	})
}

// term runs the sinks during one period of leadership.
type term struct {
	cfg    Config
	ctx    context.Context
	leader *leader.Term

	reloadMu sync.Mutex // serializes starting and stopping runners
	loadedAt uint64     // the sequence of the snapshot that the runners match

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

// runners returns the running sinks, sorted by name. t may be nil.
func (t *term) runners() []*runner {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.running), func(a, b *runner) int { return cmp.Compare(a.Name, b.Name) })
}

// reload applies this replica's latest writes, unless the tables lag.
func (t *term) reload() {
	if s, err := t.leader.Sync(t.ctx); err == nil {
		t.apply(s)
	}
}

// apply makes the runners match the records in s, unless they match a newer snapshot.
func (t *term) apply(s *table.Snapshot) {
	t.reloadMu.Lock()
	defer t.reloadMu.Unlock()
	if t.ctx.Err() != nil || s.Sequence() < t.loadedAt {
		return
	}
	next := map[string]*runner{}
	for r := range table.All(s, Kind, "") {
		if next[r.Name] = t.running[r.Name]; next[r.Name] == nil || next[r.Name].Version != r.Version {
			next[r.Name] = t.startRunner(r, t.running[r.Name])
		}
	}
	for name, r := range t.running {
		if next[name] == nil {
			r.stop()
		}
	}
	t.mu.Lock()
	t.running, t.loadedAt = next, s.Sequence()
	t.mu.Unlock()
}

// startRunner starts a sink in place of previous, which may be nil. The new reconciler subscribes
// before the old one stops, so that no planned stop passes in between.
func (t *term) startRunner(rec record, previous *runner) *runner {
	ctx, cancel := context.WithCancel(t.ctx)
	r := &runner{record: rec, destination: t.cfg.destinationOf(rec.Value.Spec), cancel: cancel, done: make(chan struct{})}
	r.reconciler = sink.New(sink.Config{
		Name: rec.Name, Service: rec.Value.Spec.GetService(), Feed: t.cfg.Feed, Acks: t.cfg.Acks, Removing: rec.Value.Deleting,
		Delay:    cmp.Or(rec.Value.Spec.GetDelay().AsDuration(), r.destination.Delay),
		Interval: cmp.Or(rec.Value.Spec.GetInterval().AsDuration(), r.destination.Interval),
		Open: func(ctx context.Context) (sink.Driver, error) {
			return r.destination.Open(ctx, sink.NewOwner(t.cfg.Region, rec.Name), ledger{t.cfg.Store, t.leader, rec})
		},
		CheckLeader: t.checkLeader, Log: t.cfg.Log.With("sink", rec.Name),
	})
	if previous != nil {
		previous.stop()
	}
	go func() {
		defer close(r.done)
		if r.reconciler.Run(ctx) {
			for deleteRecord(ctx, t.leader, rec) != nil && retry.Sleep(ctx, deleteRetryDelay) {
			}
		}
	}()
	return r
}

// destinationOf returns a stored sink's destination. If the record is invalid, opening it fails.
func (c Config) destinationOf(spec *pb.SinkSpec) Destination {
	d, err := c.NewDestination(spec)
	if err == nil {
		return d
	}
	return Destination{Interval: time.Minute, Open: func(context.Context, sink.Owner, sink.Ledger) (sink.Driver, error) {
		return nil, remote.Errorf(remote.Misconfigured, "apply the sink again", "the stored configuration is invalid: %w", err)
	}}
}

// checkLeader keeps a replica that was paused and deposed from writing its old views.
func (t *term) checkLeader(ctx context.Context) (err error) {
	if t.cfg.SharedStore {
		err = t.leader.Confirm(ctx)
	}
	return err
}
