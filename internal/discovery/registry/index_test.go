package registry

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestRegistry_IndexesEqualRebuild(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		name := rapid.SampledFrom([]string{"a", "b", "c"})
		r := New(0)
		for range 20 {
			r.Put(Instance{
				ID: name.Draw(t, "id"), Service: name.Draw(t, "service"), Scope: name.Draw(t, "host"),
				Source: rapid.SampledFrom([]Source{Host, Lease}).Draw(t, "source"),
				Gone:   rapid.Bool().Draw(t, "gone"),
			})
			if rapid.Bool().Draw(t, "remove") {
				r.Remove(name.Draw(t, "id"))
			}
		}
		rebuilt := New(0)
		for _, x := range r.byID {
			rebuilt.Put(*x)
		}
		query := func(r *Registry) []any {
			return []any{
				r.Gone(), slices.Sorted(r.Scopes(Host)), slices.Sorted(maps.Keys(r.byService)), slices.Sorted(r.Revisions("a", Lease)),
				r.ByService("a"), r.InScope(Host, "a"),
			}
		}
		if got, want := query(r), query(rebuilt); !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	})
}
