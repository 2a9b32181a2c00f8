package state

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// The store retains only one commit, so a watcher that misses writes gets ErrTooOld.
func TestWatch_RelistsAfterFallingBehind(t *testing.T) {
	st := memory.Open(memory.Options{KeepCommits: 1})
	defer st.Close()
	put := func(kindName, name string, value any) {
		var tx records.Tx
		records.Overwrite(&tx, kind.Of[any]{Name: kindName}, name, value)
		if err := tx.Commit(t.Context(), st); err != nil {
			t.Fatal(err)
		}
	}
	record := func(s saga.State, step string) saga.Record {
		return saga.Record{
			ID: "hello.s1", Kind: service.WorkDeploy, Owner: "hello", Generation: 1, State: s,
			Steps: []saga.Step{{Name: "queue", State: step}},
		}
	}
	put(service.KindDesired.Name, "hello", service.Desired{Service: "hello", Generation: 1})
	f := &watcher{store: st, service: "hello", generation: 1, sentSteps: map[string]saga.Step{}}
	from, err := f.loadSnapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		put(service.KindSaga.Name, "hello.s1", record(saga.Running, "running"))
	}
	var got []Progress
	send := func(m Progress) error {
		got = append(got, m)
		if m.Result == nil {
			put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 1})
			put(service.KindSaga.Name, "hello.s1", record(saga.Done, "done"))
		}
		return nil
	}
	if _, err := f.watchCommits(t.Context(), from, send); !errors.Is(err, store.ErrTooOld) {
		t.Fatalf("watchCommits = %v, want ErrTooOld", err)
	}
	if err := f.run(t.Context(), send); err != nil || len(got) != 2 || got[1].Result.Outcome != "done" {
		t.Errorf("run = %v, %v; want one step and a done result", got, err)
	}
}
