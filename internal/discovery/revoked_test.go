package discovery

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

func TestView_ExcludesRevokedSlots(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(3)
		c := newCaller(t)
		r.views = c
		l := r.begin()
		defer l.stop()
		time.Sleep(5 * time.Second)
		l.lead.mu.Lock()
		l.lead.revoked = []view.SlotRange{{Revision: "s-00001", Start: 2, End: 4}}
		l.lead.mu.Unlock()
		r.hosts.run(5) // i4 is new in a revoked slot
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		if got, want := fmt.Sprint(c.picks()), "[i1 i2 i5]"; got != want {
			t.Errorf("view = %s, want %s", got, want)
		}
	})
}
