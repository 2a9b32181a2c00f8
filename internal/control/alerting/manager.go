// Package alerting tracks which alerts are firing, and delivers them to chat, mail, Alertmanager and webhooks. It
// runs on the leader, and evaluates alerts periodically only while a receiver exists.
package alerting

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	evaluationInterval = 5 * time.Second
	failingAfter       = time.Minute
	// storeTimeout is how long notifications wait for their episodes to be stored. They are sent even if
	// that fails, because the store may be the problem that they report.
	storeTimeout       = 2 * time.Second
	maxWritesPerCommit = 256
	// startWait is how long a request waits for a new leader to load its state.
	startWait = 3 * time.Second
)

// Config configures a Manager.
type Config struct {
	Store   store.Store
	Keyring *keyring.Keyring
	Region  string
	// Observe returns the conditions that hold: all, or those that concern a service. ok is false if
	// some are not known yet.
	Observe func(service string) (alerts []Alert, ok bool)
	// Releases returns what is true of each service's releases at present, without owners. OwnerOf returns a service's, or "".
	// If they are nil, no release is reported.
	Releases func() []Alert
	OwnerOf  func(service string) string
	// Watched reports whether a service's revision has traffic, and may still be found to have regressed. It is optional.
	Watched   func(service, revision string) bool
	Transport http.RoundTripper // optional, for tests
	Log       *slog.Logger      // optional
}

// Manager lists alerts, configures receivers and delivers to them. It is safe for concurrent use.
type Manager struct {
	cfg  Config
	term leader.Local[term]
}

// New returns a Manager that is idle until its replica leads.
func New(cfg Config) *Manager {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Manager{cfg: cfg}
}

// Lead implements [leader.Component].
func (m *Manager) Lead(l *leader.Term) {
	t := &term{cfg: m.cfg, ctx: l.Context(), leader: l, wake: make(chan struct{}, 1), tracker: tracker{}, outboxes: map[string]*outbox{}}
	t.restore(l.Snapshot())
	m.term.Set(l, t)
	l.Go(func(ctx context.Context) {
		defer t.stop()
		ticker := time.NewTicker(evaluationInterval)
		defer ticker.Stop()
		for {
			t.step()
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			case <-t.wake:
			}
		}
	})
}

// await polls until ready returns true. It fails after startWait.
func await(ctx context.Context, ready func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	if !retry.Until(ctx, 20*time.Millisecond, ready) {
		return errcode.New(errcode.Unavailable, "retry in a few seconds", "alerts are unavailable: this server is not the leader or is still starting")
	}
	return nil
}

func (m *Manager) leading(ctx context.Context) (t *term, err error) {
	err = await(ctx, func() bool {
		t = m.term.Load()
		return t != nil
	})
	return t, err
}

// List is like Current, but waits briefly for a complete result, and fails without one.
func (m *Manager) List(ctx context.Context, service string) (out []Status, err error) {
	if _, err := m.leading(ctx); err != nil {
		return nil, err
	}
	err = await(ctx, func() (complete bool) { out, complete = m.Current(service); return complete })
	return out, err
}

// Current returns all alerts or, if service is not empty, its own and those of the cluster that can affect
// it. The most severe come first. Everything that shows alerts calls it, so that they all agree. complete
// is false unless this replica leads and has loaded its state.
func (m *Manager) Current(service string) (out []Status, complete bool) {
	observed, complete := m.cfg.Observe(service)
	current, now := tracker{}, time.Now()
	current.observe(observed, now)
	if t := m.term.Load(); t != nil {
		if out, tracking := t.statuses(current, service); tracking {
			return out, true
		}
	}
	out = current.statuses()
	for i := range out {
		if s := &out[i]; s.Since.Equal(now) { // its component does not record when it began
			s.Since, s.Firing = time.Time{}, true
		}
	}
	return out, complete
}

