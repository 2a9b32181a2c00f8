// Package evacuation stores a region's evacuations, publishes them to its federation.Holder, and drives
// their shift-back on the leader. The rules are in package shiftback.
package evacuation

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/federation"
	"github.com/fairlead-platform/fairlead/internal/model/shiftback"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// Kind holds the one ledger of evacuations.
var Kind = kind.New[shiftback.Ledger]("evacuation")

// Config configures a Manager.
type Config struct {
	Store      store.Store
	Region     string
	Federation *federation.Holder
	Discovery  Discovery
	Acks       Acks
	// Defaults overrides parts of shiftback.DefaultSchedule.
	Defaults shiftback.Schedule
	// Audit, if set, records the changes that the region signal causes.
	Audit *audit.Recorder
	Log   *slog.Logger // optional
}

// Discovery reports the health of the local services. See engine.Engine.
type Discovery interface {
	// Census returns the services, and the zone limits that their views apply. ok is false until
	// discovery has started.
	Census() (services []shiftback.Service, zoneLimits map[string]int, ok bool)
}

// Acks reports on clients' acknowledgements. See acks.Tracker.
type Acks interface {
	// Unacknowledged counts the clients that still have time to apply a view of the given age.
	Unacknowledged(service string, version view.Version, age time.Duration) int
}

// Manager starts, restores and reports evacuations. It is safe for concurrent use.
type Manager struct {
	cfg  Config
	term leader.Local[term]
}

// New returns a Manager that is idle until Lead is called.
func New(cfg Config) *Manager {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	cfg.Defaults = cfg.Defaults.Or(shiftback.DefaultSchedule())
	return &Manager{cfg: cfg}
}

// Lead publishes the stored evacuations, and then drives them. It must precede the publication of views.
func (m *Manager) Lead(l *leader.Term) {
	t := &term{cfg: m.cfg, leader: l, wake: make(chan struct{}, 1), steps: map[shiftback.Target]*stepAcks{}}
	_ = t.load(l.Context(), l.Snapshot()) // a snapshot cannot fail
	m.term.Set(l, t)
	l.Go(t.run)
}

// Status is an evacuation, and what must happen next.
type Status struct {
	shiftback.Record
	WaitingFor alert.Alert
}

// Start evacuates a zone or region, and lists the services whose traffic does not move. With dryRun it
// changes nothing.
func (m *Manager) Start(ctx context.Context, req shiftback.StartRequest, dryRun bool) (s Status, staying alert.List, err error) {
	err = m.update(ctx, func(l *shiftback.Ledger, env shiftback.Environment) (bool, error) {
		if err := l.Start(req, env); err != nil {
			return false, err
		}
		r := l.Find(req.Target)
		s, staying = Status{*r, r.WaitingFor(env.Now, false)}, env.Staying(l, req.Target)
		return !dryRun, nil
	})
	return s, staying, err
}

// Restore begins a shift-back, and takes its first step if the target is healthy. Unset parts of
// schedule take the region's defaults.
func (m *Manager) Restore(ctx context.Context, target shiftback.Target, schedule shiftback.Schedule, actor string) (s Status, err error) {
	err = m.update(ctx, func(l *shiftback.Ledger, env shiftback.Environment) (bool, error) {
		if err := l.Restore(target, schedule.Or(m.cfg.Defaults), actor, env); err != nil {
			return false, err
		}
		r := l.Find(target)
		l.Advance(target, shiftback.Observation{Problem: env.Problem(*r)}, env.Now)
		s = Status{*r, r.WaitingFor(env.Now, false)}
		return true, nil
	})
	return s, err
}

// Confirm completes a shift-back, and returns its target. See [shiftback.Ledger.Confirm].
func (m *Manager) Confirm(ctx context.Context, target shiftback.Target, actor string) (confirmed shiftback.Target, err error) {
	err = m.update(ctx, func(l *shiftback.Ledger, env shiftback.Environment) (_ bool, err error) {
		confirmed, err = l.Confirm(target, actor, env.Now)
		return true, err
	})
	return confirmed, err
}

// update commits the changes that edit makes to a copy of the ledger, if it returns true.
func (m *Manager) update(ctx context.Context, edit func(*shiftback.Ledger, shiftback.Environment) (bool, error)) error {
	t := m.term.Load()
	if t == nil {
		return leader.ErrNotLeading
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.settle(ctx); err != nil {
		return err
	}
	env, _, ok := t.observe()
	if !ok {
		return leader.ErrNotLeading
	}
	next := t.published.Load().ledger.Clone()
	if commit, err := edit(next, env); err != nil || !commit {
		return err
	}
	return t.commit(ctx, next)
}

// Report is the state of a region's evacuations.
type Report struct {
	Region      string
	Evacuations []Status
	Events      []alert.Alert // the latest, oldest first
	Federation  *federation.State
}

// PeerAdmitPercent returns the percentage of its usual traffic that a peer accepts, according to its
// own last report and the region signal. It ignores this region's evacuation of that peer.
func (r Report) PeerAdmitPercent(peer string) int {
	s := federation.State{Peers: r.Federation.Peers, Signal: r.Federation.Signal}
	return s.RegionStatuses("", r.Region, []string{peer})[1].AdmitPercent
}

// Report returns the current state. It does not wait for the store.
func (m *Manager) Report() (Report, error) {
	t := m.term.Load()
	if t == nil {
		return Report{}, leader.ErrNotLeading
	}
	p := t.published.Load()
	out := Report{Region: m.cfg.Region, Events: p.ledger.Events}
	out.Federation, _ = m.cfg.Federation.Get()
	staying := t.staying(p.ledger)
	for _, r := range p.ledger.Records {
		out.Evacuations = append(out.Evacuations, Status{r, withStaying(r.WaitingFor(time.Now(), p.acknowledged[r.Target]), staying[r.Target])})
	}
	return out, nil
}

// Alerts returns the conditions of the current evacuations.
func (m *Manager) Alerts() (out alert.List) {
	t := m.term.Load()
	if t == nil {
		return nil
	}
	p := t.published.Load()
	staying := t.staying(p.ledger)
	for _, r := range p.ledger.Records {
		out = append(out, r.Alerts(time.Now())...)
		out = append(out, incompleteAlerts(r.Target, staying[r.Target])...)
	}
	if p.unreadable {
		out.Add("UnreadableRecord", "The record {record} is corrupt, so earlier evacuations no longer apply. Start any that are still needed.", ledgerKey)
	}
	return out
}
