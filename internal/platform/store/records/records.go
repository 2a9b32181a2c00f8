// Package records reads and writes typed JSON records in a store.
package records

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Get reads one record. A record that cannot be decoded is an errcode.NeedsOperator error.
func Get[T any](ctx context.Context, st store.Store, kind, name string) (value T, version uint64, found bool, err error) {
	d, err := st.Get(ctx, store.Key{Kind: kind, Name: name})
	if errors.Is(err, store.ErrNotFound) {
		return value, 0, false, nil
	}
	if err != nil {
		return value, 0, false, err
	}
	if err := json.Unmarshal(d.Body, &value); err != nil {
		return value, 0, false, errcode.New(errcode.NeedsOperator, "inspect and repair this record in the store; other records are not affected", "cannot read %s: %w", d.Key, err)
	}
	return value, d.Version, true, nil
}

// List reads the records whose names have the prefix. It skips those that cannot be decoded.
func List[T any](ctx context.Context, st store.Store, kind, prefix string) ([]T, error) {
	docs, _, err := st.List(ctx, store.Query{Kind: kind, Prefix: prefix})
	var out []T
	for _, d := range docs {
		var v T
		if json.Unmarshal(d.Body, &v) == nil {
			out = append(out, v)
		}
	}
	return out, err
}

// ListStrict reads all records of a kind, and fails if one cannot be decoded.
func ListStrict[T any](ctx context.Context, st store.Store, kind string) ([]T, error) {
	docs, _, err := st.List(ctx, store.Query{Kind: kind})
	if err != nil {
		return nil, err
	}
	out := make([]T, len(docs))
	for i, d := range docs {
		if err := json.Unmarshal(d.Body, &out[i]); err != nil {
			return nil, fmt.Errorf("cannot read %s: %w", d.Key, err)
		}
	}
	return out, nil
}

// Tx collects the checks and writes of one commit. The zero value is ready to use.
type Tx struct {
	store.Transaction
	Sequence uint64 // of the commit, once it has succeeded
	err      error  // first encoding error
}

// RequireVersion makes the commit fail unless the record has this version. Zero means absent.
func (t *Tx) RequireVersion(kind, name string, version uint64) {
	t.Checks = append(t.Checks, store.Check{Key: store.Key{Kind: kind, Name: name}, Version: version})
}

// Put adds a write of value as JSON. An expectedVersion of zero means that the record must not exist.
// An encoding error is returned later, by Commit.
func (t *Tx) Put(kind, name string, expectedVersion uint64, value any) {
	key := store.Key{Kind: kind, Name: name}
	body, err := json.Marshal(value)
	if err != nil && t.err == nil {
		t.err = fmt.Errorf("cannot encode %s: %w", key, err)
	}
	t.Add(store.Write{Key: key, Expect: expectedVersion, Body: body})
}

// Delete adds the deletion of a record. The commit fails unless the record has expectedVersion.
func (t *Tx) Delete(kind, name string, expectedVersion uint64) {
	t.Add(store.Write{Key: store.Key{Kind: kind, Name: name}, Expect: expectedVersion, Delete: true})
}

// Add appends already encoded writes to the transaction.
func (t *Tx) Add(writes ...store.Write) { t.Writes = append(t.Writes, writes...) }

// Err returns the first error in encoding a value. Check it if the transaction is applied without Commit.
func (t *Tx) Err() error { return t.err }

// Commit applies the transaction at most once, making up to three attempts on store.ErrUnknown. An
// empty transaction does nothing.
func (t *Tx) Commit(ctx context.Context, st store.Store) (err error) {
	if t.err != nil || len(t.Checks)+len(t.Writes) == 0 {
		return t.err
	}
	t.ID = ulid.Make().String()
	for range 3 {
		var result store.Result
		result, err = st.Apply(ctx, t.Transaction)
		t.Sequence = result.Sequence
		if !errors.Is(err, store.ErrUnknown) || errors.Is(err, store.ErrGone) || ctx.Err() != nil {
			break
		}
	}
	return err
}
