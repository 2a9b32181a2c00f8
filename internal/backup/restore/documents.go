package restore

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// documents holds a part of a store in memory, by kind and name.
type documents map[string]map[string]store.Document

func (ds documents) add(d store.Document) {
	if ds[d.Kind] == nil {
		ds[d.Kind] = map[string]store.Document{}
	}
	ds[d.Kind][d.Name] = d
}

func (ds documents) clone() documents {
	out := documents{}
	for k, byName := range ds {
		out[k] = maps.Clone(byName)
	}
	return out
}

// names returns the sorted names of a kind's documents.
func (ds documents) names(k kind.Any) []string { return slices.Sorted(maps.Keys(ds[k.String()])) }

func (ds documents) has(k kind.Any, name string) bool {
	_, found := ds[k.String()][name]
	return found
}

func (ds documents) version(k kind.Any, name string) uint64 { return ds[k.String()][name].Version }

func (ds documents) remove(k kind.Any, name string) { delete(ds[k.String()], name) }

// copyFrom makes a document the same as in other, where it may be absent.
func (ds documents) copyFrom(other documents, k kind.Any, name string) {
	if d, found := other[k.String()][name]; found {
		ds.add(d)
	} else {
		ds.remove(k, name)
	}
}

// get returns a record, or the kind's default and false if it is absent or corrupt.
func get[T any](ds documents, k kind.Of[T], name string) (T, bool) {
	d, found := ds[k.Name][name]
	if !found {
		return k.Zero(), false
	}
	value, err := k.Decode(d.Body)
	return value, err == nil && string(d.Body) != "null"
}

func put[T any](ds documents, k kind.Of[T], name string, value T) {
	ds.add(store.Document{Key: store.Key{Kind: k.Name, Name: name}, Version: ds.version(k, name), Body: encode(value)})
}

// edit applies change to a record, if that is readable. It reports whether the record has changed.
func edit[T any](ds documents, k kind.Of[T], name string, change func(*T)) bool {
	value, found := get(ds, k, name)
	if !found {
		return false
	}
	before := encode(value)
	change(&value)
	if bytes.Equal(before, encode(value)) {
		return false
	}
	put(ds, k, name, value)
	return true
}

func encode(record any) []byte {
	body, _ := json.Marshal(record) // cannot fail for a stored type
	return body
}

// writesSince returns the writes that turn before into ds. Each depends on the version in before.
func (ds documents) writesSince(before documents) (writes []store.Write) {
	for k, byName := range ds {
		for name, d := range byName {
			old, existed := before[k][name]
			if !existed || !bytes.Equal(old.Body, d.Body) {
				writes = append(writes, store.Write{Key: d.Key, Expect: old.Version, Body: d.Body})
			}
		}
	}
	for k, byName := range before {
		for name, old := range byName {
			if _, kept := ds[k][name]; !kept {
				writes = append(writes, store.Write{Key: old.Key, Expect: old.Version, Delete: true})
			}
		}
	}
	return writes
}

// common returns the elements of a that b has too.
func common[T comparable](a, b []T) []T {
	return slices.DeleteFunc(slices.Clone(a), func(x T) bool { return !slices.Contains(b, x) })
}
