package viewstream_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// changes returns the changes in the next message.
func (r *rawStream) changes() (out []viewdiff.Change) {
	r.t.Helper()
	m := r.next()
	all := m.GetChanges().GetChanges()
	if m.GetChange() != nil {
		all = append(all, m.GetChange())
	}
	for _, p := range all {
		c, err := wire.Change(p, "", r.epoch)
		if err != nil {
			r.t.Fatal(err)
		}
		out = append(out, c)
	}
	if len(out) == 0 {
		r.t.Fatalf("got %v, want changes", m)
	}
	return out
}

func TestBatch_ContainsAllPendingChanges(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	published := map[string]*view.Service{}
	for i, name := range []string{"a", "b", "c"} {
		published[name] = smallView(name, uint64(i+1))
		s.Views.Publish(published[name], viewdiff.Adds)
	}
	got := subscribe(t, dial(), "g", nil).welcome().add("a", "b", "c").changes()
	if len(got) != 3 {
		t.Fatalf("the first message has %d changes", len(got))
	}
	for _, c := range got {
		if cached, err := viewdiff.Apply(nil, c); err != nil || viewdiff.DigestOf(cached) != viewdiff.DigestOf(published[c.Service]) {
			t.Errorf("wrong change for %s: %+v: %v", c.Service, c, err)
		}
	}
}

func smallView(name string, counter uint64) *view.Service { return published(first, name, counter, 3) }

func TestBatch_CoalescesChangesForStalledSubscriber(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	services := []string{"a", "b", "c"}
	counter := uint64(0)
	publish := func() {
		for _, name := range services {
			counter++
			v := published(first, name, counter, 1)
			v.Endpoints[0].Zone = fmt.Sprint(counter, strings.Repeat(" ", 40<<10))
			s.Views.Publish(v, viewdiff.Withdraws)
		}
	}
	publish()
	at := map[string]uint64{} // the stalled client's version, keyed by service
	stalled := subscribe(t, dial(), "stalled", nil).welcome().add(services...)
	take := func() {
		for _, c := range stalled.changes() {
			if c.Base.Counter != at[c.Service] {
				t.Fatalf("client at version %d of %s got a change from %s", at[c.Service], c.Service, c.Base)
			}
			at[c.Service] = c.To.Counter
		}
	}
	take()
	const rounds = 60 // far more than the transport buffers
	for range rounds {
		publish()
	}
	messages := 0
	for ; at["a"] != counter-2 || at["b"] != counter-1 || at["c"] != counter; messages++ {
		take()
	}
	if messages > rounds {
		t.Errorf("%d messages for %d changes, want them coalesced", messages, 3*rounds)
	}
}
