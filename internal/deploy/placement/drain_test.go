package placement

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
)

func TestMissingSlots_IgnoresDrainingHost(t *testing.T) {
	w := servicetest.TwoHosts()
	r := service.Revision{Name: "hello-00001", Slots: []service.Slot{{ID: "hello-00001.0", Host: "a", Zone: "a"}, {ID: "hello-00001.1", Host: "b", Zone: "b"}}}
	if n := len(MissingSlots(r.In(w))); n != 2 {
		t.Fatalf("%d missing slots, want 2", n)
	}
	w.Draining["b"] = true
	if lost := MissingSlots(r.In(w)); len(lost) != 1 || lost[0].Host != "a" {
		t.Errorf("missing slots = %+v, want only host a's", lost)
	}
	w.Draining["a"] = true // with no other host available, the slots stay where they are
	if n := len(MissingSlots(r.In(w))); n != 2 {
		t.Errorf("%d missing slots with all hosts draining, want 2", n)
	}
	if err := CheckCapacity(w); !errors.Is(err, ErrNoCapacity) {
		t.Errorf("CheckCapacity = %v, want ErrNoCapacity", err)
	}
}
