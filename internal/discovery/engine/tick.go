package engine

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

const cleanupInterval = 60 // ticks between cleanups of deleted services and old failure times

// runTicks ticks once a second, until ctx is done.
func (ls *leaderState) runTicks(ctx context.Context) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			ls.tick(ctx)
		}
	}
}

// tick runs the once-per-second discovery cycle.
func (ls *leaderState) tick(ctx context.Context) {
	defer ls.PauseTicks()()
	start, number, cfg := time.Now(), ls.LastTick()+1, &ls.engine.cfg
	ls.observeGateways()

	// 1. Pass on settings, routes, the sources' listings and the reports of the leader's own clients.
	<-ls.sync(true)
	ls.feed.Tick(number)
	arrived := ls.feed.Arrivals()
	ls.probes.CheckProbers()
	ls.intake.endSecond()
	slowPropagation := cfg.Acks.SlowPropagationByService()

	// 2. Compute verdicts and publish views. One processor is left for urgent work.
	parts, slots := make([]evidence.Tick, numShards), make(chan struct{}, max(runtime.GOMAXPROCS(0)-1, 1))
	var running sync.WaitGroup
	for i, sh := range ls.shards {
		slots <- struct{}{}
		running.Go(func() {
			sh.query(func(sh *shard) { parts[i] = sh.tick(slowPropagation) })
			<-slots
		})
	}
	if running.Wait(); ctx.Err() != nil {
		return
	}
	ls.lastTick.Store(number)
	if ls.arrivals.endTick(arrived); !ls.waitEnded.Load() && !ls.isSettling() {
		ls.waitEnded.Store(ls.queryAll(func(sh *shard) { sh.publisher.publish(true) }))
	}
	ls.lastTickAt.Store(new(cfg.Now()))
	ls.probes.Tick(number)
	ls.announce(true)

	// 3. Archive the evidence, and adapt to the load.
	if ls.archiver.Evidence.Add(evidence.Combine(parts)) {
		notify.Signal(ls.archiveDue)
	}
	ls.records.MarkLate()
	ls.errors.tick(&ls.calls)
	ls.inputs.Load().overrides.sweep(ctx, ls)
	ls.reservedIDs.extend(ctx, ls)
	if number%cleanupInterval == 0 {
		ls.concurrency.prune(time.Now())
		ls.errors.save(ls.records, &ls.summaries)
	}
	load := cfg.Acks.SampleLoad()
	load.TickDuration = time.Since(start)
	ls.engine.tickDuration.Observe(load.TickDuration.Seconds())
	ls.adjustPace(load)
}

// tick ends the current second for the shard's services, and returns their evidence.
func (sh *shard) tick(slowPropagation map[string]string) evidence.Tick {
	sh.overrides.apply()
	sh.inventory.Tick()
	sh.checkSources()
	sh.routeExternalServices()

	sh.keepRunning()
	sh.takeProbes()
	tick := sh.ingest.EndTick(sh.takeReports)
	for name, s := range sh.services {
		if sh.eval.Health(name).Len() == 0 { // clients may be waiting for one
			sh.takeReports(name)
		}
		s.endTrafficTick(sh.tickCount, sh.engine.cfg.Now())
	}
	if sh.leader.StoreOutage() > 0 {
		sh.lastOutage = time.Now()
	}
	sh.checkAlerts(slowPropagation)
	sh.keepRunning()
	sh.zoneOutcomes.record(tick, sh.eval)
	sh.services.analyzeRevisions(sh.eval)

	sh.tickCount++
	sh.keepRunning()
	for _, x := range sh.eval.Advance(tick) {
		sh.addTransition(x)
	}
	sh.noteUnprobed()
	sh.failover.tick()
	sh.publisher.publish(true)
	if sh.tickCount == probeUnreportedTicks {
		sh.probeUnreported()
	}
	if tick.Number%cleanupInterval == 0 || sh.tickCount == tombstoneDelay {
		sh.cleanUp()
	}
	for name := range sh.services {
		sh.checkRoutes(name) // after the publication, which it describes
		sh.summarize(name)
	}
	if len(sh.transitions) == 0 {
		sh.records.Queue(nil)
	}
	return tick
}

func (sh *shard) cleanUp() {
	sh.sweepTombstones()
	for name := range sh.services {
		sh.forgetIfUnused(name)
	}
	sh.latency.dropOldFailures(time.Now())
	sh.historyAlerts.prune(sh.eval.Now(), sh.engine.cfg.Now())
}

// flush ejects the instances that refuse connections, and publishes the changes that cannot wait for the next tick.
// It returns the number of new views.
func (sh *shard) flush() (views int) {
	sh.takeProbes()
	sh.mu.Lock()
	refusing := sh.refusing
	sh.refusing = nil
	sh.mu.Unlock()
	for name := range refusing {
		sh.takeReports(name)
	}
	sh.ingest.EmitEarly(func(r evidence.InstanceEvidence) bool {
		x, ejected := sh.eval.EjectEarly(r)
		if ejected {
			sh.addTransition(x)
		}
		return ejected
	})
	return sh.publisher.publish(false)
}

// datedTransition is a verdict change, with its instance's record and the time when it happened.
type datedTransition struct {
	evaluate.Transition
	instance registry.Instance
	at       time.Time
}

// addTransition queues a verdict change. It is recorded later, so that it is published first.
func (sh *shard) addTransition(x evaluate.Transition) {
	instance := *sh.eval.Instance(x.NumericID)
	if x.RecomputedAfter == 0 {
		sh.latency.recordEjection(x.Service, x.NumericID, x.Change, time.Now())
	}
	sh.transitions = append(sh.transitions, datedTransition{x, instance, sh.engine.cfg.Now().UTC()})
	sh.hasChanges.Store(true)
}

// transitionsAtOnce limits how long urgent work waits while verdict changes are recorded.
const transitionsAtOnce = 32

// recordTransitions explains, logs and starts to store up to n of the queued verdict changes.
func (sh *shard) recordTransitions(n int) {
	records := make([]history.Record, min(n, len(sh.transitions)))
	var nowReady []registry.Instance
	for i := range records {
		sh.keepRunning()
		x, r := &sh.transitions[i], &records[i]
		if current := sh.eval.Instance(x.NumericID); x.FirstReady && current != nil && !current.Gone {
			nowReady = append(nowReady, *current)
		}
		*r = history.NewRecord(x.Transition, x.instance, x.at)
		r.Reason = sh.overrides.explain(&x.instance, r.Rule, r.Reason)
		if !x.FirstReady && !x.instance.Gone || !sh.pace.Load().shedding { // the history has them all
			sh.log.Info("instance health changed", "service", x.Service, "instance", x.Instance, "from", x.From, "to", x.To, "rule", x.Rule, "reason", r.Reason)
		}
		if a, quarantined := sh.historyAlerts.add(*r); quarantined {
			sh.recordEvent(x.Service, alert.Alert{Reason: a.Reason, Details: a.Details, Message: string(a.Reason) + ": " + a.Message})
		}
		sh.noteRemovalInUse(r)
	}
	if sh.transitions = sh.transitions[len(records):]; len(sh.transitions) == 0 {
		sh.transitions = nil
	}
	if len(records) > 0 {
		sh.records.Queue(records, nowReady...)
	}
}
