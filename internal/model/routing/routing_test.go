package routing

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/view"
)

func published(counter uint64, ids ...string) PublishedView {
	v := &view.Service{Version: view.Version{Incarnation: "i", Epoch: 1, Counter: counter}}
	for _, id := range ids {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Weight: 1000, Verdict: view.Eligible})
	}
	return PublishedView{View: v, At: time.Duration(counter) * time.Second}
}

func TestFirstViewWithout_Examples(t *testing.T) {
	out := published(4, "b")
	out.View.Endpoints = append([]view.Endpoint{{ID: "a", Verdict: view.Ineligible}}, out.View.Endpoints...)
	for name, c := range map[string]struct {
		views []PublishedView // newest first
		ids   []string
		since uint64 // 0 if there is no such view
	}{
		"in the newest view":            {[]PublishedView{published(2, "a"), published(1, "a")}, []string{"a"}, 0},
		"one of two in the newest view": {[]PublishedView{published(2, "b"), published(1, "a")}, []string{"a", "b"}, 0},
		"removed in the second view":    {[]PublishedView{published(3), published(2), published(1, "a")}, []string{"a"}, 2},
		"removed twice":                 {[]PublishedView{published(5), published(4, "a"), published(3), published(2, "a")}, []string{"a"}, 5},
		"ejected":                       {[]PublishedView{out, published(3, "a")}, []string{"a"}, 4},
		"in no retained view":           {[]PublishedView{published(3), published(2)}, []string{"a"}, 2},
		"no view":                       {nil, []string{"a"}, 0},
	} {
		since, ok := FirstViewWithout(slices.Values(c.views), c.ids)
		if ok != (c.since > 0) || ok && since.View.Version.Counter != c.since {
			t.Errorf("%s: got %+v, %v; want view %d", name, since, ok, c.since)
		}
	}
}

// The instance is out of rotation from the returned view onwards, and in rotation in the one before.
func TestFirstViewWithout_RandomHistories(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var views []PublishedView // oldest first
		for i := range rapid.IntRange(1, 12).Draw(t, "views") {
			var ids []string
			for _, id := range []string{"a", "b"} {
				if rapid.Bool().Draw(t, id) {
					ids = append(ids, id)
				}
			}
			views = append(views, published(uint64(i+1), ids...))
		}
		newestFirst := slices.Clone(views)
		slices.Reverse(newestFirst)
		since, ok := FirstViewWithout(slices.Values(newestFirst), []string{"a"})
		for _, p := range views {
			inRotation := anyInRotation(p.View, []string{"a"})
			switch later := ok && p.At >= since.At; {
			case later && inRotation:
				t.Fatalf("in rotation in view %d, but FirstViewWithout = %d", p.View.Version.Counter, since.View.Version.Counter)
			case ok && p.At == since.At-time.Second && !inRotation:
				t.Fatalf("FirstViewWithout = %d, want an earlier view", since.View.Version.Counter)
			}
		}
		if !ok && !anyInRotation(newestFirst[0].View, []string{"a"}) {
			t.Fatal("no result, although the instance is absent from the newest view")
		}
	})
}

func TestStaleCallers_Text(t *testing.T) {
	var p StaleCallers
	if !p.Empty() || p.Text() != "no callers" {
		t.Errorf("zero value: Text = %q", p.Text())
	}
	p.Add(1, func() string { return "service/web" })
	p.Add(0, func() string { return "service/none" })
	if p.Empty() || p.Text() != "1 caller (service/web)" {
		t.Errorf("1 caller: Text = %q", p.Text())
	}
	p.Add(40, func() string { return "40 at relay/r1" })
	if p.Text() != "41 callers (service/web, 40 at relay/r1)" {
		t.Errorf("41 callers: Text = %q", p.Text())
	}
	for range 9 {
		p.Add(1, func() string { return "caller/x" })
	}
	if p.Text() != "50 callers (service/web, 40 at relay/r1, caller/x, caller/x, caller/x, …)" {
		t.Errorf("50 callers: Text = %q", p.Text())
	}
	if p := (StaleCallers{Reason: "still in rotation"}); p.Empty() || p.Text() != p.Reason {
		t.Errorf("%q", p.Text())
	}
}
