package store

import (
	"context"
	"errors"
)

// Scanner is implemented by the stores that can be backed up.
type Scanner interface {
	// Scan passes every document of one snapshot to visit, in bytewise order of kind and name, and
	// returns the sequence number of the snapshot's newest commit. It delays no other call and holds
	// one document at a time. The snapshot is released when ctx is done, even if visit is blocked.
	Scan(ctx context.Context, visit func(Document) error) (sequence uint64, err error)
}

// Snapshot is the whole content of a store, without its commit log.
type Snapshot struct {
	Incarnation string
	Sequence    uint64
	// Documents passes each document to put, and stops at the first error.
	Documents func(put func(Document) error) error
}

// Restorer has exclusive access to a store, which need not exist yet. Opening one changes no data.
type Restorer interface {
	// Getter reads the content that the store had before Replace.
	Getter
	// Names returns the names of the documents of a kind that the store has before Replace.
	Names(ctx context.Context, kind string) ([]string, error)
	// Head returns the store's incarnation and newest commit before Replace. They are zero if it does not exist.
	Head(ctx context.Context) (incarnation string, sequence uint64, err error)
	// Empty reports whether the store is known to have no documents.
	Empty() bool
	// Replace makes s the store's content. If it fails or is interrupted, the store has none of s or
	// all of it.
	Replace(ctx context.Context, s Snapshot) error
	Close() error
}

// ErrInUse means that a [Restorer] cannot be opened, because another process has the store open.
var ErrInUse = errors.New("the store is in use")
