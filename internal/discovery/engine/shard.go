package engine

import (
	"context"
	"log/slog"
	"runtime/metrics"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// numShards divides the services, so that a withdrawal waits for at most a part of a tick. It is a constant, so
// that every machine behaves alike.
const numShards = 8

// shared is what the shards of a leadership term have in common. All of it is safe for concurrent use.
type shared struct {
	engine    *Engine
	leader    Leader
	log       *slog.Logger
	startedAt time.Time // when the state had been loaded

	index       *registry.Index
	feed        *inventory.Feed
	probes      *scheduler.Scheduler
	records     *history.Writer
	summaries   summaryTable
	directory   evaluate.Directory
	counters    evidence.Counters
	concurrency concurrencyTable
	calls       outcome.CallTable
	errors      errorWatches

	reach       atomic.Pointer[peerReach]
	pace        atomic.Pointer[pace]
	flushWanted chan struct{} // signals that a shard has a change that must not wait for the tick
	syncWanted  chan struct{} // likewise for inputs and announcements
	arrivals    arrivals
	hasChanges  atomic.Bool // [Engine.Changed] is due
}

// shard owns some of the services, with their instances, evidence and views. Only its own goroutine uses the
// fields after its inbox. Others send it functions, or read what it publishes in [shared].
type shard struct {
	*shared
	number int
	inbox

	inputs    *inputs
	eval      *evaluate.Evaluator
	ingest    *evidence.Collector
	inventory *inventory.Inventory
	services  serviceMap
	// redeclared has the services whose sources have changed since their views' routes were built.
	redeclared  map[string]bool
	transitions []datedTransition      // not recorded yet
	takenProbes []evidence.ProbeReport // alternates with probeResults
	tickCount   uint64
	sliceStart  time.Time // see keepRunning
	lastOutage  time.Time // when a tick last found the store unavailable

	publisher     viewPublisher
	guards        fractionGuardTracker
	alerts        alertSet
	historyAlerts *historyAlerts
	overrides     overrideSet
	failover      failoverTracker
	tombstones    tombstones
	latency       ejectionLatencyTracker
	zoneOutcomes  zoneOutcomes
}

// inbox holds the work that waits for a shard. It is safe for concurrent use.
type inbox struct {
	// urgent has what may withdraw an instance: changes in the sources, routes and overrides, and publications. The
	// shard takes ticks and queries from bulk only while urgent is empty, or after maxBulkWait.
	urgent, bulk chan func()
	stopped      chan struct{}
	needsFlush   atomic.Bool
	flushPosted  atomic.Bool // one is waiting in urgent
	awaitsViews  atomic.Bool // some service's first view is deferred

	mu           sync.Mutex
	probeResults []evidence.ProbeReport
	refusing     map[string]bool // services with a waiting report of refused connections
}

// maxBulkWait limits how long urgent work keeps ticks from a shard. Without ticks, exited instances would pile up and
// new ones would stay at the fastest probe interval, which adds to the overload.
const maxBulkWait = 200 * time.Millisecond

// inboxSize is how many functions may wait in each lane before their senders do.
const inboxSize = 256

func (sh *shard) owns(service string) bool { return registry.ShardOf(service, numShards) == sh.number }

// run executes the shard's work until ctx is done.
func (sh *shard) run(ctx context.Context) {
	defer close(sh.stopped)
	defer func() { sh.recordTransitions(len(sh.transitions)) }()
	sh.sliceStart = time.Now()
	for lastTurn := time.Now(); ctx.Err() == nil; lastTurn = time.Now() {
		for time.Since(lastTurn) < maxBulkWait && ctx.Err() == nil && len(sh.urgent)+len(sh.transitions) > 0 {
			if sh.keepRunning(); len(sh.urgent) > 0 {
				(<-sh.urgent)()
			} else {
				sh.recordTransitions(transitionsAtOnce)
			}
		}
		if len(sh.bulk) > 0 {
			sh.runUrgent()
			(<-sh.bulk)()
			continue
		} else if len(sh.transitions) > 0 {
			continue
		}
		select {
		case f := <-sh.urgent:
			sh.sliceStart = time.Now()
			f()
		case f := <-sh.bulk:
			sh.sliceStart = time.Now()
			sh.runUrgent() // the select may have had a choice
			f()
		case <-ctx.Done():
		}
	}
}

const (
	timeSlice    = 2 * time.Millisecond  // well below the 10 ms after which the runtime preempts a goroutine
	yieldTime    = 50 * time.Microsecond // long enough that another goroutine starts
	longRunQueue = 16                    // goroutines; behind fewer, preemption costs less than a sleep
)

// keepRunning gives the shard priority over other goroutines. Call it often during long work.
//
// A preempted goroutine waits behind all runnable ones. When CPU time is short, those are thousands of connections'
// goroutines, and a shard would run for 10 ms in every 300. One that a timer wakes runs next, in the time slice of
// the goroutine that ran last.
func (sh *shard) keepRunning() {
	if time.Since(sh.sliceStart) <= timeSlice {
		return
	}
	runnable := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	if metrics.Read(runnable); runnable[0].Value.Uint64() > longRunQueue {
		time.Sleep(yieldTime)
	}
	sh.sliceStart = time.Now()
}

// runUrgent executes the urgent work that is waiting, and records its verdict changes.
func (sh *shard) runUrgent() {
	for range len(sh.urgent) {
		(<-sh.urgent)()
	}
	sh.recordTransitions(len(sh.transitions))
}

// post passes f to the shard's goroutine. wait returns when f has, or false if the term ended first.
func (in *inbox) post(lane chan func(), f func()) (wait func() bool) {
	done := make(chan struct{})
	select {
	case lane <- func() { f(); close(done) }:
	case <-in.stopped:
	}
	return func() bool {
		select {
		case <-done:
			return true
		case <-in.stopped:
			return false
		}
	}
}

// query calls f on the shard's goroutine, after any urgent work. It returns false if the term has ended.
func (sh *shard) query(f func(*shard)) bool { return sh.post(sh.bulk, func() { f(sh) })() }

// command is like query for urgent work.
func (sh *shard) command(f func(*shard)) bool { return sh.post(sh.urgent, func() { f(sh) })() }

// Post implements [inventory.Shard].
func (sh *shard) Post(f func(*inventory.Inventory)) { sh.post(sh.urgent, func() { f(sh.inventory) }) }

// Do implements [inventory.Shard].
func (sh *shard) Do(f func(*inventory.Inventory)) { sh.command(func(sh *shard) { f(sh.inventory) }) }

// requestFlush asks for the shard's urgent changes to be published without waiting for the next tick. Any
// goroutine may call it.
func (sh *shard) requestFlush() {
	sh.needsFlush.Store(true)
	notify.Signal(sh.flushWanted)
}

// AddProbe implements [scheduler.Receiver].
func (sh *shard) AddProbe(r evidence.ProbeReport) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.probeResults = append(sh.probeResults, r); r.Result == eligibility.Refused {
		sh.requestFlush()
	}
}

