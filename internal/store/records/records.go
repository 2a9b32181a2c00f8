// Package records reads and writes typed JSON records in a store.
package records

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Key returns the store key of a record.
func Key(k kind.Any, name string) store.Key { return store.Key{Kind: k.String(), Name: name} }

// Get reads one record. If there is none, value is the kind's default. A corrupt record is an
// errcode.NeedsOperator error, with the record's version so that it can be replaced or deleted.
func Get[T any](ctx context.Context, r store.Getter, k kind.Of[T], name string) (value T, version uint64, found bool, err error) {
	d, err := r.Get(ctx, Key(k, name))
	if errors.Is(err, store.ErrNotFound) {
		return k.Zero(), 0, false, nil
	}
	if err != nil {
		return value, 0, false, err
	}
	if value, err = k.Decode(d.Body); err != nil {
		return value, d.Version, false, errcode.New(errcode.NeedsOperator,
			"inspect and repair this record in the store; other records are not affected", "cannot read %s: %w", d.Key, err)
	}
	return value, d.Version, true, nil
}

// IgnoreCorrupt returns err, which comes from [Get], unless it means that the record is corrupt.
func IgnoreCorrupt(err error) error {
	if errors.Is(err, errcode.NeedsOperator) {
		return nil
	}
	return err
}

// List reads the records whose names have the prefix. It skips corrupt ones.
func List[T any](ctx context.Context, r store.Reader, k kind.Of[T], prefix string) ([]T, error) {
	docs, _, err := r.List(ctx, store.Query{Kind: k.Name, Prefix: prefix})
	var out []T
	for _, d := range docs {
		if v, err := k.Decode(d.Body); err == nil {
			out = append(out, v)
		}
	}
	return out, err
}

// ListStrict reads all records of a kind, and fails if one is corrupt.
func ListStrict[T any](ctx context.Context, r store.Reader, k kind.Of[T]) ([]T, error) {
	docs, _, err := r.List(ctx, store.Query{Kind: k.Name})
	if err != nil {
		return nil, err
	}
	out := make([]T, len(docs))
	for i, d := range docs {
		if out[i], err = k.Decode(d.Body); err != nil {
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

// Put adds a write of value to tx. An expectedVersion of zero means that the record must not exist.
// An encoding error is returned later, by Commit.
func Put[T any](tx *Tx, k kind.Of[T], name string, expectedVersion uint64, value T) {
	body, err := json.Marshal(value)
	if err != nil && tx.err == nil {
		tx.err = fmt.Errorf("cannot encode %s: %w", Key(k, name), err)
	}
	tx.Add(store.Write{Key: Key(k, name), Expect: expectedVersion, Body: body})
}

// Overwrite is like [Put], whatever the record's version is.
func Overwrite[T any](tx *Tx, k kind.Of[T], name string, value T) {
	Put(tx, k, name, 0, value)
	tx.Writes[len(tx.Writes)-1].Unconditional = true
}

// Replacement returns a write that stores value, whatever the record's version is. It is for types that
// can always be encoded, and panics otherwise.
func Replacement[T any](k kind.Of[T], name string, value T) store.Write {
	var tx Tx
	if Overwrite(&tx, k, name, value); tx.err != nil {
		panic(tx.err)
	}
	return tx.Writes[0]
}

// Removal returns a write that deletes a record if it exists.
func Removal(k kind.Any, name string) store.Write {
	return store.Write{Key: Key(k, name), Unconditional: true, Delete: true}
}

// RequireVersion makes the commit fail unless the record has this version. Zero means absent.
func (t *Tx) RequireVersion(k kind.Any, name string, version uint64) {
	t.Checks = append(t.Checks, store.Check{Key: Key(k, name), Version: version})
}

// Delete adds the deletion of a record. The commit fails unless the record has expectedVersion.
func (t *Tx) Delete(k kind.Any, name string, expectedVersion uint64) {
	t.Add(store.Write{Key: Key(k, name), Expect: expectedVersion, Delete: true})
}

// DeleteDocument is like Delete for a document that was listed.
func (t *Tx) DeleteDocument(d store.Document) {
	t.Add(store.Write{Key: d.Key, Expect: d.Version, Delete: true})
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

// Save commits one [Put].
func Save[T any](ctx context.Context, st store.Store, k kind.Of[T], name string, expectedVersion uint64, value T) error {
	var tx Tx
	Put(&tx, k, name, expectedVersion, value)
	return tx.Commit(ctx, st)
}