// WithSince returns alerts of the cluster with the times at which they were first observed, where those are missing.
func (m *Manager) WithSince(alerts condition.Alerts) condition.Alerts {
	t := m.term.Load()
	if t == nil {
		return alerts
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	alerts = slices.Clone(alerts)
	for i, a := range alerts {
		if x := t.tracker[Alert{Alert: a}.conditionKey()]; x != nil {
			alerts[i].Since = cmp.Or(a.Since, x.Since)
		}
	}
	return alerts
}

// term tracks and delivers alerts during one period of leadership.
type term struct {
	cfg    Config
	ctx    context.Context
	leader *leader.Term
	wake   chan struct{}

	// stepMu serializes evaluations and reloads. It is held during store operations, but never while
	// waiting for a receiver. Changing tracker or outboxes needs both locks, and reading them either.
	stepMu   sync.Mutex
	loaded   table.Position // that the outboxes match
	obsolete []string       // stored episodes to delete
	releases releaseLog

	mu             sync.Mutex
	tracker        tracker
	outboxes       map[string]*outbox // by receiver
	tracking       bool               // tracker is up to date
	unrouted       int                // deliverable alerts without a receiver
	evaluationTime time.Duration
}

// restore loads the receivers and the episodes of earlier leaders.
func (t *term) restore(s *table.Snapshot) {
	docs, _, _ := s.List(t.ctx, store.Query{Kind: KindEpisode.Name})
	episodes := map[string][]*episode{} // by receiver
	for _, d := range docs {
		e := &episode{name: d.Name}
		if json.Unmarshal(d.Body, e) != nil {
			e = &episode{name: d.Name} // belongs to no receiver, so it is deleted
		}
		e.alertID = e.Alert.ID()
		episodes[e.Receiver] = append(episodes[e.Receiver], e)
	}
	t.reload(s, episodes)
	for name, list := range episodes {
		if t.outboxes[name] == nil {
			for _, e := range list {
				t.obsolete = append(t.obsolete, e.name)
			}
		}
	}
}

// reload makes the outboxes match the stored receivers. New outboxes resume the given episodes.
func (t *term) reload(s *table.Snapshot, episodes map[string][]*episode) {
	if t.ctx.Err() != nil || !s.ChangedSince(t.loaded, KindReceiver) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	removed := t.outboxes
	t.outboxes, t.loaded = map[string]*outbox{}, s.Position()
	for d := range table.All(s, KindReceiver, "") {
		o := removed[d.Name]
		if delete(removed, d.Name); o == nil {
			o = &outbox{log: t.cfg.Log.With("receiver", d.Name), episodes: episodes[d.Name]}
			for _, e := range o.episodes {
				if !e.resolved() {
					t.tracker.restore(e.Alert)
				}
			}
		}
		if t.outboxes[d.Name] = o; o.receiver == nil || o.receiver.version != d.Version {
			o.start(t.ctx, newReceiver(t.cfg, d))
		}
	}
	for _, o := range removed {
		o.stop()
		for _, e := range o.episodes {
			t.obsolete = append(t.obsolete, e.name)
		}
	}
	if len(t.outboxes) == 0 {
		clear(t.tracker)
		t.tracking, t.unrouted, t.releases = false, 0, releaseLog{}
	}
}

// applyReceivers applies a change of receivers without waiting for the next evaluation.
func (t *term) applyReceivers() {
	t.stepMu.Lock()
	defer t.stepMu.Unlock()
	t.reload(t.leader.Snapshot(), nil)
	notify.Signal(t.wake)
}

func (t *term) stop() {
	t.stepMu.Lock()
	defer t.stepMu.Unlock()
	for _, o := range t.outboxes {
		o.stop()
	}
}

// step evaluates the alerts, stores the changes, and then lets the outboxes send them.
func (t *term) step() {
	t.stepMu.Lock()
	defer t.stepMu.Unlock()
	t.reload(t.leader.Snapshot(), nil)
	if len(t.outboxes) > 0 {
		t.evaluate()
	}
	if err := t.storeEpisodes(); err != nil && t.ctx.Err() == nil {
		t.cfg.Log.Warn("cannot store the firing alerts; they are delivered nevertheless", "error", err)
	}
	for _, o := range t.outboxes {
		o.release()
	}
}

func (t *term) evaluate() {
	now := time.Now()
	observed, ok := t.cfg.Observe("")
	if !ok || t.ctx.Err() != nil { // components report nothing once the term has ended
		return
	}
	for _, a := range failingAlerts(t.receivers()) {
		observed = append(observed, Alert{Alert: a})
	}
	t.announceReleases(now)
	suspicions := t.tracker.openSuspicions(t.cfg.Watched, now)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, x := range suspicions {
		x.keepUntil = now.Add(resolveDelay)
	}
	t.tracker.observe(observed, now)
	t.tracker.sharePages(now)
	routed, unrouted := route(t.tracker.deliverable(), t.outboxes)
	for name, o := range t.outboxes {
		t.obsolete = append(t.obsolete, o.update(routed[name], now)...)
	}
	t.tracking, t.unrouted, t.evaluationTime = true, unrouted, time.Since(now)
}

// storeEpisodes writes the episodes that have changed, and deletes those that are over.
func (t *term) storeEpisodes() error {
	var pending []pendingWrite
	for _, o := range t.outboxes {
		pending = append(pending, o.unstored()...)
	}
	for _, name := range t.obsolete {
		pending = append(pending, pendingWrite{records.Removal(KindEpisode, name), func() { t.obsolete = t.obsolete[1:] }})
	}
	if len(pending) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(t.ctx, storeTimeout)
	defer cancel()
	for batch := range slices.Chunk(pending, maxWritesPerCommit) {
		var txn store.Transaction
		for _, w := range batch {
			txn.Writes = append(txn.Writes, w.Write)
		}
		if _, err := t.leader.Apply(ctx, txn); err != nil {
			return err
		}
		for _, w := range batch {
			w.committed()
		}
	}
	return nil
}

// receivers returns the state of all receivers, sorted by name. t may be nil.
func (t *term) receivers() (out []ReceiverStatus) {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(t.outboxes)) {
		out = append(out, t.outboxes[name].status())
	}
	return out
}

