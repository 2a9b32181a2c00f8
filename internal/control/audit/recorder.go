package audit

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	// maxBacklog is the number of unsealed records at which the current window stops ending. Its limits
	// then bound what failed calls can add to the store, however long the bucket is unavailable.
	maxBacklog   = 10_000
	maxQueued    = 5000 // records held in memory while the store fails
	maxBatch     = 500
	writeTimeout = 2 * time.Second // how long a call or a shutdown waits for the store
	flushTimeout = time.Minute
	retryDelay   = 5 * time.Second
)

// Recorder stores the records that are not committed with a change. A failure of the store never fails
// a call: the record waits in memory. It is safe for concurrent use.
type Recorder struct {
	store store.Store
	log   *slog.Logger
	wake  chan struct{}

	mu      sync.Mutex
	window  *window  // nil if nothing has happened since the last one ended
	queued  []Record // waiting for Run to store them
	dropped int
}

// NewRecorder returns a Recorder. The caller must call Run. log may be nil.
func NewRecorder(s store.Store, log *slog.Logger) *Recorder {
	return &Recorder{store: s, log: cmp.Or(log, slog.New(slog.DiscardHandler)), wake: make(chan struct{}, 1)}
}

// Begin starts the record of a call, and returns the context for the call's work. Call end with the
// call's result. Denied calls are aggregated unless recordDenied is set.
func (rec *Recorder) Begin(ctx context.Context, r Record, recordDenied bool) (_ context.Context, end func(error)) {
	c := &call{record: stamp(r), writes: map[string]store.Write{}}
	return context.WithValue(ctx, callsKey{}, []*call{c}), func(err error) {
		c.mu.Lock()
		r, committed, skipped, forwarded := c.record.withResult(err), c.committed, c.skipped, c.forwarded
		c.mu.Unlock()
		if !committed {
			r.Change = nil
		}
		switch {
		case forwarded, committed && err == nil:
		case committed:
			rec.put(ctx, r)
		case IsDenial(err) && (skipped || !recordDenied):
			rec.aggregate(r)
		case !skipped:
			rec.putOrAggregate(ctx, r)
		}
	}
}

// Record stores the record of an action that ended with err and committed nothing, such as a login.
func (rec *Recorder) Record(ctx context.Context, r Record, err error) {
	rec.putOrAggregate(ctx, stamp(r).withResult(err))
}

// Deny counts a call that was denied with err. It does not block.
func (rec *Recorder) Deny(r Record, err error) { rec.aggregate(stamp(r).withResult(err)) }

// IsDenial reports whether err means that the caller was not authenticated or not authorized.
func IsDenial(err error) bool {
	code := errcode.CodeOf(err)
	return code == errcode.Forbidden || code == errcode.Unauthenticated
}

func stamp(r Record) Record {
	r.ID, r.Time = ulid.Make().String(), time.Now().UTC()
	return r
}

func (rec *Recorder) windowLocked() *window {
	if rec.window == nil {
		rec.window = newWindow(time.Now())
		notify.Signal(rec.wake)
	}
	return rec.window
}

func (rec *Recorder) aggregate(r Record) {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.windowLocked().aggregate(r.bounded())
}

func (rec *Recorder) putOrAggregate(ctx context.Context, r Record) {
	rec.mu.Lock()
	admitted := rec.windowLocked().admit(r.bounded())
	rec.mu.Unlock()
	if admitted {
		rec.put(ctx, r)
	}
}

// put stores r before it returns, unless the store is failing.
func (rec *Recorder) put(ctx context.Context, r Record) {
	rec.mu.Lock()
	failing := len(rec.queued) > 0
	rec.mu.Unlock()
	if failing || rec.commit(context.WithoutCancel(ctx), writeTimeout, r) != nil {
		rec.mu.Lock()
		defer rec.mu.Unlock()
		rec.enqueueLocked(r.bounded())
	}
}

func (rec *Recorder) enqueueLocked(records ...Record) {
	fit := min(len(records), maxQueued-len(rec.queued))
	rec.queued = append(rec.queued, records[:fit]...)
	rec.dropped += len(records) - fit
	notify.Signal(rec.wake)
}

func (rec *Recorder) commit(ctx context.Context, timeout time.Duration, records ...Record) error {
	ctx, cancel := context.WithTimeout(Detach(ctx), timeout)
	defer cancel()
	txn := store.Transaction{ID: ulid.Make().String()}
	for _, r := range records {
		txn.Writes = append(txn.Writes, r.write())
	}
	_, err := rec.store.Apply(ctx, txn)
	return err
}

// Run stores each minute's aggregates, and retries failed writes. When ctx is done, it makes a last
// attempt to store everything.
func (rec *Recorder) Run(ctx context.Context) error {
	var failures logthrottle.Throttle
	for ctx.Err() == nil {
		var windowEnded <-chan time.Time
		if wait, open := rec.endWindowIfDue(ctx); open {
			windowEnded = time.After(wait)
		}
		if err := rec.flush(ctx); err != nil {
			if ctx.Err() == nil && failures.RecordFailure(time.Now()) {
				rec.log.Warn("cannot store audit records; they wait in memory", "error", err)
			}
			retry.Sleep(ctx, retryDelay)
			continue
		}
		failures.RecordSuccess(time.Now())
		select {
		case <-windowEnded:
		case <-rec.wake:
		case <-ctx.Done():
		}
	}
	rec.endWindow()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	if err := rec.flush(last); err != nil {
		rec.log.Error("cannot store audit records before exiting", "records", len(rec.Unstored()), "error", err)
	}
	return nil
}

// endWindowIfDue returns how long the current window remains open, or false if there is none.
func (rec *Recorder) endWindowIfDue(ctx context.Context) (wait time.Duration, open bool) {
	rec.mu.Lock()
	w := rec.window
	rec.mu.Unlock()
	if w == nil {
		return 0, false
	}
	if wait := time.Until(w.end); wait > 0 {
		return wait, true
	}
	ctx, cancel := context.WithTimeout(ctx, retryDelay)
	defer cancel()
	if backlog, _, _ := rec.store.List(ctx, store.Query{Kind: Kind.Name, Limit: maxBacklog}); len(backlog) == maxBacklog {
		w.end = w.end.Add(time.Minute) // only this goroutine uses end
		return time.Until(w.end), true
	}
	rec.endWindow()
	return 0, false
}

func (rec *Recorder) endWindow() {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.enqueueLocked(rec.window.records()...)
	rec.window = nil
}

func (rec *Recorder) flush(ctx context.Context) error {
	for {
		rec.mu.Lock()
		batch := rec.queued[:min(len(rec.queued), maxBatch)]
		rec.mu.Unlock()
		if len(batch) == 0 {
			return nil
		}
		if err := rec.commit(ctx, flushTimeout, batch...); err != nil {
			return err
		}
		rec.mu.Lock()
		rec.queued = slices.Clone(rec.queued[len(batch):])
		rec.mu.Unlock()
	}
}

// Unstored returns the records that are only in this replica's memory, including current aggregates.
func (rec *Recorder) Unstored() []Record {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	return append(rec.window.records(), rec.queued...)
}

// Dropped returns the number of records that were lost because the store failed for too long.
func (rec *Recorder) Dropped() int {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	return rec.dropped
}
