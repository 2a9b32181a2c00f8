package host

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestADamagedSlotIsRebuiltFromTheLifeOfItsNameThatBeganLast(t *testing.T) {
	process := func(id, minted string, round int32, start uint64) instanceRecord {
		return instanceRecord{ID: id, Start: start, Assignment: service.Assignment{
			Slot: "hello-00001.0", Service: "hello", Revision: "hello-00001", RevisionUID: minted, RestartGeneration: round,
		}}
	}
	// Each is tried often: records are looked at in any order.
	for name, c := range map[string]struct {
		records []instanceRecord
		minted  string
		round   int32
	}{
		"the later life, though its round is lower": {[]instanceRecord{process("a", "old", 7, 100), process("b", "new", 0, 200)}, "new", 0},
		"the later life, whatever it is called":     {[]instanceRecord{process("a", "z", 0, 100), process("b", "a", 0, 200)}, "a", 0},
		"within one life the higher round":          {[]instanceRecord{process("a", "new", 1, 200), process("b", "new", 2, 100)}, "new", 2},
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
				if s := h.slots["hello-00001.0"]; s == nil || s.rec.Assignment.RevisionUID != c.minted || s.rec.Assignment.RestartGeneration != c.round {
					t.Fatalf("rebuilt as %+v", s)
				}
			}
		})
	}
}
