package engine

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

const cleanupInterval = 60 // ticks between cleanups of deleted services and old failure times

// tick runs the once-per-second discovery cycle.
func (ls *leaderState) tick(ctx context.Context) {
	ls.failover.observeGateways()
	start := time.Now()
	// 1. Load settings, overrides and routes.
	ls.reloadSettings()
	ls.overrides.reload()
	ls.overrides.sweep(ctx, &ls.tasks)
	ls.inventory.Refresh(true)
	ls.mu.Lock()
	ls.syncRoutes()
	ls.overrides.apply(ls.reg, ls.eval)
	// 2. Update the instances. Exits that runExits has not seen yet must not wait for the rest.
	if exits := ls.evaluateExited(); len(exits) > 0 {
		ls.publishers.Go(func() { ls.publishExits(ctx, exits) })
	}
	ls.inventory.Tick()
	ls.checkSources()
	ls.routeExternalServices()
	ls.probes.CheckProbers()
	ls.mu.Unlock()
	// 3. Collect this tick's evidence. This is most of the work, and needs no lock.
	tick := ls.ingest.EndTick()
	ls.calls.Tick(nil)
	full := ls.archiver.Evidence.Add(tick, ls.instanceRefs)
	// 4. Compute verdicts.
	ls.mu.Lock()
	ls.checkAlerts()
	ls.checkErrorRates(tick)
	ls.zoneOutcomes.record(tick, ls.reg, ls.eval.ZoneLimits())
	ls.services.recordTraffic(tick, ls.reg, ls.tickCount, ls.engine.cfg.Now())
	ls.services.analyzeRevisions(ls.eval)
	ls.tickCount++
	ls.replays.lastTickAt = ls.engine.cfg.Now()
	var transitions []history.Record
	at := ls.engine.cfg.Now().UTC()
	for _, x := range ls.eval.Advance(tick) {
		transitions = append(transitions, ls.applyTransition(x, at)...)
	}
	ls.publisher.hold(transitions)
	ls.probes.Tick(tick)
	ls.failover.tick()
	ls.mu.Unlock()
	if full {
		notify.Signal(ls.archiveDue)
	}
	// 5. Store transitions before publishing them, unless the store is slow.
	took := time.Since(start)
	ls.publisher.storeAndRelease(ctx, transitions)
	start = time.Now()
	routesApplied := ls.publisher.publish(true)
	took += time.Since(start)
	ls.engine.tickDuration.Observe(took.Seconds())
	load := ls.engine.cfg.Acks.SampleLoad()
	load.TickDuration = took
	ls.publisher.adjustBatchWindow(load)
	ls.checkPropagation()
	if routesApplied || len(transitions) > 0 {
		ls.engine.changed.Notify()
	}
	if tick.Number%cleanupInterval == 0 || ls.tickCount == tombstoneDelay {
		ls.concurrency.prune(time.Now())
		ls.mu.Lock()
		ls.sweepTombstones()
		for name := range ls.services {
			ls.forgetIfUnused(name)
		}
		ls.latency.dropOldFailures(time.Now())
		ls.historyAlerts.prune(tick.Number, ls.engine.cfg.Now())
		next := ls.reg.NextNumericID()
		ls.mu.Unlock()
		if err := ls.reservedIDs.reserve(ctx, ls.leader, next); err != nil {
			ls.log.Warn("cannot reserve internal IDs for new instances", "error", err)
		}
	}
}

// applyTransition updates the registry, metrics and log for an instance's verdict change. It returns
// one history record to store, or none if the instance is no longer registered.
func (ls *leaderState) applyTransition(x evaluate.Transition, at time.Time) []history.Record {
	row, known := ls.reg.Get(x.Instance)
	if !known {
		return nil
	}
	if x.FirstReady && !row.EverReady {
		row.EverReady = true
		ls.reg.Put(row)
		ls.records.StageInstance(row)
	}
	if x.RecomputedAfter == 0 {
		ls.latency.recordEjection(x.Service, x.NumericID, x.Change, time.Now())
	}
	r := history.NewRecord(x, row, at)
	r.Reason = ls.overrides.explain(row, r.Rule, r.Reason)
	ls.log.Info("instance health changed", "service", x.Service, "instance", x.Instance, "from", x.From, "to", x.To, "rule", x.Rule, "reason", r.Reason)
	if a, quarantined := ls.historyAlerts.add(r); quarantined {
		ls.recordEvent(x.Service, alert.Alert{Reason: a.Reason, Details: a.Details, Message: string(a.Reason) + ": " + a.Message})
	}
	return []history.Record{r}
}

