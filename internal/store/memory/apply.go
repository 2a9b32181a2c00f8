package memory

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func (s *Store) Get(ctx context.Context, key store.Key) (store.Document, error) {
	if err := s.checkOpen(ctx); err != nil {
		return store.Document{}, err
	}
	b := s.backend
	b.mu.Lock()
	defer b.mu.Unlock()
	d, ok := b.documents[key.Kind][key.Name]
	if !ok {
		return store.Document{}, fmt.Errorf("%s: %w", key, store.ErrNotFound)
	}
	return clone(d), nil
}

func (s *Store) List(ctx context.Context, q store.Query) (_ []store.Document, commitSequence uint64, _ error) {
	if err := cmp.Or(q.Validate(), s.checkOpen(ctx)); err != nil {
		return nil, 0, err
	}
	b := s.backend
	b.mu.Lock()
	defer b.mu.Unlock()
	var list []store.Document
	kind, from, to := q.Range()
	for k, names := range b.documents {
		if q.Kind != "" && kind != k {
			continue
		}
		for _, d := range names {
			if q.Kind == "" || from <= d.Name && d.Name < to {
				list = append(list, clone(d))
			}
		}
	}
	slices.SortFunc(list, func(x, y store.Document) int {
		return cmp.Or(cmp.Compare(x.Kind, y.Kind), cmp.Compare(x.Name, y.Name))
	})
	if q.Limit > 0 {
		list = list[:min(len(list), q.Limit)]
	}
	return list, b.sequence, nil
}

// Apply commits txn. It never returns store.ErrUnknown.
func (s *Store) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if err := cmp.Or(s.checkOpen(ctx), txn.Validate()); err != nil {
		return store.Result{}, err
	}
	digest := txn.Digest()
	b := s.backend
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pruneLocked()
	if earlier, ok := b.committed[txn.ID]; ok {
		if earlier.digest != digest {
			return store.Result{}, fmt.Errorf("%w: ID %s was already used with different content at sequence %d", store.ErrInvalid, txn.ID, earlier.Sequence)
		}
		return store.Result{Sequence: earlier.Sequence, Repeated: true}, nil
	}
	if err := txn.CheckVersions(b.lookupLocked); err != nil {
		return store.Result{}, err
	}
	b.commitLocked(txn, digest)
	return store.Result{Sequence: b.sequence}, nil
}

func (b *Backend) lookupLocked(key store.Key) (store.Document, error) {
	return clone(b.documents[key.Kind][key.Name]), nil
}

func (b *Backend) commitLocked(txn store.Transaction, digest store.Digest) {
	b.sequence++
	c := store.Commit{Sequence: b.sequence, TransactionID: txn.ID}
	for _, w := range txn.Writes {
		if change, changed := b.writeLocked(w); changed {
			c.Changes = append(c.Changes, change)
		}
	}
	entry := &logEntry{c, digest, b.options.Now()}
	b.log, b.committed[txn.ID] = append(b.log, entry), entry
	b.pruneLocked()
	for feed := range b.feeds {
		feed.Reset(b.sequence) // watchers read from the log, so nothing is cached
	}
}

// writeLocked applies one write and reports whether it changed anything.
func (b *Backend) writeLocked(w store.Write) (store.Change, bool) {
	names := b.documents[w.Kind]
	if w.Delete {
		if _, ok := names[w.Name]; !ok {
			return store.Change{}, false
		}
		delete(names, w.Name)
		return store.Change{Document: store.Document{Key: w.Key, Version: b.sequence}, Deleted: true}, true
	}
	if names == nil {
		names = map[string]store.Document{}
		b.documents[w.Kind] = names
	}
	d := store.Document{Key: w.Key, Version: b.sequence, Body: bytes.Clone(w.Body)}
	names[w.Name] = d
	return store.Change{Document: d}, true
}

// pruneLocked forgets the commits and transaction IDs that are too old to be retained.
func (b *Backend) pruneLocked() {
	for cutoff := b.options.Now().Add(-store.Retention); len(b.log) > 0 && b.log[0].at.Before(cutoff); {
		delete(b.committed, b.log[0].TransactionID)
		b.log[0] = nil
		b.log = b.log[1:]
	}
	watchable := min(len(b.log), cmp.Or(b.options.KeepCommits, len(b.log)))
	b.prunedThrough = b.sequence - uint64(watchable)
}

func clone(d store.Document) store.Document {
	d.Body = bytes.Clone(d.Body)
	return d
}
