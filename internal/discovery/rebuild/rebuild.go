// Package rebuild derives verdicts from stored verdict changes and retained evidence.
//
// Every rebuild selects a checkpoint for each instance, which is the state in one of its stored
// verdict changes, and replays the evidence that follows with [evaluate.Rebuild]. A [Replica] and
// [Leader.Drill] use the latest changes. [Leader.Recompute] uses those from before its window.
package rebuild

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// MaxTicks limits how many seconds of evidence a new leader replays. In a large region,
	// [evidence.Archive.Load] limits it further.
	MaxTicks = 1800
	// minTicks is the least evidence, in seconds, from which conclusions are drawn.
	minTicks       = 60
	pageSize       = 2000 // documents per read of the store
	docsPerDecoder = 500
	// writeTimeout limits each wait for the leader to store what it has buffered.
	writeTimeout = 30 * time.Second
	pollInterval = 100 * time.Millisecond
)

// Leader is the part of a leader's state that a rebuild works with. All fields are required.
type Leader struct {
	Term     context.Context // ends with leadership
	Store    store.Store
	Commit   func(context.Context, []store.Write) error // fails unless this replica leads
	Records  *history.Writer
	Evidence *evidence.Archive
	// FlushEvidence starts to write the buffered evidence to the bucket.
	FlushEvidence func()
	// Takeover is the time for the election and for reconnections, which a drill adds to that of the rebuild.
	Takeover time.Duration
	// Recomputing is held during a recomputation, to limit the load on the leader.
	Recomputing *sync.Mutex

	Shards Shards
}

// Shards gives access to the live verdicts.
type Shards interface {
	// LastTick returns the last tick that all shards have ended.
	LastTick() int64
	// PauseTicks waits until no tick is in progress, and keeps the next from starting.
	PauseTicks() (resume func())
	// Visit calls f on each shard in turn. replace applies and publishes the result of e.PlanReplacement.
	Visit(f func(e *evaluate.Evaluator, replace func(evaluate.Transition)))
}

var silent = slog.New(slog.DiscardHandler)

var errLeadershipLost = errcode.New(errcode.Unavailable, "retry in a few seconds", "the rebuild was interrupted: this replica is no longer the leader")

