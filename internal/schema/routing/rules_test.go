package routing

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

func TestRejectedRules_DenyWhatTheyProtect(t *testing.T) {
	text := `[{"name": "httproute.a", "rules": [{"matches": [{}]}, {"matches": [{"path": "/admin"}], "protection": {"future": 1}}]}]`
	table := NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: 1}, view.Epoch{Incarnation: "i", Number: 1}, []Route{{Service: "httproute.a", Rules: text}})
	c, _, err := (*TableCache)(nil).Apply(table.FullDelta(), ApplyOptions{Authenticated: true, Validate: Route.Validate})
	if err != nil || len(c.NackReasons()) != 1 {
		t.Fatal(err, c.NackReasons())
	}
	r, _ := RestoreTable(c.Snapshot(), Route.Validate).Serving().Route("httproute.a")
	if sets, _ := rules.Decode(r.Rules); len(sets) != 1 || len(sets[0].Rules) != 1 || !sets[0].Rules[0].Protection.Restricts() {
		t.Errorf("the gateway serves %s", r.Rules)
	}
}