// statuses returns the current alerts with their tracked states and deliveries, and the service's alerts
// that are not resolved yet. It returns false if alerts are not being tracked.
func (t *term) statuses(current tracker, service string) ([]Status, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.tracking && len(t.tracker) == 0 {
		return nil, false
	}
	for _, c := range current {
		c.firing = false // until the next evaluation
	}
	for key, x := range t.tracker {
		if c := current[key]; c != nil {
			c.Since, c.firing, c.CoveredBy, c.Affected = x.Since, x.firing, x.CoveredBy, x.Affected
		} else if x.firing && (service == "" || x.Service == service) {
			current[key] = x
		}
	}
	deliveries := map[string][]*pb.AlertDelivery{}
	for _, name := range slices.Sorted(maps.Keys(t.outboxes)) {
		t.outboxes[name].addDeliveries(deliveries)
	}
	out := current.statuses()
	for i := range out {
		out[i].Deliveries = deliveries[out[i].ID()]
	}
	return out, true
}

func failingAlerts(receivers []ReceiverStatus) (out condition.Alerts) {
	for _, r := range receivers {
		for _, e := range r.Endpoints {
			if e.Error != "" && time.Since(e.FailingSince) >= failingAfter {
				a := condition.AlertReceiverFailing.Raise("Alerts cannot be delivered to receiver {receiver} at {address}: {error}. "+
					"Run `fairlead alerts test {receiver}`.", r.Name, e.Address, e.Error)
				a.Since = e.FailingSince
				out = append(out, a)
			}
		}
	}
	return out
}
