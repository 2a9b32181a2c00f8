// Package rebuild derives verdicts from stored verdict changes and retained evidence.
//
// Every rebuild selects a checkpoint for each instance, which is the state in one of its stored
// verdict changes, and replays the evidence that follows with [evaluate.Rebuild]. A new leader and
// [Leader.Drill] use the latest changes. [Leader.Recompute] uses those from before its window.
package rebuild

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"math"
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
	minTicks = 60
	pageSize = 500 // documents per read of the store
	// writeTimeout limits each wait for the leader to store what it has buffered.
	writeTimeout = 30 * time.Second
	pollInterval = 100 * time.Millisecond
)

// Checkpoints returns the states from which a new leader resumes, by numeric ID, and the tick of the
// oldest one. latest holds the last verdict change of each instance, by instance ID.
func Checkpoints(instances []registry.Instance, latest map[string]history.Record) (states map[uint32]*eligibility.State, oldestTick int64) {
	states, oldestTick = map[uint32]*eligibility.State{}, math.MaxInt64
	for _, row := range instances {
		if r, ok := latest[row.ID]; ok && r.Registration.NumericID == row.NumericID {
			states[row.NumericID], oldestTick = new(r.State), min(oldestTick, r.Tick)
		}
	}
	return states, oldestTick
}

// Leader is the part of a leader's state that a rebuild works with. All fields are required.
type Leader struct {
	Term     context.Context // ends with leadership
	Store    store.Store
	Commit   func(context.Context, []store.Write) error // fails unless this replica leads
	Records  *history.Writer
	Evidence *evidence.Archive
	// FlushEvidence starts to write the buffered evidence to the bucket.
	FlushEvidence func()
	// Publish publishes the changed views soon.
	Publish func()
	// Recomputing is held during a recomputation, to limit the load on the leader.
	Recomputing *sync.Mutex

	Lock sync.Locker // guards Eval, and is held during calls to OnReplace
	Eval *evaluate.Evaluator
	// OnReplace is called for each replaced verdict, and returns the records to store.
	OnReplace func(evaluate.Transition) []history.Record
}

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

func (l *Leader) now() int64 {
	l.Lock.Lock()
	defer l.Lock.Unlock()
	return l.Eval.Now()
}

// waitStored reports whether the verdict changes up to the given tick were stored in time.
func (l *Leader) waitStored(ctx context.Context, tick int64) bool {
	// A tick's changes are queued before the next tick starts.
	return waitUntil(ctx, func() bool { return l.now() > tick }) && l.waitQueued(ctx)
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
	for !condition() {
		if !retry.Sleep(ctx, pollInterval) {
			return false
		}
	}
	return true
}

// snapshot holds the live verdicts at one tick.
type snapshot struct {
	tick      int64
	firstTick int64 // of the oldest instance; later than tick if there are none
	contracts map[string]evaluate.ServiceContract
	instances []liveInstance
}

// liveInstance is small, because the leader's lock is held while all instances are copied.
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
	l.Lock.Lock()
	defer l.Lock.Unlock()
	s := snapshot{tick: l.Eval.Now(), firstTick: l.Eval.Now() + 1, contracts: l.Eval.Contracts()}
	for name := range s.contracts {
		if service != "" && name != service {
			delete(s.contracts, name)
			continue
		}
		for x := range l.Eval.Health(name).Instances() {
			s.firstTick = min(s.firstTick, x.State.RegisteredAt)
			s.instances = append(s.instances, liveInstance{
				service: name, id: x.Record.ID, source: x.Record.Source, numericID: x.Record.NumericID, gone: x.Record.Gone,
				Decision: eligibility.Decision{Verdict: x.State.Verdict, Rule: x.State.Rule}, ahead: x.State.EvaluatedAt > s.tick,
			})
		}
	}
	return s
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

// scanStore visits the documents that match q in order, a page at a time. Like a new leader, it skips
// those that are corrupt.
func scanStore[T any](ctx context.Context, st store.Store, q store.Query, visit func(*T)) error {
	for q.Limit = pageSize; ; {
		docs, _, err := st.List(ctx, q)
		if err != nil {
			return fmt.Errorf("cannot read %s records: %w", q.Kind, err)
		}
		for _, d := range docs {
			if x := new(T); json.Unmarshal(d.Body, x) == nil {
				visit(x)
			}
		}
		if len(docs) < pageSize {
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
