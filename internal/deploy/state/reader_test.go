package state

import (
	"maps"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestSagas_AreThoseOfTheStoreWhenTheLeaderLags(t *testing.T) {
	t.Parallel()
	st := memory.Open(memory.Options{})
	defer st.Close()
	rd := &Reader{Store: st}
	commit := func(edit func(*records.Tx)) {
		var tx records.Tx
		edit(&tx)
		if err := tx.Commit(t.Context(), st); err != nil {
			t.Fatal(err)
		}
	}
	put := func(tx *records.Tx, id string, state saga.State) {
		records.Overwrite(tx, service.KindSaga, id, saga.Record{ID: id, Owner: "web", State: state})
	}
	commit(func(tx *records.Tx) {
		for _, id := range []string{"web.same", "web.changed", "web.deleted"} {
			put(tx, id, saga.Running)
		}
	})
	earlier, _, _, err := rd.readRecords(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	rd.Decoded = func(string) *service.Snapshot { return earlier }
	commit(func(tx *records.Tx) {
		put(tx, "web.changed", saga.Done)
		put(tx, "web.new", saga.Waiting)
		tx.Add(records.Removal(service.KindSaga, "web.deleted"))
	})

	sagas, err := rd.Sagas(t.Context(), "web")
	got := map[string]saga.State{}
	for _, r := range sagas {
		got[r.ID] = r.State
	}
	want := map[string]saga.State{"web.same": saga.Running, "web.changed": saga.Done, "web.new": saga.Waiting}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("sagas = %v, %v; want %v", got, err, want)
	}
}
