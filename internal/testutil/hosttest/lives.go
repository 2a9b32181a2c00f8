package hosttest

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// of makes an assignment one of a life of its slot's name.
func of(minted string, a service.Assignment) service.Assignment {
	a.Minted = minted
	return a
}

// anotherLifeReplaces: names begin anew when a service is made again. Neither
// the round nor the new process's being live is waited for.
func anotherLifeReplaces(t *testing.T, f *fixture) {
	old := of("old", f.assignment(Serves, "hello-00001.0"))
	old.Round = 3
	f.assign(t, old)
	first := f.awaitLive(t, old.Slot)
	if first.Minted != "old" {
		t.Errorf("the instance is of life %q, want old", first.Minted)
	}
	f.assign(t, of("new", f.assignment(NeverListens, old.Slot)))
	f.await(t, old.Slot, "process of the new life alone", func(list []workload.Instance) bool {
		return len(list) == 1 && list[0].ID != first.ID && list[0].Minted == "new" && list[0].Round == 0
	})
}

func exclusiveLifeWaits(t *testing.T, f *fixture) {
	old := of("old", f.assignment(Serves, "hello-00001.0"))
	f.assign(t, old)
	f.awaitLive(t, old.Slot)
	next := of("new", f.assignment(Serves, old.Slot))
	next.Template.Handover = service.HandoverExclusive
	f.assign(t, next)
	f.await(t, old.Slot, "live process of the new life", func(list []workload.Instance) bool {
		run := slices.DeleteFunc(list, func(i workload.Instance) bool { return i.State == workload.InstanceExited })
		if len(run) > 1 {
			t.Fatalf("two lives run at once: %+v", run)
		}
		return len(run) == 1 && run[0].Minted == "new" && run[0].State == workload.InstanceLive
	})
}

func exclusiveReplacement(t *testing.T, f *fixture) {
	a := f.assignment(Serves, "hello-00001.0")
	a.Template.Handover = service.HandoverExclusive
	f.assign(t, a)
	f.awaitLive(t, a.Slot)
	a.Round, a.Dwell = 1, time.Hour
	f.assign(t, a)
	f.await(t, a.Slot, "live replacement", func(list []workload.Instance) bool {
		run := slices.DeleteFunc(list, func(i workload.Instance) bool { return i.State == workload.InstanceExited })
		if len(run) > 1 {
			t.Fatalf("old and new processes overlap: %+v", run)
		}
		return len(run) == 1 && run[0].Round == 1 && run[0].State == workload.InstanceLive
	})
}

func anotherLifeSpared(t *testing.T, f *fixture) {
	a := of("new", f.assignment(Serves, "hello-00001.0"))
	f.assign(t, a)
	first := f.awaitLive(t, a.Slot)
	if err := f.Hosts.Stop(t.Context(), f.Epoch, f.host, service.Stop{Slot: a.Slot, Minted: "old", Drain: time.Second}); err != nil {
		t.Fatal(err)
	}
	f.assign(t, f.assignment(Serves, "hello-00001.1")) // what follows the stop is seen after it
	f.awaitLive(t, "hello-00001.1")
	if again := f.awaitLive(t, a.Slot); again.ID != first.ID {
		t.Errorf("the stop of another life made %s into %s", first.ID, again.ID)
	}
	if err := f.Hosts.Stop(t.Context(), f.Epoch, f.host, service.Stop{Slot: a.Slot, Minted: "new", Drain: time.Second}); err != nil {
		t.Fatal(err)
	}
	f.awaitNone(t, a.Slot)
}