// whileLeading returns a context that also ends with leadership.
func (l *Leader) whileLeading(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.Term, func() { cancel(errLeadershipLost) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// waitStored reports whether the verdict changes up to the given tick were stored in time.
func (l *Leader) waitStored(ctx context.Context, tick int64) bool {
	// A tick's changes are queued before the next tick starts.
	return waitUntil(ctx, func() bool { return l.Shards.LastTick() > tick }) && l.waitQueued(ctx)
}

// waitQueued reports whether the verdict changes that are queued now were stored in time.
func (l *Leader) waitQueued(ctx context.Context) bool {
	select {
	case <-l.Records.Stored():
		return true
	case <-time.After(writeTimeout):
	case <-ctx.Done():
	}
	return false
}

func waitUntil(ctx context.Context, condition func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	return retry.Until(ctx, pollInterval, condition)
}

// snapshot holds the live verdicts at one tick.
type snapshot struct {
	tick      int64
	firstTick int64 // of the oldest instance; later than tick if there are none
	contracts map[string]evaluate.ServiceContract
	instances []liveInstance
}

// liveInstance is small, because ticks are paused while all instances are copied.
type liveInstance struct {
	service, id string
	source      registry.Source
	numericID   uint32
	eligibility.Decision
	gone  bool
	ahead bool // ejected early, with evidence from the next tick
}

// snapshot copies the verdicts of one service, or of all if service is empty.
func (l *Leader) snapshot(service string) snapshot {
	defer l.Shards.PauseTicks()()
	s := snapshot{tick: l.Shards.LastTick(), firstTick: l.Shards.LastTick() + 1, contracts: map[string]evaluate.ServiceContract{}}
	l.Shards.Visit(func(e *evaluate.Evaluator, _ func(evaluate.Transition)) {
		for name, c := range e.Contracts() {
			if service == "" || name == service {
				s.contracts[name] = c
				s.addInstances(e.Health(name))
			}
		}
	})
	return s
}

func (s *snapshot) addInstances(h evaluate.ServiceHealth) {
	for x := range h.Instances() {
		s.firstTick = min(s.firstTick, x.State.RegisteredAt)
		s.instances = append(s.instances, liveInstance{
			service: x.Record.Service, id: x.Record.ID, source: x.Record.Source, numericID: x.Record.NumericID, gone: x.Record.Gone,
			Decision: eligibility.Decision{Verdict: x.State.Verdict, Rule: x.State.Rule}, ahead: x.State.EvaluatedAt > s.tick,
		})
	}
}

// newEvaluator returns an evaluator with the live contracts, whose first tick follows after.
func (s snapshot) newEvaluator(after int64) *evaluate.Evaluator {
	e := evaluate.New(view.Version{}, view.Epoch{}, after)
	for name, c := range s.contracts {
		e.SetService(name, c.Contract, policy.FractionGuard{})
	}
	return e
}

// Coverage describes how much of a period's evidence could be read.
type Coverage struct {
	Seconds         int    `json:"seconds"`
	MissingSeconds  int    `json:"missingSeconds,omitempty"`
	UnreadableFiles int    `json:"unreadableFiles,omitempty"`
	Error           string `json:"error,omitempty"` // the first one
}

// Fraction returns the share of the period that has evidence.
func (c Coverage) Fraction() float64 {
	return float64(c.Seconds-c.MissingSeconds) / float64(max(c.Seconds, 1))
}

// gapFinder finds the missing ticks in the evidence that passes through it.
type gapFinder struct {
	Coverage
	lastMissing int64 // 0 if no tick is missing
}

// scanFunc is [evidence.Archive.Stored] or [evidence.Archive.Retained].
type scanFunc func(ctx context.Context, after, through int64, onError func(error)) iter.Seq[evidence.Tick]

// read returns the ticks that follow after, up to through. Coverage omits those up to countAfter.
func (g *gapFinder) read(ctx context.Context, scan scanFunc, after, countAfter, through int64) iter.Seq[evidence.Tick] {
	g.Seconds = int(max(through-countAfter, 0))
	g.MissingSeconds = g.Seconds
	onError := func(err error) {
		if g.UnreadableFiles++; g.Error == "" {
			g.Error = err.Error()
		}
	}
	return func(yield func(evidence.Tick) bool) {
		last := after
		for t := range scan(ctx, after, through, onError) {
			if t.Number > last+1 {
				g.lastMissing = t.Number - 1
			}
			if last = t.Number; last > countAfter {
				g.MissingSeconds--
			}
			if !yield(t) {
				return
			}
		}
		if last < through {
			g.lastMissing = through
		}
	}
}

// scanStore visits the documents that match q in order, a page at a time. It logs and skips those that are corrupt.
// The next page is read and decoded meanwhile, because no views are published until a new leader has finished.
func scanStore[T any](ctx context.Context, st store.Store, q store.Query, log *slog.Logger, visit func(store.Key, *T)) error {
	type page struct {
		docs   []store.Document
		values []T
		errs   []error
	}
	var decoding sync.WaitGroup
	defer decoding.Wait()
	var previous page
	for q.Limit = pageSize; ; {
		docs, _, err := st.List(ctx, q)
		decoding.Wait()
		if err != nil {
			return fmt.Errorf("cannot read %s records: %w", q.Kind, err)
		}
		next := page{docs, make([]T, len(docs)), make([]error, len(docs))}
		for first := 0; first < len(docs); first += docsPerDecoder {
			decoding.Go(func() {
				for i := first; i < min(first+docsPerDecoder, len(docs)); i++ {
					next.errs[i] = json.Unmarshal(docs[i].Body, &next.values[i])
				}
			})
		}
		for i, d := range previous.docs {
			if err := previous.errs[i]; err != nil {
				log.Warn("skipping a corrupt record", "record", d.Key, "error", err)
			} else {
				visit(d.Key, &previous.values[i])
			}
		}
		if previous = next; len(docs) == 0 {
			return nil
		}
		q.After = docs[len(docs)-1].Name
	}
}

// Difference compares an instance's live verdict with the rebuilt one.
type Difference struct {
	Service     string               `json:"service"`
	Instance    string               `json:"instance"`
	Live        eligibility.Decision `json:"live"`
	Rebuilt     eligibility.Decision `json:"rebuilt"`
	Explanation string               `json:"explanation"` // of the rebuilt verdict
}

// SkipReason is why an instance was not recomputed or compared.
type SkipReason string

// Reasons for skipping an instance.
const (
	NotRunning       SkipReason = "NotRunning" // it is starting, has exited, or its lease has expired
	Overridden       SkipReason = "Overridden"
	NoRecentEvidence SkipReason = "NoRecentEvidence"
	ChangedMeanwhile SkipReason = "ChangedMeanwhile"
	// ContractChanged and EvidenceMissing explain why a drill arrived at another verdict.
	ContractChanged SkipReason = "ContractChanged"
	EvidenceMissing SkipReason = "EvidenceMissing"
)
