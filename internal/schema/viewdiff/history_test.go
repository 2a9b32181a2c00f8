package viewdiff

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/view"
)

func version(counter int) view.Version {
	return view.Version{Incarnation: "i", Epoch: 1, Counter: uint64(counter)}
}

// drawView returns a view from a small set, so that sequences often repeat and undo changes.
func drawView(t *rapid.T, counter int) *view.Service {
	v := &view.Service{Name: "a", Version: version(counter), Zones: []view.ZoneStatus{{Counted: rapid.IntRange(0, 1).Draw(t, "counted")}}}
	v.AnyZone = rapid.Bool().Draw(t, "anyZone")
	for _, id := range []string{"p", "q", "r", "s"} {
		if weight := rapid.IntRange(-1, 1).Draw(t, "weight"); weight >= 0 {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Weight: weight})
		}
	}
	StoreDigest(v, nil)
	return v
}

func TestHistory_ExcerptsGiveSameChangeAsCompleteViews(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var h History
		var views []*view.Service
		for i := range rapid.IntRange(1, 6).Draw(t, "views") {
			views = append(views, drawView(t, i+1))
			h.Add(views[i], Adds)
		}
		newest := views[len(views)-1]
		for _, old := range views {
			base, target, ok := h.Excerpts(old.Version, old.Sum)
			if !ok {
				t.Fatalf("no excerpts for version %s", old.Version)
			}
			got, want := NewChange(base, target), NewChange(old, newest)
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("change from %s = %+v, want %+v", old.Version, got, want)
			}
			if result, err := Apply(old, got); err != nil || !slices.Equal(result.Endpoints, newest.Endpoints) {
				t.Fatalf("Apply = %+v, %v; want %+v", result, err, newest)
			}
		}
	})
}

// A server may name an endpoint without changing it, remove an absent one, or both put and remove one.
func TestChange_DiffMatchesFullComparison(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		old := drawView(t, 1)
		c := Change{Base: old.Version, Put: drawView(t, 2).Endpoints}
		for _, id := range slices.Sorted(slices.Values(rapid.SliceOf(rapid.SampledFrom([]string{"a", "p", "q", "s", "z"})).Draw(t, "removed"))) {
			c.Removed = append(c.Removed, view.Removal{ID: id})
		}
		result := &view.Service{Endpoints: MergeEndpoints(old.Endpoints, c.Put, c.Removed)}
		var want []view.Endpoint
		for _, id := range []string{"p", "q", "r", "s"} {
			if e := findEndpoint(c.Put, id); e != nil {
				want = append(want, *e)
			} else if e, listed := old.Endpoint(id); listed && !slices.Contains(c.Removed, view.Removal{ID: id}) {
				want = append(want, e)
			}
		}
		if !slices.Equal(result.Endpoints, want) {
			t.Fatalf("MergeEndpoints = %+v, want %+v", result.Endpoints, want)
		}
		if got, want := c.Diff(old, result).changes, Between(old, result).changes; !slices.Equal(got, want) {
			t.Fatalf("Diff = %v, want %v", got, want)
		}
	})
}

func largeView(counter, endpoints, weight int) *view.Service {
	v := &view.Service{Name: "a", Version: version(counter)}
	for i := range endpoints {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: fmt.Sprintf("a-00001.%05d", i), Revision: "a-00001", Address: "10.0.0.1:80", Zone: "a", Weight: weight})
	}
	StoreDigest(v, nil)
	return v
}

func TestHistory_IsBounded(t *testing.T) {
	for _, c := range []struct{ views, endpoints, want int }{{100, 1, MaxHistoryViews}, {5, MaxHistoryChanges / 3, 3}} {
		var h History
		both := []*view.Service{largeView(0, c.endpoints, 0), largeView(0, c.endpoints, 1)}
		for i := range c.views {
			v := *both[i%2]
			v.Version = version(i + 1)
			h.Add(&v, Adds)
		}
		if len(h.entries) != c.want || h.Has(version(1), both[0].Sum) {
			t.Errorf("%d changed endpoints per view: %d entries, want %d", c.endpoints, len(h.entries), c.want)
		}
	}
}

// BenchmarkOneChange measures each step for one change in a view of 3,000 endpoints.
func BenchmarkOneChange(b *testing.B) {
	old := largeView(1, 3000, 1000)
	next := &view.Service{Name: "a", Version: version(2), Endpoints: slices.Clone(old.Endpoints)}
	next.Endpoints[1500].Weight = 0
	StoreDigest(next, old)
	var h History
	h.Add(old, Adds)
	h.Add(next, Withdraws)
	change := NewChange(old, next)
	b.Run("compare", func(b *testing.B) {
		for b.Loop() {
			Between(old, next)
		}
	})
	b.Run("delta", func(b *testing.B) {
		for b.Loop() {
			base, target, _ := h.Excerpts(old.Version, old.Sum)
			NewChange(base, target)
		}
	})
	b.Run("apply", func(b *testing.B) {
		for b.Loop() {
			if _, err := Apply(old, change); err != nil {
				b.Fatal(err)
			}
		}
	})
}
