// Package kind declares the kinds of stored records. Each has one name, one Go type and one rule for
// corrupt records. A declaration does no I/O, so it can sit beside its type in a pure package.
package kind

import (
	"encoding/json"
	"sync"
)

// Of describes the records of one kind, which are JSON encodings of T. Declare it in a package-level
// variable, with [New] or [Define].
type Of[T any] struct {
	Name string
	// Default, if set, returns the value of a missing or corrupt record. Fields that a record omits
	// also keep these values.
	Default func() T
	// Check, if set, makes a record that it rejects count as corrupt.
	Check func(T) error
	// KeepLastValid makes in-memory tables give a corrupt record the value that it last had, instead of
	// the default. Use it if the default grants more than a stored value may.
	KeepLastValid bool
	// Uncached keeps the records out of the in-memory tables. Use it for large logs, and for records
	// that one component holds in a form of its own.
	Uncached bool
}

// Any is an [Of] with any type.
type Any interface {
	// String returns the kind's name.
	String() string
	// Cached reports whether the in-memory tables hold the kind.
	Cached() bool
	// Replaces reports whether a record with this body replaces the value in a table.
	Replaces(body []byte) bool
}

var defined sync.Map // of Any, by name

// New declares a kind whose corrupt records have the zero value.
func New[T any](name string) Of[T] { return Define(Of[T]{Name: name}) }

// Define declares k and returns it. It panics if the name is taken.
func Define[T any](k Of[T]) Of[T] {
	if _, taken := defined.LoadOrStore(k.Name, k); taken {
		panic("kind " + k.Name + " is declared twice")
	}
	return k
}

// Cluster is the name of the kind whose records tie a store to its leader, region, CA and bucket. Each
// of them has its own type, which [InCluster] gives. A restore rewrites them.
const Cluster = "leader"

// InCluster returns the kind [Cluster] for a record of type T.
func InCluster[T any]() Of[T] { return Of[T]{Name: Cluster} }

// Lookup returns the kind with the given name, or nil.
func Lookup(name string) Any {
	k, _ := defined.Load(name)
	found, _ := k.(Any)
	return found
}

// Zero returns the value of a missing or corrupt record.
func (k Of[T]) Zero() (v T) {
	if k.Default != nil {
		return k.Default()
	}
	return v
}

// Decode returns the value of a record. If the record is corrupt, it returns [Of.Zero] and the cause.
func (k Of[T]) Decode(body []byte) (T, error) {
	v := k.Zero()
	err := json.Unmarshal(body, &v)
	if err == nil && k.Check != nil {
		err = k.Check(v)
	}
	if err != nil {
		return k.Zero(), err
	}
	return v, nil
}

func (k Of[T]) String() string { return k.Name }

// Cached implements [Any].
func (k Of[T]) Cached() bool { return !k.Uncached }

// Replaces implements [Any].
func (k Of[T]) Replaces(body []byte) bool {
	if !k.KeepLastValid {
		return true
	}
	_, err := k.Decode(body)
	return err == nil
}
