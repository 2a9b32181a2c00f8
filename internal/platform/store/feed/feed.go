// Package feed implements store watches over a database's commit log. It caches the newest commits,
// so only watchers that fall behind read the database.
package feed

import (
	"bytes"
	"context"
	"slices"
	"sort"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Size limits of a Feed's in-memory cache of recent commits.
const (
	maxCommits = 512
	maxBytes   = 1 << 20 // total size of document bodies
)

// Log reads a database's commit log. Commit sequence numbers increase but may have gaps.
type Log struct {
	// Bounds returns the newest sequence, and the sequence up to which the log has been pruned.
	Bounds func(ctx context.Context) (newest, floor uint64, err error)
	// Read returns one or more whole commits directly after sequence from. An error ends the watcher.
	Read func(ctx context.Context, from uint64) ([]store.Commit, error)
}

// Feed delivers commits to watchers. It is safe for concurrent use.
type Feed struct {
	log     Log
	alive   context.Context // canceled when the store closes or fails
	changed notify.Broadcast

	mu             sync.Mutex
	base, newest   uint64          // commit sequences that bound the cache
	commits        []store.Commit  // all commits in (base, newest]
	bytes          int             // total size of the cached document bodies
	watchers       context.Context // parent of the watchers started since the last Invalidate
	cancelWatchers context.CancelCauseFunc
}

// New returns a Feed over log, whose newest commit has the given sequence number. When ctx is
// canceled, watchers fail with its cause, or with store.ErrClosed if it has none.
func New(ctx context.Context, sequence uint64, log Log) *Feed {
	f := &Feed{log: log, alive: ctx, base: sequence, newest: sequence}
	f.watchers, f.cancelWatchers = context.WithCancelCause(ctx)
	return f
}

// Sequence returns the sequence number of the newest commit known to the feed.
func (f *Feed) Sequence() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.newest
}

// Append delivers new commits to watchers. previous is the sequence number just before them; if that
// is not the feed's newest sequence, Append does nothing and returns false.
func (f *Feed) Append(previous uint64, commits []store.Commit) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.newest != previous {
		return false
	}
	for _, c := range commits {
		f.commits, f.newest = append(f.commits, c), c.Sequence
		f.bytes += totalBodyBytes(c)
	}
	n := 0
	for ; len(f.commits)-n > maxCommits || f.bytes > maxBytes; n++ {
		f.bytes -= totalBodyBytes(f.commits[n])
		f.base = f.commits[n].Sequence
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

// Reset empties the cache and continues from sequence. Watchers read earlier commits from the log.
func (f *Feed) Reset(sequence uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.resetLocked(sequence)
}

// Invalidate empties the cache, continues from sequence, and fails all current watchers with cause.
// Use it when documents changed without a log entry, so that watchers must list them again.
func (f *Feed) Invalidate(sequence uint64, cause error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cancelWatchers(cause)
	f.watchers, f.cancelWatchers = context.WithCancelCause(f.alive)
	f.resetLocked(sequence)
}

func (f *Feed) resetLocked(sequence uint64) {
	f.base, f.newest, f.commits, f.bytes = sequence, sequence, nil, 0
	f.changed.Notify()
}

// after returns a copy of the first commit after sequence number from, or a channel to wait on if
// there is none yet. It returns neither if the commit is no longer cached.
func (f *Feed) after(from uint64) (store.Commit, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if from >= f.newest {
		return store.Commit{}, f.changed.Wait()
	}
	if from < f.base {
		return store.Commit{}, nil
	}
	c := f.commits[sort.Search(len(f.commits), func(i int) bool { return f.commits[i].Sequence > from })]
	c.Changes = slices.Clone(c.Changes)
	for i := range c.Changes {
		c.Changes[i].Body = bytes.Clone(c.Changes[i].Body)
	}
	return c, nil
}
