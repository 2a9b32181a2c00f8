package history

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestWriter_ArchivesOldRecordsBelowSizeLimit(t *testing.T) {
	var index Index
	const lives, gone = 1, 2
	registered := func(string) map[uint32]bool { return map[uint32]bool{lives: true} }
	for tick, id := range map[int64]uint32{10: lives, 20: gone, 30: gone, ArchiveBatchAgeSeconds + 100: gone} {
		index.Add(&Record{Service: "s", Tick: tick, Registration: registry.Instance{NumericID: id}})
	}
	names := func(now int64) (out []int64) {
		for _, key := range index.archivable("s", MaxStoredTransitions, now, registered) {
			_, r := parseKey(key)
			out = append(out, r.tick)
		}
		return out
	}
	if got := names(ArchiveTriggerAgeSeconds + 20); got != nil {
		t.Errorf("archivable before the age limit = %v, want none", got)
	}
	if d := cmp.Diff([]int64{20, 30}, names(ArchiveTriggerAgeSeconds+21)); d != "" { // excludes recent records and a live instance's last
		t.Error(d)
	}
}

type fullStore struct {
	store.Store
	full atomic.Bool
}

func (s *fullStore) DiskFull() bool { return s.full.Load() }

func TestWriter_LeavesTheReserveOfAFullDiskAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st, commits := &fullStore{}, new(atomic.Int32)
		st.full.Store(true)
		w := NewWriter(st, &Index{}, func(context.Context, []store.Write) error { commits.Add(1); return nil }, slog.Default())
		go w.Run(t.Context())
		w.Queue([]Record{{Service: "s", Instance: "i", Tick: 1}})
		if time.Sleep(time.Minute); commits.Load() > 0 {
			t.Error("history was written to a full disk")
		}
		st.full.Store(false)
		<-w.Stored()
	})
}

func TestWriter_CommitsOnlyTheLastStagedWriteToAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []store.Write
		w := NewWriter(&fullStore{}, &Index{}, func(_ context.Context, writes []store.Write) error { got = append(got, writes...); return nil }, slog.Default())
		want := []store.Write{records.Replacement(KindInstance, "b", registry.Instance{}), records.Removal(KindInstance, "a")}
		w.StageWrite(records.Replacement(KindInstance, "a", registry.Instance{}))
		for _, write := range want {
			w.StageWrite(write)
		}
		go w.Run(t.Context())
		w.Queue(nil)
		<-w.Stored()
		if d := cmp.Diff(want, got); d != "" {
			t.Error(d)
		}
	})
}