// takeProbes passes the waiting probe results to the collector.
func (sh *shard) takeProbes() {
	const usualProbes = 8 << 10 // a few seconds of them at 60,000 instances
	sh.mu.Lock()
	sh.probeResults, sh.takenProbes = reuse(sh.takenProbes, usualProbes), sh.probeResults
	sh.mu.Unlock()
	for part := range slices.Chunk(sh.takenProbes, 256) {
		sh.keepRunning()
		sh.ingest.AddProbes(part)
	}
	for _, r := range sh.takenProbes {
		if r.Result != eligibility.Good {
			sh.latency.recordFailure(r.Instance, r.FailedAt)
		}
	}
}

// shardOf returns the shard that owns a service.
func (ls *leaderState) shardOf(service string) *shard {
	return ls.shards[registry.ShardOf(service, numShards)]
}

// queryAll calls f on each shard, in any order. The calls do not overlap. It returns false if the term has ended.
//
// It queues at all shards at once, because each queue can take seconds under overload. A shard whose turn comes during
// another's call does not wait, which would delay its withdrawals, but is asked again.
func (ls *leaderState) queryAll(f func(*shard)) bool {
	var turn sync.Mutex
	var called [numShards]bool
	for {
		var waits []func() bool
		for i, sh := range ls.shards {
			if called[i] {
				continue
			}
			waits = append(waits, sh.post(sh.bulk, func() {
				if called[i] = turn.TryLock(); called[i] {
					defer turn.Unlock()
					f(sh)
				}
			}))
		}
		running := true
		for _, wait := range waits {
			running = wait() && running
		}
		if !running || len(waits) == 0 {
			return running
		}
	}
}

// query calls f on the shard that owns a service. It returns false if this replica is not the leader.
func (e *Engine) query(service string, f func(*shard)) bool {
	t := e.currentLeaderState()
	return t != nil && t.shardOf(service).query(f)
}

// command is like query for urgent work.
func (e *Engine) command(service string, f func(*shard)) bool {
	t := e.currentLeaderState()
	return t != nil && t.shardOf(service).command(f)
}

// queryAll is like [leaderState.queryAll]. It returns false if this replica is not the leader.
func (e *Engine) queryAll(f func(*shard)) bool {
	t := e.currentLeaderState()
	return t != nil && t.queryAll(f)
}
