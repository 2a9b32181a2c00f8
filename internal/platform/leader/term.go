package leader

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/watchcache"
	"github.com/fairlead-platform/fairlead/view"
)

// ErrDeposed means that a write was rejected because another replica has become the leader.
var ErrDeposed = errors.New("another replica is the leader")

const commitRetryDelay = 100 * time.Millisecond

// Term is one uninterrupted period of leadership. It is safe for concurrent use.
type Term struct {
	// FirstCommit and FirstEpoch are the store commit number and election number at the term's start.
	FirstCommit, FirstEpoch uint64

	cfg      Config
	reason   string    // why the lease was available
	acquired time.Time // when the lease was requested, which is no later than when it began
	cache    *watchcache.Cache
	cancel   context.CancelCauseFunc
	done     <-chan struct{}

	mu      sync.Mutex
	epoch   view.Epoch
	version uint64          // store version of the election record
	nonces  map[string]bool // random IDs of the election records that this term tried to write
}

// Done returns a channel that is closed when this period of leadership ends.
func (t *Term) Done() <-chan struct{} { return t.done }

// Sequence returns a commit number that grows whenever a stored document of one of kinds changes.
func (t *Term) Sequence(kinds ...string) uint64 { return t.cache.LastChange(kinds...) }

// Wait blocks until the leader's in-memory indexes contain the store commit with that sequence.
func (t *Term) Wait(ctx context.Context, sequence uint64) error { return t.cache.Wait(ctx, sequence) }

// Epoch returns the ID of this leader's election, by which peers tell it from a former leader.
func (t *Term) Epoch() view.Epoch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.epoch
}

// fence returns a commit precondition that rejects the writes of a former leader: it fails if the
// stored election record has changed.
func (t *Term) fence() store.Check {
	t.mu.Lock()
	defer t.mu.Unlock()
	return store.Check{Key: epochKey, Version: t.version}
}

// Commit stores writes atomically, or returns ErrDeposed if this replica is no longer the leader.
// Pass no writes to check leadership only.
func (t *Term) Commit(ctx context.Context, writes []store.Write) error {
	_, err := t.Apply(ctx, store.Apply{Writes: writes})
	return err
}

// Apply commits the transaction a under a new ID and returns the commit's sequence number. If another
// replica has become the leader, it instead ends the term and returns ErrDeposed.
func (t *Term) Apply(ctx context.Context, a store.Apply) (uint64, error) {
	checks := slices.Clip(a.Checks)
	for {
		a.Checks = append(checks, t.fence())
		sequence, err := t.applyUntilKnown(ctx, a)
		conflict := store.AsConflict(err)
		if conflict == nil || conflict.Key != epochKey {
			return sequence, err
		}
		if err := t.resolveConflict(conflict); err != nil {
			return 0, err
		}
	}
}

// applyUntilKnown commits transaction a and returns its sequence number. It retries while the outcome
// is unknown, unless the store is gone. Attempts share one ID, so a commits at most once.
func (t *Term) applyUntilKnown(ctx context.Context, a store.Apply) (uint64, error) {
	a.ID = newID()
	for {
		res, err := t.cfg.Store.Apply(ctx, a)
		if !errors.Is(err, store.ErrUnknown) || errors.Is(err, store.ErrGone) {
			return res.Sequence, err
		}
		if retry.Sleep(ctx, commitRetryDelay); ctx.Err() != nil {
			return 0, err
		}
	}
}

// resolveConflict handles a commit that failed because the stored election record changed. If this
// leader wrote that record itself, it adopts it and returns nil. Otherwise it stops leading.
func (t *Term) resolveConflict(c *store.ConflictError) error {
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

func (t *Term) setEpochLocked(r epochRecord, recordVersion uint64) {
	t.version = recordVersion
	t.epoch = view.Epoch{Incarnation: t.cfg.Store.Incarnation(), Number: r.Number, Nonce: r.Nonce}
}

// RaiseEpoch makes the leader's epoch (its election number) greater than above, without ending its
// leadership. A leader needs this when its store was restored from a backup and peers have seen later
// epochs. If calls overlap, one of them takes effect.
func (t *Term) RaiseEpoch(ctx context.Context, above uint64) error {
	err := t.writeEpoch(ctx, above)
	if conflict := store.AsConflict(err); conflict != nil {
		return t.resolveConflict(conflict)
	}
	return err
}

// writeEpoch stores a new election record that names this replica as the leader, provided that checks
// hold. The record's number is max(above, current number) + 1.
func (t *Term) writeEpoch(ctx context.Context, above uint64, checks ...store.Check) error {
	next := epochRecord{Nonce: newID(), Holder: t.cfg.Name, Address: t.cfg.Address, AcquiredAt: time.Now()}
	t.mu.Lock()
	version := t.version
	next.Number = max(above, t.epoch.Number) + 1
	t.nonces[next.Nonce] = true
	t.mu.Unlock()
	body, err := json.Marshal(next)
	if err != nil {
		return err
	}
	writes := []store.Write{{Key: epochKey, Expect: version, Body: body}}
	sequence, err := t.applyUntilKnown(ctx, store.Apply{Checks: checks, Writes: writes})
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && sequence > t.version {
		t.setEpochLocked(next, sequence)
	}
	return err
}
