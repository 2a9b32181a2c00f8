package leader

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// ErrDeposed means that a write was rejected because another replica has become the leader.
var ErrDeposed = errors.New("another replica is the leader")

const commitRetryDelay = 100 * time.Millisecond

// Term is one uninterrupted period of leadership. It is safe for concurrent use.
type Term struct {
	// FirstCommit and FirstEpoch are the commit sequence number and epoch with which the term began.
	FirstCommit, FirstEpoch uint64

	cfg         Config
	reason      string // why the lease was available
	replica     string // the Elector's ID
	predecessor string // the address of the previous leader, if it may still be running
	ctx         context.Context
	cancel      context.CancelCauseFunc
	started     chan struct{} // closed once every component has started
	running     sync.WaitGroup
	backlog     *atomic.Pointer[[]byte] // the Elector's
	delay       atomic.Int64            // nanoseconds that goroutines have recently waited to run

	mu           sync.Mutex
	epoch        view.Epoch
	epochVersion uint64               // store version of the epoch record
	nonces       map[string]bool      // nonces of the epoch records that this term tried to write
	commits      map[string]time.Time // when each commit in progress began, by transaction ID
	storedAt     time.Time            // when the store's latest renewal of the lease was requested
	inOutage     bool                 // see [Term.StoreOutage]
	expiry       time.Time            // no other replica campaigns before this
	forget       []func()             // drop the components' state, once their goroutines have ended
}

// Done returns a channel that is closed when this period of leadership ends.
func (t *Term) Done() <-chan struct{} { return t.ctx.Done() }

// Context returns a context that is canceled when this period of leadership ends.
func (t *Term) Context() context.Context { return t.ctx }

// Go calls f in a new goroutine, once every component has started. f must return when ctx is done,
// because the next term waits for that. Call Go from [Component.Lead], or from another such goroutine.
func (t *Term) Go(f func(ctx context.Context)) {
	t.running.Go(func() {
		<-t.started
		f(t.ctx)
	})
}

// Tables returns the in-memory tables, which include all commits from before the term.
func (t *Term) Tables() *table.DB { return t.cfg.Tables }

// Snapshot implements [table.Tables].
func (t *Term) Snapshot() *table.Snapshot { return t.cfg.Tables.Snapshot() }

// Sync implements [table.Tables].
func (t *Term) Sync(ctx context.Context) (*table.Snapshot, error) { return t.cfg.Tables.Sync(ctx) }

// WaitIndexed blocks until the tables and indexes include the given store commit.
func (t *Term) WaitIndexed(ctx context.Context, sequence uint64) error {
	_, err := t.cfg.Tables.Wait(ctx, sequence)
	return err
}

// Reader gives access to records that are not in the cache. Its reads wait while the store is unavailable. Write
// with [Term.Apply] instead.
func (t *Term) Reader() store.Store { return waitingReader{t.cfg.Store, t} }

type waitingReader struct {
	store.Store
	term *Term
}

func (r waitingReader) Get(ctx context.Context, key store.Key) (d store.Document, err error) {
	for {
		if d, err = r.Store.Get(ctx, key); !r.term.awaitStore(ctx, err) {
			return d, err
		}
	}
}

func (r waitingReader) List(ctx context.Context, q store.Query) (docs []store.Document, sequence uint64, err error) {
	for {
		if docs, sequence, err = r.Store.List(ctx, q); !r.term.awaitStore(ctx, err) {
			return docs, sequence, err
		}
	}
}

// awaitStore pauses and returns true if err means that the store could not be reached, and the call should be
// repeated. A term outlasts an outage, so its work must not fail because of one.
func (t *Term) awaitStore(ctx context.Context, err error) bool {
	if !errors.Is(err, store.ErrUnavailable) || errors.Is(err, store.ErrUnknown) {
		return false
	}
	return retry.Sleep(ctx, pollInterval) && t.ctx.Err() == nil
}

// Epoch returns the term's current epoch. It changes only through [Term.RaiseEpoch], which is used
// after the store is restored from a backup.
func (t *Term) Epoch() view.Epoch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.epoch
}

// epochCheck returns a transaction precondition that fails once a newer epoch has been stored.
func (t *Term) epochCheck() store.Check {
	t.mu.Lock()
	defer t.mu.Unlock()
	return store.Check{Key: epochKey, Version: t.epochVersion}
}

