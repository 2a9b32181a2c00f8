// Package evacuation stores a region's evacuations, publishes them to its federation.Holder, and drives
// their shift-back on the leader. The rules are in package shiftback.
package evacuation

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/internal/store"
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
	// Audit records the changes that the region signal causes.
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
func (m *Manager) Alerts() (out condition.Alerts) {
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
		out.Raise(condition.UnreadableRecord, "The record {record} is corrupt, so earlier evacuations no longer apply. Start any that are still needed.", ledgerKey)
	}
	return out
}

// Collector returns the metrics of the current evacuations. Only the leader exports any.
func (m *Manager) Collector() prometheus.Collector {
	c := &telemetry.Collector{}
	admit := c.Desc("fairlead_evacuation_admit_ratio",
		"Fraction of its usual traffic that an evacuated zone or region may receive, by phase.", "scope", "target", "phase")
	age := c.Desc("fairlead_evacuation_age_seconds", "Time since the start of an evacuation whose shift-back is not complete.", "scope", "target")
	c.Scrape = func(out telemetry.Samples) {
		report, _ := m.Report() // empty on a standby
		for _, e := range report.Evacuations {
			scope, target := "region", e.Region
			if e.Zone != "" {
				scope, target = "zone", e.Zone
			}
			out.Gauge(admit, float64(e.AdmitPercent)/100, scope, target, string(e.Phase))
			out.Gauge(age, max(0, time.Since(e.StartedAt).Seconds()), scope, target)
		}
	}
	return c
}
