package commitlog

import (
	"bytes"
	"context"
	"slices"
	"sort"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// This file implements store watches over a database's commit log. It caches the newest commits,
// so only watchers that fall behind read the database.

// Size limits of a Feed's in-memory cache of recent commits.
const (
	maxCachedCommits = 512
	maxCachedBytes   = 1 << 20 // total size of document bodies
)

// Log reads a database's commit log. Commit sequence numbers increase but may have gaps.
type Log struct {
	// Bounds returns the sequence numbers of the newest commit and of the last pruned commit.
	Bounds func(ctx context.Context) (newest, prunedThrough uint64, err error)
	// Read returns the next one or more whole commits. An error ends the watcher.
	Read func(ctx context.Context, afterSequence uint64) ([]store.Commit, error)
}

// Feed delivers commits to watchers. It is safe for concurrent use.
type Feed struct {
	log      Log
	storeCtx context.Context // canceled when the store closes or fails
	changed  notify.Broadcast

	mu                     sync.Mutex
	evictedThrough, newest uint64          // commit sequence numbers
	newestID               string          // the transaction ID of commit newest, or empty if unknown
	commits                []store.Commit  // cache of all commits in (evictedThrough, newest]
	bytes                  int             // total size of the cached document bodies
	watchersCtx            context.Context // parent of the watchers started since the last Invalidate
	cancelWatchers         context.CancelCauseFunc
}

// NewFeed returns a Feed that serves watches from log. When ctx is canceled, watchers fail with the
// cancellation cause, or with store.ErrClosed if there is none.
func NewFeed(ctx context.Context, newestSequence uint64, log Log) *Feed {
	f := &Feed{log: log, storeCtx: ctx, evictedThrough: newestSequence, newest: newestSequence}
	f.watchersCtx, f.cancelWatchers = context.WithCancelCause(ctx)
	return f
}

// NewestSequence returns the sequence number of the newest commit known to the feed.
func (f *Feed) NewestSequence() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.newest
}

// Newest is like NewestSequence, and also returns that commit's transaction ID, which is empty if it is unknown.
func (f *Feed) Newest() (sequence uint64, transactionID string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.newest, f.newestID
}

// Append delivers to watchers the commits that directly follow previousSequence. It does nothing and
// returns false unless previousSequence equals f.NewestSequence().
func (f *Feed) Append(previousSequence uint64, commits []store.Commit) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.newest != previousSequence {
		return false
	}
	for _, c := range commits {
		f.commits, f.newest, f.newestID = append(f.commits, c), c.Sequence, c.TransactionID
		f.bytes += totalBodyBytes(c)
	}
	n := 0
	for ; len(f.commits)-n > maxCachedCommits || f.bytes > maxCachedBytes; n++ {
		f.bytes -= totalBodyBytes(f.commits[n])
		f.evictedThrough = f.commits[n].Sequence
	}
	f.commits = slices.Delete(f.commits, 0, n)
	f.changed.Notify()
	return true
}

func totalBodyBytes(c store.Commit) (n int) {
	for _, change := range c.Changes {
		n += len(change.Body)
	}
	return n
}

// Reset empties the cache and sets the newest sequence number. Lagging watchers read from the log.
func (f *Feed) Reset(newestSequence uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.resetLocked(newestSequence)
}

// Invalidate is like Reset, but also fails all current watchers with cause. Use it when documents
// changed without a log entry, so that watchers must list them again.
func (f *Feed) Invalidate(newestSequence uint64, cause error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cancelWatchers(cause)
	f.watchersCtx, f.cancelWatchers = context.WithCancelCause(f.storeCtx)
	f.resetLocked(newestSequence)
}

// resetLocked empties the commit cache and wakes watchers, which then catch up from the database.
func (f *Feed) resetLocked(newestSequence uint64) {
	f.evictedThrough, f.newest, f.commits, f.bytes = newestSequence, newestSequence, nil, 0
	f.newestID = ""
	f.changed.Notify()
}

// nextCachedCommit returns a copy of the first commit newer than afterSequence. If there is none yet,
// it returns a channel to wait on. Both results are zero if the commit was evicted.
func (f *Feed) nextCachedCommit(afterSequence uint64) (store.Commit, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if afterSequence >= f.newest {
		return store.Commit{}, f.changed.Wait()
	}
	if afterSequence < f.evictedThrough {
		return store.Commit{}, nil
	}
	return Clone(f.commits[sort.Search(len(f.commits), func(i int) bool { return f.commits[i].Sequence > afterSequence })]), nil
}

// Clone returns a deep copy of c.
func Clone(c store.Commit) store.Commit {
	c.Changes = slices.Clone(c.Changes)
	for i := range c.Changes {
		c.Changes[i].Body = bytes.Clone(c.Changes[i].Body)
	}
	return c
}