// Commit stores writes atomically, or returns ErrDeposed if this replica is no longer the leader.
// Pass no writes to check leadership only. It also works on a full disk; see store.Transaction.Essential.
func (t *Term) Commit(ctx context.Context, writes []store.Write) error {
	_, err := t.Apply(ctx, store.Transaction{Writes: writes, Essential: true})
	return err
}

// Apply commits txn under a new transaction ID and returns the commit's sequence number. It waits while the
// store is unavailable. If another replica has become the leader, Apply ends the term and returns ErrDeposed.
func (t *Term) Apply(ctx context.Context, txn store.Transaction) (uint64, error) {
	checks := slices.Clip(txn.Checks)
	for {
		txn.Checks = append(checks, t.epochCheck())
		sequence, err := t.applyWithRetry(ctx, txn)
		if t.awaitStore(ctx, err) {
			continue
		}
		conflict := store.AsConflict(err)
		if conflict == nil || conflict.Key != epochKey {
			return sequence, err
		}
		if err := t.resolveEpochConflict(conflict); err != nil {
			return 0, err
		}
	}
}

// applyWithRetry commits txn at most once and returns the commit's sequence number. It retries while
// the store cannot tell whether the commit succeeded.
func (t *Term) applyWithRetry(ctx context.Context, txn store.Transaction) (uint64, error) {
	txn.ID = newID() // shared by all attempts, so that the store detects retries
	t.mu.Lock()
	t.commits[txn.ID] = time.Now()
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.commits, txn.ID)
	}()
	for {
		res, err := t.cfg.Store.Apply(ctx, txn)
		if !errors.Is(err, store.ErrUnknown) || errors.Is(err, store.ErrGone) {
			return res.Sequence, err
		}
		if retry.Sleep(ctx, commitRetryDelay); ctx.Err() != nil {
			return 0, err
		}
	}
}

// resolveEpochConflict handles a commit that failed because the stored epoch changed. It adopts an
// epoch that this term wrote. For any other epoch, it ends the term and returns ErrDeposed.
func (t *Term) resolveEpochConflict(c *store.ConflictError) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	var r epochRecord
	if c.Current.Version == c.Expected || json.Unmarshal(c.Current.Body, &r) != nil || !t.nonces[r.Nonce] {
		t.cancel(ErrDeposed)
		return ErrDeposed
	}
	t.setEpochLocked(r, c.Current.Version)
	return nil
}

// setEpochLocked updates the in-memory epoch from r, which the store holds at recordVersion. The
// caller must hold t.mu.
func (t *Term) setEpochLocked(r epochRecord, recordVersion uint64) {
	t.epochVersion = recordVersion
	t.epoch = view.Epoch{Incarnation: t.cfg.Store.Incarnation(), Number: r.Number, Nonce: r.Nonce}
}

// YieldToLaterEpoch is called when a peer has seen a later epoch. During an outage of the store, a successor is more
// likely than a restore, so it then ends the term and returns [ErrDeposed].
func (t *Term) YieldToLaterEpoch() error {
	if t.cfg.ExclusiveStore || t.StoreOutage() == 0 {
		return nil
	}
	t.cancel(ErrDeposed)
	return ErrDeposed
}

// RaiseEpoch moves the term to an epoch greater than epochFloor. Use it when peers have seen later
// epochs than a store restored from backup. If calls overlap, only one may take effect.
func (t *Term) RaiseEpoch(ctx context.Context, epochFloor uint64) error {
	if err := t.YieldToLaterEpoch(); err != nil {
		return err
	}
	err := t.writeEpoch(ctx, epochFloor)
	if conflict := store.AsConflict(err); conflict != nil {
		return t.resolveEpochConflict(conflict)
	}
	return err
}

// writeEpoch stores a new epoch with this replica as its leader, provided that checks pass. The new
// epoch is greater than both epochFloor and the current epoch.
func (t *Term) writeEpoch(ctx context.Context, epochFloor uint64, checks ...store.Check) error {
	next := epochRecord{Nonce: newID(), Holder: t.cfg.Name, Address: t.cfg.Address, AcquiredAt: time.Now()}
	t.mu.Lock()
	version := t.epochVersion
	next.Number = max(epochFloor, t.epoch.Number) + 1
	t.nonces[next.Nonce] = true
	t.mu.Unlock()
	tx := records.Tx{Transaction: store.Transaction{Checks: checks, Essential: true}}
	records.Put(&tx, Kind, epochKey.Name, version, next)
	sequence, err := t.applyWithRetry(ctx, tx.Transaction)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && sequence > t.epochVersion {
		t.setEpochLocked(next, sequence)
	}
	return err
}
