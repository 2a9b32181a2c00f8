package storetest

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/store"
)

var propertyTests = map[string]func(*testing.T, Harness){
	"Apply_MatchesModel": testMatchesReferenceModel,
}

// model is a minimal reference implementation of store.Store.
type model struct {
	documents map[store.Key]store.Document
	applied   map[string]store.Transaction // committed transactions, by ID
	sequences map[string]uint64            // commit sequence numbers, by transaction ID
	sequence  uint64                       // sequence number of the newest commit
}

// apply runs txn on the model and returns the expected result, such as "done" or "repeated".
// assignedSequence is the sequence number that the real store gave the commit, if any.
func (m *model) apply(txn store.Transaction, assignedSequence uint64) (result string) {
	if earlier, ok := m.applied[txn.ID]; ok {
		if reflect.DeepEqual(earlier, txn) {
			return "repeated"
		}
		return "invalid"
	}
	for _, c := range txn.Checks {
		if m.documents[c.Key].Version != c.Version {
			return "conflict on " + c.Key.String()
		}
	}
	for _, w := range txn.Writes {
		version := m.documents[w.Key].Version
		if !w.Unconditional && (version != w.Expect || w.Delete && version == 0) {
			return "conflict on " + w.Key.String()
		}
	}
	m.sequence = assignedSequence
	m.applied[txn.ID], m.sequences[txn.ID] = txn, m.sequence
	for _, w := range txn.Writes {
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
		m := &model{documents: map[store.Key]store.Document{}, applied: map[string]store.Transaction{}, sequences: map[string]uint64{}, sequence: start}
		for range rapid.IntRange(1, 25).Draw(rt, "applies") {
			txn := drawTxn(rt, m, kind)
			before := m.sequence
			r, err := f.Apply(f.ctx, txn)
			want := m.apply(txn, r.Sequence)
			if got := describeResult(r, err); got != want {
				rt.Fatalf("%+v: got %s, want %s", txn, got, want)
			}
			if want == "done" && r.Sequence <= before || err == nil && r.Sequence != m.sequences[txn.ID] {
				rt.Fatalf("%+v: %s with incorrect sequence %d (previous commit %d, original commit %d)", txn, want, r.Sequence, before, m.sequences[txn.ID])
			}
		}
		checkMatchesModel(rt, f, m, kind, start)
	})
}

// checkMatchesModel checks that both listing and watching the store yield the model's documents.
func checkMatchesModel(rt *rapid.T, f *fixture, m *model, kind string, startSequence uint64) {
	list, sequence, err := f.List(f.ctx, store.Query{Kind: kind})
	if err != nil || sequence != m.sequence {
		rt.Fatalf("List sequence = %d, want %d (error: %v)", sequence, m.sequence, err)
	}
	equal := func(x, y store.Document) bool { return x.Version == y.Version && string(x.Body) == string(y.Body) }
	if !maps.EqualFunc(asMap(list), m.documents, equal) {
		rt.Fatalf("List = %v, want %v", list, m.documents)
	}
	w, err := f.Watch(f.ctx, startSequence)
	if err != nil {
		rt.Fatal(err)
	}
	defer w.Close()
	got := NewReplica()
	for got.Sequence = startSequence; got.Sequence < m.sequence; {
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

// drawTxn generates a random transaction. Most of its expected versions match the model.
func drawTxn(rt *rapid.T, m *model, kind string) store.Transaction {
	names := rapid.SampledFrom([]string{"a", "b", "c"})
	version := func(k store.Key) uint64 {
		if rapid.IntRange(0, 4).Draw(rt, "stale") == 0 {
			return rapid.Uint64Range(0, m.sequence+1).Draw(rt, "version")
		}
		return m.documents[k].Version
	}
	txn := store.Transaction{ID: fmt.Sprintf("%s-%d", kind, rapid.IntRange(0, 40).Draw(rt, "id"))}
	for _, name := range rapid.SliceOfNDistinct(names, 0, 2, rapid.ID[string]).Draw(rt, "checks") {
		k := key(kind, name)
		txn.Checks = append(txn.Checks, store.Check{Key: k, Version: version(k)})
	}
	for _, name := range rapid.SliceOfNDistinct(names, 1, 3, rapid.ID[string]).Draw(rt, "writes") {
		k := key(kind, name)
		w := store.Write{Key: k, Expect: version(k), Unconditional: rapid.IntRange(0, 4).Draw(rt, "any") == 0}
		if w.Delete = rapid.IntRange(0, 3).Draw(rt, "delete") == 0; !w.Delete {
			w.Body = fmt.Append(nil, rapid.IntRange(0, 9).Draw(rt, "body"))
		}
		txn.Writes = append(txn.Writes, w)
	}
	return txn
}
