package feed

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Watch returns a watcher for the commits after sequence number from. See store.Store.
func (f *Feed) Watch(ctx context.Context, from uint64) (store.Watcher, error) {
	f.mu.Lock()
	parent := f.watchers // read first, so that a concurrent Invalidate ends this watcher
	f.mu.Unlock()
	newest, floor, err := f.log.Bounds(ctx) // a List may be ahead of the cache
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot watch from sequence %d: %w", from, err)
	case from < floor:
		return nil, prunedSequenceError(from, floor)
	case from > newest:
		return nil, fmt.Errorf("cannot watch from sequence %d: %w (the latest is %d)", from, store.ErrFuture, newest)
	}
	w := &watcher{feed: f, from: from}
	w.alive, w.cancel = context.WithCancel(parent)
	return w, nil
}

func prunedSequenceError(requested, prunedThrough uint64) error {
	return fmt.Errorf("cannot watch from sequence %d: %w (pruned through %d)", requested, store.ErrTooOld, prunedThrough)
}

// watcher delivers a Feed's commits in order to one consumer.
type watcher struct {
	feed    *Feed
	alive   context.Context
	cancel  context.CancelFunc
	from    uint64         // the last sequence delivered
	pending []store.Commit // read from the log but not yet delivered
	err     error          // once set, returned by every call to Next
}

func (w *watcher) Next(ctx context.Context) (store.Commit, error) {
	for w.err == nil {
		c, err := w.step(ctx)
		// Checked after the step, so that no commit appended after Invalidate is delivered.
		ended := context.Cause(w.alive)
		if errors.Is(ended, context.Canceled) {
			ended = store.ErrClosed
		}
		if w.err = cmp.Or(ended, ctx.Err(), err); w.err == nil && c.Sequence != 0 {
			w.from = c.Sequence
			return c, nil
		}
	}
	return store.Commit{}, w.err
}

// step returns the next commit if it is in memory. Otherwise it waits for one or reads the database's
// log, and returns a zero commit so that the caller tries again.
func (w *watcher) step(ctx context.Context) (c store.Commit, err error) {
	if len(w.pending) > 0 {
		c, w.pending = w.pending[0], w.pending[1:]
		return c, nil
	}
	c, wake := w.feed.after(w.from)
	if wake != nil {
		select {
		case <-wake:
		case <-w.alive.Done():
		case <-ctx.Done():
		}
	} else if c.Sequence == 0 {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(w.alive, cancel)()
		if w.pending, err = w.feed.log.Read(ctx, w.from); err == nil && len(w.pending) == 0 {
			err = fmt.Errorf("the commits after %d are missing from the log", w.from)
		}
	}
	return c, err
}

// Close stops the watcher. It may be called while Next waits.
func (w *watcher) Close() { w.cancel() }

// Rows is the result of an SQL query.
type Rows interface {
	Next() bool
	Scan(dest ...any) error
	Err() error
}

// Scan groups rows, one per document change, into the commits after sequence number from. It stops
// between commits once their bodies exceed byteLimit. Each row holds: the log's newest and last
// pruned sequence numbers; the commit's sequence number and transaction ID (NULL if there are no
// commits); and the document's kind, name and body (NULL if the commit has no changes).
func Scan(rows Rows, from uint64, byteLimit int) (commits []store.Commit, newest uint64, err error) {
	for rows.Next() {
		var floor uint64
		var sequence sql.NullInt64
		var id, kind, name sql.NullString
		var body []byte
		if err := rows.Scan(&newest, &floor, &sequence, &id, &kind, &name, &body); err != nil {
			return nil, 0, err
		}
		if from < floor {
			return nil, 0, prunedSequenceError(from, floor)
		}
		if n := len(commits); n == 0 || commits[n-1].Sequence != uint64(sequence.Int64) {
			if !sequence.Valid || byteLimit < 0 {
				break
			}
			commits = append(commits, store.Commit{Sequence: uint64(sequence.Int64), ApplyID: id.String})
		}
		if c := &commits[len(commits)-1]; kind.Valid {
			d := store.Document{Key: store.Key{Kind: kind.String, Name: name.String}, Version: c.Sequence, Body: body}
			c.Changes = append(c.Changes, store.Change{Document: d, Deleted: body == nil})
			byteLimit -= len(body)
		}
	}
	return commits, newest, rows.Err()
}
