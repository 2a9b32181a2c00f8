package engine

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

const sweepEvery = 60 // ticks between cleanups of deleted services and old failure times

// tick runs the once-per-second discovery cycle.
func (t *term) tick(ctx context.Context) {
	start := time.Now()
	// 1. Load settings and routes.
	t.readSettings(ctx)
	t.inventory.Refresh(true)
	t.mu.Lock()
	t.syncRoutes()
	// 2. Update the instances and seal this second's evidence.
	t.inventory.Tick()
	t.routeUndeployed()
	t.probes.CheckProbers()
	tick := t.ingest.Seal()
	t.checkAlerts()
	t.checkErrorRates(tick)
	t.sealed++
	t.sealedAt = t.engine.cfg.Now()
	full := t.archiver.Evidence.Add(tick, t.lookupHandle)
	// 3. Compute verdicts.
	transitions := t.evaluateTick(tick)
	t.probes.Tick(tick)
	t.mu.Unlock()
	if full {
		notify.Signal(t.flush)
	}
	// 4. Store transitions before publishing them, unless the store is slow.
	took := time.Since(start)
	t.records.Put(ctx, transitions)
	start = time.Now()
	routesApplied := t.publisher.publish(true)
	took += time.Since(start)
	load := t.engine.cfg.Acks.Load()
	load.TickDuration = took
	t.publisher.adjustWindow(load)
	t.checkPropagation()
	if routesApplied || len(transitions) > 0 {
		t.engine.changed.Notify()
	}
	if tick.Number%sweepEvery == 0 {
		t.mu.Lock()
		t.forgetServices()
		t.detection.sweep(time.Now())
		next := t.reg.Next()
		t.mu.Unlock()
		if err := t.handles.reserve(ctx, t.leader, next); err != nil {
			t.log.Warn("cannot reserve internal IDs for new instances", "error", err)
		}
	}
}

// evaluateTick applies one second of health evidence and returns a record of each verdict change.
func (t *term) evaluateTick(tick evidence.Tick) (out []history.Record) {
	at := t.engine.cfg.Now().UTC()
	for _, x := range t.eval.Advance(tick) {
		out = append(out, t.record(x, at)...)
	}
	return out
}

// record returns the history record of a transition, or none if the instance is no longer registered.
func (t *term) record(x evaluate.Transition, at time.Time) []history.Record {
	row, known := t.reg.Get(x.Instance)
	if !known {
		return nil
	}
	if x.Ready && !row.EverReady {
		row.EverReady = true
		t.reg.Put(row)
		t.records.Stage(row)
	}
	t.detection.recordVerdict(x.Service, x.Handle, x.Change, time.Now())
	r := history.NewRecord(x, row, at)
	t.log.Info("instance health changed", "service", x.Service, "instance", x.Instance, "from", x.From, "to", x.To, "rule", x.Rule, "reason", r.Reason)
	return []history.Record{r}
}

// flushUrgent publishes the changes that cannot wait for the next tick: exited instances, refused
// connections and new routes.
func (t *term) flushUrgent(ctx context.Context) {
	t.inventory.Refresh(false)
	t.mu.Lock()
	t.syncRoutes()
	ejected := append(t.evaluateExited(), t.evaluateRefused()...)
	t.mu.Unlock()
	if len(ejected) > 0 {
		t.records.Put(ctx, ejected)
	}
	if routesApplied := t.publisher.publish(false); routesApplied || len(ejected) > 0 {
		t.engine.changed.Notify()
	}
}

// evaluateRefused ejects instances that refuse connections, without waiting for the once-per-second
// evaluation. It returns the history records to store.
func (t *term) evaluateRefused() (out []history.Record) {
	at := t.engine.cfg.Now().UTC()
	t.ingest.SealEarly(func(r evidence.TickRow) bool {
		x, ejected := t.eval.ApplyEarly(r)
		if ejected {
			out = append(out, t.record(x, at)...)
		}
		return ejected
	})
	return out
}

func (t *term) lookupHandle(handle uint32) (evidence.InstanceRef, bool) {
	x, ok := t.reg.ByHandle(handle)
	return evidence.InstanceRef{Handle: x.Handle, ID: x.ID, Service: x.Service}, ok
}
