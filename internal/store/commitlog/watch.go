package commitlog

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// Watch returns a watcher for the commits newer than afterSequence. See store.Store.
func (f *Feed) Watch(ctx context.Context, afterSequence uint64) (store.Watcher, error) {
	f.mu.Lock()
	parent := f.watchersCtx // read first, so that a concurrent Invalidate ends this watcher
	f.mu.Unlock()
	newest, prunedThrough, err := f.log.Bounds(ctx) // a List may be ahead of the cache
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot watch from sequence %d: %w", afterSequence, err)
	case afterSequence < prunedThrough:
		return nil, PrunedError(afterSequence, prunedThrough)
	case afterSequence > newest:
		return nil, fmt.Errorf("cannot watch from sequence %d: %w (the latest is %d)", afterSequence, store.ErrFuture, newest)
	}
	w := &watcher{feed: f, lastSequence: afterSequence}
	w.ctx, w.cancel = context.WithCancel(parent)
	return w, nil
}

// PrunedError returns the store.ErrTooOld for a watcher whose next commit has been pruned.
func PrunedError(requested, prunedThrough uint64) error {
	return fmt.Errorf("cannot watch from sequence %d: %w (pruned through %d)", requested, store.ErrTooOld, prunedThrough)
}

// watcher delivers a Feed's commits in order to one consumer.
type watcher struct {
	feed         *Feed
	ctx          context.Context
	cancel       context.CancelFunc
	lastSequence uint64         // of the last commit delivered
	pending      []store.Commit // read from the log but not yet delivered
	err          error          // once set, returned by every call to Next
}

func (w *watcher) Next(ctx context.Context) (store.Commit, error) {
	for w.err == nil {
		c, err := w.tryNext(ctx)
		// Checked after the step, so that no commit appended after Invalidate is delivered.
		ended := context.Cause(w.ctx)
		if errors.Is(ended, context.Canceled) {
			ended = store.ErrClosed
		}
		if w.err = cmp.Or(ended, ctx.Err(), err); w.err == nil && c.Sequence != 0 {
			w.lastSequence = c.Sequence
			return c, nil
		}
	}
	return store.Commit{}, w.err
}

// tryNext returns the next commit if it is in memory. Otherwise it waits for a commit or loads more
// from the database, and returns the zero Commit, which means "call again".
func (w *watcher) tryNext(ctx context.Context) (c store.Commit, err error) {
	if len(w.pending) > 0 {
		c, w.pending[0] = w.pending[0], store.Commit{} // the array outlasts its last commit
		w.pending = w.pending[1:]
		return c, nil
	}
	c, wake := w.feed.nextCachedCommit(w.lastSequence)
	if wake != nil {
		select {
		case <-wake:
		case <-w.ctx.Done():
		case <-ctx.Done():
		}
	} else if c.Sequence == 0 {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(w.ctx, cancel)()
		if w.pending, err = w.feed.log.Read(ctx, w.lastSequence); err == nil && len(w.pending) == 0 {
			err = fmt.Errorf("the commits after %d are missing from the log", w.lastSequence)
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

// ScanCommits decodes the result of a commit log query, which has one row per document change. It
// stops at a commit boundary once the document bodies exceed byteLimit. It returns store.ErrTooOld if
// the log has been pruned beyond afterSequence.
func ScanCommits(rows Rows, afterSequence uint64, byteLimit int) (commits []store.Commit, newestSequence uint64, err error) {
	for rows.Next() {
		var prunedThrough uint64
		var sequence sql.NullInt64        // NULL if there are no commits
		var id, kind, name sql.NullString // kind and name are NULL if the commit has no changes
		var body []byte
		if err := rows.Scan(&newestSequence, &prunedThrough, &sequence, &id, &kind, &name, &body); err != nil {
			return nil, 0, err
		}
		if afterSequence < prunedThrough {
			return nil, 0, PrunedError(afterSequence, prunedThrough)
		}
		if n := len(commits); n == 0 || commits[n-1].Sequence != uint64(sequence.Int64) {
			if !sequence.Valid || byteLimit < 0 {
				break
			}
			commits = append(commits, store.Commit{Sequence: uint64(sequence.Int64), TransactionID: id.String})
		}
		if c := &commits[len(commits)-1]; kind.Valid {
			d := store.Document{Key: store.Key{Kind: kind.String, Name: name.String}, Version: c.Sequence, Body: body}
			c.Changes = append(c.Changes, store.Change{Document: d, Deleted: body == nil})
			byteLimit -= len(body)
		}
	}
	return commits, newestSequence, rows.Err()
}

// ScanDocuments decodes the result of a list query. Each row has the newest commit's sequence number, and a
// document's kind, name, version and body.
func ScanDocuments(rows Rows) (list []store.Document, commitSequence uint64, _ error) {
	for rows.Next() {
		// If no document matches, all columns except the sequence are NULL.
		var kind, name sql.NullString
		var version sql.NullInt64
		var body []byte
		if err := rows.Scan(&commitSequence, &kind, &name, &version, &body); err != nil {
			return nil, 0, err
		}
		if version.Valid {
			key := store.Key{Kind: kind.String, Name: name.String}
			list = append(list, store.Document{Key: key, Version: uint64(version.Int64), Body: body})
		}
	}
	return list, commitSequence, rows.Err()
}
