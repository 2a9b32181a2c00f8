// Package migrate converts stored data from earlier formats to [dataformat.Version]. No other package knows an
// earlier format.
//
// Each format has one step, which leads to the next. A step is a pure function of JSON, and uses no type of the
// packages that own the records, so it stays correct when those change. Once released, it is never edited to follow
// a later format: that gets a step of its own. See CONTRIBUTING.md.
//
// [Documents] converts the content of a store or a backup, and the caller commits the result. [Directory] converts a
// role's directory in place. Objects in the bucket may be immutable, so [Bucket] converts them as they are read.
package migrate

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
)

// step converts data from one format to the next.
type step struct {
	records func(*records) error
	files   func(role string, f files)
}

// steps[i] leads from format i+1 to format i+2.
var steps = [dataformat.Version - 1]step{
	{recordsFrom1, filesFrom1},
	{recordsFrom2, filesFrom2},
}

// Check returns an error that wraps [dataformat.ErrIncompatible] unless format is the current one, or can be migrated.
func Check(format int) error {
	switch {
	case format < 1:
		return fmt.Errorf("%w: no Fairlead has written version %d. Nothing was changed", dataformat.ErrIncompatible, format)
	case format > dataformat.Version:
		return dataformat.Check(format)
	}
	return nil
}

// Document is one record of a store.
type Document struct {
	Kind, Name string
	Version    uint64
	Body       []byte
}

// Store is the content of a store, with what is needed to convert it.
type Store struct {
	Format      int
	Incarnation string
	Documents   []Document
	// SecretKey is the content of the secret key file, or empty if that cannot be read.
	SecretKey []byte
	// SecretKeyLost accepts the loss of the credentials that SecretKey cannot decrypt.
	SecretKeyLost bool
}

// Result is the content of a store in the current format.
type Result struct {
	// Documents is sorted by kind and name. A converted document keeps its version, because gateways compare routes by
	// theirs. An added one has the highest version in the store.
	Documents []Document
	// Written counts the documents that were converted, renamed or added.
	Written int
	// Warnings describes the records that need an operator.
	Warnings []string
}

// Documents returns the content of s in the current format. It does not modify s.
func Documents(s Store) (Result, error) {
	if err := Check(s.Format); err != nil {
		return Result{}, err
	}
	r := newRecords(s)
	for _, step := range steps[s.Format-1:] {
		if err := step.records(r); err != nil {
			return Result{}, err
		}
	}
	return r.result(), nil
}
