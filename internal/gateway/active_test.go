package gateway

import (
	"fmt"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestActiveBackends_ListsOnlyInstancesInUse(t *testing.T) {
	t.Parallel()
	rt := newRequestRouter(noViews{}, "")
	for i := range 10 {
		offer := &pb.InstanceOffer{Instance: fmt.Sprint("i", i), Service: "s", Group: "g", Revision: "r", Address: "127.0.0.1:1"}
		if err := rt.applyOffer(rt.ensureHost("h"), offer); err != nil {
			t.Fatal(err)
		}
	}
	flush := func(wantRows, wantActive int) {
		t.Helper()
		if rows, _ := rt.flushOutcomes(false, 0); len(rows) != wantRows || len(rt.active.list()) != wantActive {
			t.Errorf("%d rows and %d active instances, want %d and %d", len(rows), len(rt.active.list()), wantRows, wantActive)
		}
	}
	flush(0, 0)
	b := rt.backends["i3"]
	b.useLocked()
	for range 2 {
		rt.active.begin(b)
		flush(0, 1)
		b.outcomes.ok.Add(1)
		rt.active.end(b)
		flush(1, 0)
	}
}