// flushUrgent publishes the changes that cannot wait for the next tick: exits that other sources than
// hosts report, refused connections, overrides and new routes. It returns the time that publishing took.
func (ls *leaderState) flushUrgent(ctx context.Context) time.Duration {
	ls.overrides.reload()
	ls.inventory.RefreshExits(false)
	ls.mu.Lock()
	ls.syncRoutes()
	ls.overrides.apply(ls.reg, ls.eval)
	ls.inventory.ApplyOrchestratorListings()
	ejected := ls.evaluateExited()
	ejected = append(ejected, ls.evaluateRefused()...)
	ls.mu.Unlock()
	if len(ejected) > 0 {
		ls.publisher.storeAndRelease(ctx, ejected)
	}
	start := time.Now()
	if routesApplied := ls.publisher.publish(false); routesApplied || len(ejected) > 0 {
		ls.engine.changed.Notify()
	}
	return time.Since(start)
}

// evaluateRefused ejects instances that refuse connections, without waiting for the once-per-second
// evaluation. Its result is like that of evaluateExited.
func (ls *leaderState) evaluateRefused() (out []history.Record) {
	at := ls.engine.cfg.Now().UTC()
	ls.ingest.EmitEarly(func(r evidence.InstanceEvidence) bool {
		x, ejected := ls.eval.EjectEarly(r)
		if ejected {
			out = append(out, ls.applyTransition(x, at)...)
		}
		return ejected
	})
	ls.publisher.hold(out)
	return out
}

// instanceRefs names the registered instances among numericIDs, for the archive of evidence.
func (ls *leaderState) instanceRefs(numericIDs []uint32) (refs []evidence.InstanceRef) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, id := range numericIDs {
		if x, ok := ls.reg.ByNumericID(id); ok {
			refs = append(refs, evidence.InstanceRef{NumericID: id, ID: x.ID, Service: x.Service})
		}
	}
	return refs
}

// reportExits asks for the exits that a source has reported to be published before the next tick.
func (ls *leaderState) reportExits(deployed bool) {
	if deployed {
		notify.Signal(ls.hostsChanged)
	} else {
		ls.requestFlush()
	}
}

// urgentPause returns how long to collect further urgent changes after a batch that took the given time.
// Every process that receives a view does work in proportion to its size, however small the change. In a
// burst, longer pauses put more changes in each view instead of overloading them all.
func urgentPause(took time.Duration) time.Duration {
	return min(max(3*took, urgentPublishInterval), time.Second)
}

// runExits publishes the exits that hosts report, until ctx is done. It runs beside the tick loop, which
// may be busy or waiting for the store.
func (ls *leaderState) runExits(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-ls.hostsChanged:
		}
		start := time.Now()
		ls.inventory.RefreshExits(true)
		ls.mu.Lock()
		exits := ls.evaluateExited()
		ls.mu.Unlock()
		took := time.Since(start) + ls.publishExits(ctx, exits)
		retry.Sleep(ctx, urgentPause(took))
	}
}

// evaluateExited ejects the instances that have exited, and holds the views of their services. It returns
// the records that the caller must pass to storeAndRelease.
func (ls *leaderState) evaluateExited() (out []history.Record) {
	at := ls.engine.cfg.Now().UTC()
	for _, row := range ls.inventory.NewlyExited() {
		if x, evaluated := ls.eval.ApplyExit(row); evaluated {
			row, _ = ls.reg.Put(row)
			ls.inventory.Invalidate(row)
			ls.signals.track(row)
			ls.stageInstance(row)
			out = append(out, ls.applyTransition(x, at)...)
		}
	}
	ls.publisher.hold(out)
	return out
}

// publishExits stores the result of evaluateExited, and publishes only the views that it affects. It
// returns the time that publishing took.
func (ls *leaderState) publishExits(ctx context.Context, exits []history.Record) time.Duration {
	if len(exits) == 0 {
		return 0
	}
	ls.records.QueueAndWait(ctx, exits)
	defer ls.engine.changed.Notify()
	ls.mu.Lock() // once for all services; see servicesPerLock
	defer ls.mu.Unlock()
	start := time.Now()
	ls.publisher.release(exits)
	for i := range exits {
		ls.publisher.publishService(exits[i].Service, false)
	}
	return time.Since(start)
}
