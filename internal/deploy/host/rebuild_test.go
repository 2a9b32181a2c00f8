package host

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

func TestRecovery_RebuildsSlotFromNewestInstance(t *testing.T) {
	process := func(id, uid string, generation int32, start uint64) instanceRecord {
		return instanceRecord{ID: id, Start: start, Assignment: service.Assignment{
			Slot: "hello-00001.0", Service: "hello", Revision: "hello-00001", RevisionUID: uid, RestartGeneration: generation,
		}}
	}
	// Each case is repeated because map iteration order is random.
	for name, c := range map[string]struct {
		records    []instanceRecord
		uid        string
		generation int32
	}{
		"newer UID with a lower restart generation": {[]instanceRecord{process("a", "old", 7, 100), process("b", "new", 0, 200)}, "new", 0},
		"newer UID that sorts first":                {[]instanceRecord{process("a", "z", 0, 100), process("b", "a", 0, 200)}, "a", 0},
		"same UID with a higher restart generation": {[]instanceRecord{process("a", "new", 1, 200), process("b", "new", 2, 100)}, "new", 2},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := openStateDir(filepath.Join(t.TempDir(), "host"), slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			for range 32 {
				h := &recovery{log: slog.New(slog.DiscardHandler), dir: f, slots: map[string]*slot{}, corruptSlots: map[string]bool{"hello-00001.0": true}}
				h.records = map[string]instanceRecord{}
				for _, r := range c.records {
					h.records[r.ID] = r
				}
				h.rebuildSlotsLocked()
				if s := h.slots["hello-00001.0"]; s == nil || s.rec.Assignment.RevisionUID != c.uid || s.rec.Assignment.RestartGeneration != c.generation {
					t.Fatalf("rebuilt as %+v", s)
				}
			}
		})
	}
}
