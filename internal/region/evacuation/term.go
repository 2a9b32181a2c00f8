package evacuation

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

var ledgerKey = store.Key{Kind: Kind.Name, Name: "all"}

// checkInterval is the time between checks of the evacuations that can make progress.
const checkInterval = 500 * time.Millisecond

// term drives the evacuations during one period of leadership.
type term struct {
	cfg       Config
	leader    *leader.Term
	wake      chan struct{}
	published atomic.Pointer[snapshot]

	mu      sync.Mutex // serializes changes
	version uint64     // of the stored ledger
	inDoubt bool       // a commit failed, and may still take effect
	steps   map[shiftback.Target]*stepAcks
}

// snapshot is the immutable state that readers see.
type snapshot struct {
	ledger       *shiftback.Ledger
	acknowledged map[shiftback.Target]bool
	unreadable   bool // the stored ledger is corrupt
}

// load reads and publishes the stored ledger. A corrupt one must not keep discovery from starting, so
// it counts as empty.
func (t *term) load(ctx context.Context, from store.Reader) error {
	l, version, _, err := records.Get(ctx, from, Kind, ledgerKey.Name)
	if records.IgnoreCorrupt(err) != nil {
		return err
	}
	for i := range l.Records {
		l.Records[i].StepStarted = time.Now()
	}
	t.version = version
	t.publish(&l, err != nil)
	return nil
}

// settle resolves a failed commit. Rewriting the stored ledger makes a late arrival of that commit fail.
func (t *term) settle(ctx context.Context) error {
	if !t.inDoubt {
		return nil
	}
	if err := t.load(ctx, t.cfg.Store); err != nil {
		return fmt.Errorf("cannot load the evacuations: %w", err)
	}
	return t.commit(audit.Detach(ctx), t.published.Load().ledger)
}

// commit stores l, and only then publishes it.
func (t *term) commit(ctx context.Context, l *shiftback.Ledger) error {
	defer notify.Signal(t.wake)
	body, err := json.Marshal(l)
	if err != nil {
		return fmt.Errorf("cannot encode the evacuations: %w", err)
	}
	version, err := t.leader.Apply(ctx, store.Transaction{Writes: []store.Write{{Key: ledgerKey, Expect: t.version, Body: body}}})
	if t.inDoubt = err != nil; t.inDoubt {
		return fmt.Errorf("cannot store the evacuations: %w", err)
	}
	t.version = version
	old := t.published.Load().ledger.Events
	for _, e := range l.Events {
		if len(old) == 0 || e.Since.After(old[len(old)-1].Since) {
			t.cfg.Log.Info("evacuation changed", "reason", e.Reason, "event", e.Message)
		}
	}
	t.publish(l, false)
	return nil
}

func (t *term) publish(l *shiftback.Ledger, unreadable bool) {
	for target, s := range t.steps {
		if s.percent != l.AdmitPercent(target) {
			delete(t.steps, target)
		}
	}
	t.published.Store(&snapshot{l, t.acknowledged(), unreadable})
	limits := l.Evacuations()
	if s, _ := t.cfg.Federation.Get(); s.SignalSequence != l.SignalSequence || !slices.Equal(s.Evacuations, limits) {
		t.cfg.Federation.Update(func(s *federation.State) { s.Evacuations, s.SignalSequence = limits, l.SignalSequence })
	}
}

func (t *term) acknowledged() map[shiftback.Target]bool {
	out := map[shiftback.Target]bool{}
	for target, s := range t.steps {
		out[target] = s.done
	}
	return out
}

// observe returns the current environment. If ok is false, it lacks the services.
func (t *term) observe() (env shiftback.Environment, zoneLimits map[string]int, ok bool) {
	env = shiftback.Environment{Now: time.Now(), Region: t.cfg.Region}
	env.Federation, _ = t.cfg.Federation.Get()
	env.Services, zoneLimits, ok = t.cfg.Discovery.Census()
	return env, zoneLimits, ok
}

// run follows the signal and advances shift-backs until ctx is done. It uses no timer while idle.
func (t *term) run(ctx context.Context) {
	var throttle logthrottle.Throttle
	var timer <-chan time.Time
	due := true
	for {
		state, changed := t.cfg.Federation.Get()
		t.mu.Lock()
		// The Holder changes with every update from a peer, so only a new signal is handled at once.
		if due || !t.inDoubt && t.published.Load().ledger.SignalPending(t.cfg.Region, state.Signal) {
			if err := t.reconcile(ctx); err == nil {
				throttle.RecordSuccess(time.Now())
			} else if ctx.Err() == nil && throttle.RecordFailure(time.Now()) {
				t.cfg.Log.Warn("cannot update the evacuations; will retry", "error", err)
			}
		}
		if timer == nil && t.busy() {
			timer = time.After(checkInterval)
		}
		t.mu.Unlock()
		due = false
		select {
		case <-ctx.Done():
			return
		case <-timer:
			timer, due = nil, true
		case <-changed:
		case <-t.wake:
		}
	}
}

// busy reports whether time alone can change an evacuation or its status.
func (t *term) busy() bool {
	p := t.published.Load()
	return t.inDoubt || slices.ContainsFunc(p.ledger.Records, func(r shiftback.Record) bool {
		return r.Phase != shiftback.Evacuated || !p.acknowledged[r.Target]
	})
}

func (t *term) reconcile(ctx context.Context) error {
	if err := t.settle(ctx); err != nil {
		return err
	}
	env, zoneLimits, observing := t.observe()
	if next := t.published.Load().ledger.Clone(); next.ApplySignal(t.cfg.Defaults, env) {
		return t.commitSignal(ctx, next)
	}
	if !observing {
		return nil
	}
	p := *t.published.Load()
	next, changed := p.ledger.Clone(), false
	for _, r := range p.ledger.Records {
		if t.steps[r.Target] == nil {
			t.steps[r.Target] = &stepAcks{percent: r.AdmitPercent, since: env.Now}
		}
		step := t.steps[r.Target]
		step.check(r.Target, env, zoneLimits, t.cfg.Acks)
		changed = next.Advance(r.Target, shiftback.Observation{Acknowledged: step.done, Problem: env.Problem(r)}, env.Now) || changed
	}
	if changed {
		return t.commit(ctx, next)
	}
	p.acknowledged = t.acknowledged()
	t.published.Store(&p)
	return nil
}

// commitSignal commits the effect of a region signal together with an audit record.
func (t *term) commitSignal(ctx context.Context, l *shiftback.Ledger) error {
	request := fmt.Appendf(nil, `{"sequence":%d,"admitPercent":%d}`, l.SignalSequence, l.AdmitPercent(shiftback.Target{Region: t.cfg.Region}))
	ctx, end := t.cfg.Audit.Begin(ctx, audit.Record{Actor: "control/signal", Action: "ApplyRegionSignal", Object: t.cfg.Region, Request: request}, false)
	err := t.commit(ctx, l)
	end(err)
	return err
}
