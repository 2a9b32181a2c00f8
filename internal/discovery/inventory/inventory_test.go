package inventory_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
)

// cluster is a source that pushes listings and events, as an orchestrator's would.
type cluster struct{ source.Sink }

func (*cluster) Name() registry.Source { return "cluster" }
func (*cluster) Traits() source.Traits { return source.Traits{} }

func (c *cluster) Run(ctx context.Context, sink source.Sink) {
	c.Sink = sink
	sink.Start(nil)
	<-ctx.Done()
}

func event(scope, id string, gone bool) (e source.Event) {
	e.ID, e.Service, e.Address, e.Scope, e.Gone = id, "web", id, scope, gone
	return e
}

func listing(serial uint64, ids string) source.Listing {
	l := source.Listing{Scope: "east", Serial: serial}
	for id := range strings.FieldsSeq(ids) {
		l.Instances = append(l.Instances, event("east", id, false).Instance)
	}
	return l
}

func TestSink_Removals(t *testing.T) {
	watched := source.Listing{Scope: "east", Serial: 2, Watching: true}
	// Each case starts with the instances a, b and c, and has one tick after each step.
	for name, tc := range map[string]struct {
		steps []any
		want  string
	}{
		"minority omitted":         {[]any{listing(2, "a b")}, "a b"},
		"majority omitted once":    {[]any{listing(2, "a"), listing(2, "a")}, "a b c"},
		"majority omitted twice":   {[]any{listing(2, "a"), listing(3, "a")}, "a"},
		"listed again":             {[]any{listing(2, ""), listing(3, "a b c"), listing(4, "")}, "a b c"},
		"exits expected":           {[]any{source.Listing{Scope: "east", Serial: 2, ExitExpected: func(registry.Instance) bool { return true }}}, ""},
		"last one omitted once":    {[]any{listing(2, "a b"), listing(3, "a"), listing(4, "")}, "a"},
		"watch confirms":           {[]any{watched}, ""},
		"failed watch":             {[]any{watched, source.Listing{Scope: "east", Serial: 2}}, "a b c"},
		"partial":                  {[]any{source.Listing{Scope: "east", Serial: 2, Partial: true, Watching: true}}, "a b c"},
		"other scope":              {[]any{source.Listing{Scope: "west", Watching: true}, event("west", "a", true)}, "a b c"},
		"events amend the listing": {[]any{event("east", "d", false), event("east", "a", true)}, "b c d"},
		"listing replaces events":  {[]any{event("east", "d", false), listing(2, "a b c")}, "a b c"},
		"removal before the tick":  {[]any{[]any{listing(2, "a b c d"), event("east", "d", true)}}, "a b c"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{}
				l := sourcetest.NewHarness(t, c)
				for _, step := range append([]any{listing(1, "a b c")}, tc.steps...) {
					c.send(step)
					l.Tick(1)
				}
				l.Tick(3 * source.ConfirmTicks)
				l.Expect(strings.Fields(tc.want)...)
			})
		})
	}
}

func (c *cluster) send(step any) {
	switch step := step.(type) {
	case source.Listing:
		c.SetListings(step)
	case source.Event:
		c.Update(step)
	case []any:
		for _, s := range step {
			c.send(s)
		}
	}
}
