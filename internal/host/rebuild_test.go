package host

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestRecovery_RebuildsSlotFromNewestInstance(t *testing.T) {
	t.Parallel()
	const slot = "hello-00001.0"
	found := func(uid string, generation int32) foundInstance {
		return foundInstance{rec: instanceRecord{Assignment: workload.Assignment{Slot: slot, RevisionUID: uid, RestartGeneration: generation}}}
	}
	for name, c := range map[string]struct{ older, newer, want foundInstance }{
		"newer UID with a lower restart generation": {found("old", 7), found("new", 0), found("new", 0)},
		"newer UID that sorts first":                {found("z", 0), found("a", 0), found("a", 0)},
		"same UID with a higher restart generation": {found("new", 2), found("new", 1), found("new", 2)},
	} {
		got := inferSlots([]foundInstance{c.older, c.newer}, map[string]bool{slot: true}, "h1")[slot]
		if !equalAssignments(got.Assignment, c.want.rec.Assignment) {
			t.Errorf("%s: rebuilt as %+v", name, got)
		}
	}
}
