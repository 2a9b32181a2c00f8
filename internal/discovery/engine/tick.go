package engine

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

const cleanupInterval = 60 // ticks between cleanups of deleted services and old failure times

// tick runs the once-per-second discovery cycle.
func (t *leaderState) tick(ctx context.Context) {
	start := time.Now()
	// 1. Load settings and routes.
	t.reloadSettings(ctx)
	t.inventory.Refresh(true)
	t.mu.Lock()
	t.syncRoutes()
	// 2. Update the instances and collect this second's evidence.
	t.inventory.Tick()
	t.routeExternalServices()
	t.probes.CheckProbers()
	tick := t.ingest.EndTick()
	t.checkAlerts()
	t.checkErrorRates(tick)
	t.tickCount++
	t.lastTickAt = t.engine.cfg.Now()
	full := t.archiver.Evidence.Add(tick, t.instanceByNumericID)
	// 3. Compute verdicts.
	transitions := t.evaluateTick(tick)
	t.probes.Tick(tick)
	t.mu.Unlock()
	if full {
		notify.Signal(t.archiveDue)
	}
	// 4. Store transitions before publishing them, unless the store is slow.
	took := time.Since(start)
	t.records.QueueAndWait(ctx, transitions)
	start = time.Now()
	routesApplied := t.publisher.publish(true)
	took += time.Since(start)
	load := t.engine.cfg.Acks.SampleLoad()
	load.TickDuration = took
	t.publisher.adjustBatchWindow(load)
	t.checkPropagation()
	if routesApplied || len(transitions) > 0 {
		t.engine.changed.Notify()
	}
	if tick.Number%cleanupInterval == 0 {
		t.mu.Lock()
		t.forgetServices()
		t.latency.dropOldFailures(time.Now())
		next := t.reg.NextNumericID()
		t.mu.Unlock()
		if err := t.reservedIDs.reserve(ctx, t.leader, next); err != nil {
			t.log.Warn("cannot reserve internal IDs for new instances", "error", err)
		}
	}
}

// evaluateTick applies one second of health evidence and returns a record of each verdict change.
func (t *leaderState) evaluateTick(tick evidence.Tick) (out []history.Record) {
	at := t.engine.cfg.Now().UTC()
	for _, x := range t.eval.Advance(tick) {
		out = append(out, t.applyTransition(x, at)...)
	}
	return out
}

// applyTransition updates the registry, metrics and log for an instance's verdict change. It returns
// one history record to store, or none if the instance is no longer registered.
func (t *leaderState) applyTransition(x evaluate.Transition, at time.Time) []history.Record {
	row, known := t.reg.Get(x.Instance)
	if !known {
		return nil
	}
	if x.FirstReady && !row.EverReady {
		row.EverReady = true
		t.reg.Put(row)
		t.records.StageInstance(row)
	}
	t.latency.recordEjection(x.Service, x.NumericID, x.Change, time.Now())
	r := history.NewRecord(x, row, at)
	t.log.Info("instance health changed", "service", x.Service, "instance", x.Instance, "from", x.From, "to", x.To, "rule", x.Rule, "reason", r.Reason)
	return []history.Record{r}
}

// flushUrgent publishes the changes that cannot wait for the next tick: exited instances, refused
// connections and new routes.
func (t *leaderState) flushUrgent(ctx context.Context) {
	t.inventory.Refresh(false)
	t.mu.Lock()
	t.syncRoutes()
	ejected := append(t.evaluateExited(), t.evaluateRefused()...)
	t.mu.Unlock()
	if len(ejected) > 0 {
		t.records.QueueAndWait(ctx, ejected)
	}
	if routesApplied := t.publisher.publish(false); routesApplied || len(ejected) > 0 {
		t.engine.changed.Notify()
	}
}

// evaluateRefused ejects instances that refuse connections, without waiting for the once-per-second
// evaluation. It returns the history records to store.
func (t *leaderState) evaluateRefused() (out []history.Record) {
	at := t.engine.cfg.Now().UTC()
	t.ingest.EmitEarly(func(r evidence.InstanceEvidence) bool {
		x, ejected := t.eval.EjectEarly(r)
		if ejected {
			out = append(out, t.applyTransition(x, at)...)
		}
		return ejected
	})
	return out
}

func (t *leaderState) instanceByNumericID(id uint32) (evidence.InstanceRef, bool) {
	x, ok := t.reg.ByNumericID(id)
	return evidence.InstanceRef{NumericID: x.NumericID, ID: x.ID, Service: x.Service}, ok
}
