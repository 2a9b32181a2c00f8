package storetest

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

var propertyTests = map[string]func(*testing.T, Harness){
	"Apply_MatchesModel": testMatchesReferenceModel,
}

// model is a minimal reference implementation of store.Store.
type model struct {
	documents map[store.Key]store.Document
	applied   map[string]store.Apply // committed requests, by apply ID
	sequences map[string]uint64      // commit sequences, by apply ID
	sequence  uint64                 // sequence number of the newest commit
}

// apply runs transaction a on the model and returns the expected outcome, such as "done" or
// "repeated". next is the sequence number that the real store assigned, if it committed a.
func (m *model) apply(a store.Apply, next uint64) (outcome string) {
	if earlier, ok := m.applied[a.ID]; ok {
		if reflect.DeepEqual(earlier, a) {
			return "repeated"
		}
		return "invalid"
	}
	for _, c := range a.Checks {
		if m.documents[c.Key].Version != c.Version {
			return "conflict on " + c.Key.String()
		}
	}
	for _, w := range a.Writes {
		version := m.documents[w.Key].Version
		if !w.Unconditional && (version != w.Expect || w.Delete && version == 0) {
			return "conflict on " + w.Key.String()
		}
	}
	m.sequence = next
	m.applied[a.ID], m.sequences[a.ID] = a, m.sequence
	for _, w := range a.Writes {
		if w.Delete {
			delete(m.documents, w.Key)
		} else {
			m.documents[w.Key] = store.Document{Key: w.Key, Version: m.sequence, Body: w.Body}
		}
	}
	return "done"
}

func describeResult(r store.Result, err error) string {
	c := store.AsConflict(err)
	switch {
	case c != nil:
		return "conflict on " + c.Key.String()
	case errors.Is(err, store.ErrInvalid):
		return "invalid"
	case err != nil:
		return err.Error()
	case r.Repeated:
		return "repeated"
	}
	return "done"
}

func testMatchesReferenceModel(t *testing.T, h Harness) {
	f := openFixture(t, h)
	runs := 0
	rapid.Check(t, func(rt *rapid.T) {
		runs++
		kind := fmt.Sprintf("run-%d", runs)
		_, start := f.list(kind)
		m := &model{documents: map[store.Key]store.Document{}, applied: map[string]store.Apply{}, sequences: map[string]uint64{}, sequence: start}
		for range rapid.IntRange(1, 25).Draw(rt, "applies") {
			a := drawApply(rt, m, kind)
			before := m.sequence
			r, err := f.Apply(f.ctx, a)
			want := m.apply(a, r.Sequence)
			if got := describeResult(r, err); got != want {
				rt.Fatalf("%+v: got %s, want %s", a, got, want)
			}
			if want == "done" && r.Sequence <= before || err == nil && r.Sequence != m.sequences[a.ID] {
				rt.Fatalf("%+v: %s with incorrect sequence %d (previous commit %d, original commit %d)", a, want, r.Sequence, before, m.sequences[a.ID])
			}
		}
		compare(rt, f, m, kind, start)
	})
}

// compare checks that a List of kind, and a watch from sequence start, both match the model.
func compare(rt *rapid.T, f *fixture, m *model, kind string, start uint64) {
	list, sequence, err := f.List(f.ctx, store.Query{Kind: kind})
	if err != nil || sequence != m.sequence {
		rt.Fatalf("List sequence = %d, want %d (error: %v)", sequence, m.sequence, err)
	}
	equal := func(x, y store.Document) bool { return x.Version == y.Version && string(x.Body) == string(y.Body) }
	if !maps.EqualFunc(asMap(list), m.documents, equal) {
		rt.Fatalf("List = %v, want %v", list, m.documents)
	}
	w, err := f.Watch(f.ctx, start)
	if err != nil {
		rt.Fatal(err)
	}
	defer w.Close()
	got := NewMirror()
	for got.Sequence = start; got.Sequence < m.sequence; {
		c, err := w.Next(f.ctx)
		if err != nil {
			rt.Fatal(err)
		}
		if err := got.Add(c); err != nil {
			rt.Fatal(err)
		}
	}
	if !maps.EqualFunc(got.Documents, m.documents, equal) {
		rt.Fatalf("documents rebuilt from the watch = %v, want %v", got.Documents, m.documents)
	}
}

// drawApply generates a random transaction on a few documents, usually expecting their versions in m.
func drawApply(rt *rapid.T, m *model, kind string) store.Apply {
	names := rapid.SampledFrom([]string{"a", "b", "c"})
	version := func(k store.Key) uint64 {
		if rapid.IntRange(0, 4).Draw(rt, "stale") == 0 {
			return rapid.Uint64Range(0, m.sequence+1).Draw(rt, "version")
		}
		return m.documents[k].Version
	}
	a := store.Apply{ID: fmt.Sprintf("%s-%d", kind, rapid.IntRange(0, 40).Draw(rt, "id"))}
	for _, name := range rapid.SliceOfNDistinct(names, 0, 2, rapid.ID[string]).Draw(rt, "checks") {
		k := key(kind, name)
		a.Checks = append(a.Checks, store.Check{Key: k, Version: version(k)})
	}
	for _, name := range rapid.SliceOfNDistinct(names, 1, 3, rapid.ID[string]).Draw(rt, "writes") {
		k := key(kind, name)
		w := store.Write{Key: k, Expect: version(k), Unconditional: rapid.IntRange(0, 4).Draw(rt, "any") == 0}
		if w.Delete = rapid.IntRange(0, 3).Draw(rt, "delete") == 0; !w.Delete {
			w.Body = fmt.Append(nil, rapid.IntRange(0, 9).Draw(rt, "body"))
		}
		a.Writes = append(a.Writes, w)
	}
	return a
}
