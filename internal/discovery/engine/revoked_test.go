package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestView_ExcludesRevokedSlots(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		c := newFakeClient(t)
		r.views = c
		l := r.startLeader()
		defer l.stop()
		time.Sleep(5 * time.Second)
		l.fake.mu.Lock()
		l.fake.revoked = []routing.SlotRange{{Revision: "s-00001", Start: 2, End: 4}}
		l.fake.mu.Unlock()
		r.hosts.run(5) // i4 is new in a revoked slot
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		if got, want := fmt.Sprint(c.picks()), "[i1 i2 i5]"; got != want {
			t.Errorf("view = %s, want %s", got, want)
		}
	})
}

func TestView_EmptyIsAuthoritativeOnlyAfterEviction(t *testing.T) {
	for _, tc := range []struct{ evicted, restart bool }{
		{true, false}, {true, true}, {false, false}, {false, true},
	} {
		withFixture(t, func(r *fixture) {
			r.hosts.run(2)
			c := newFakeClient(t)
			r.views = c
			l := r.startLeader()
			time.Sleep(10 * time.Second)
			if tc.restart { // the client misses the eviction, and the new leader has no instances
				l.stop()
				r.retired = true
				l = r.startLeader()
			}
			defer l.stop()
			l.fake.mu.Lock()
			l.fake.revoked = []routing.SlotRange{{Revision: "s-00001", End: 2}}
			l.fake.evicted = tc.evicted
			l.fake.mu.Unlock()
			time.Sleep(2 * time.Second)
			if tc.restart {
				if len(c.picks()) != 2 {
					t.Errorf("%+v: the view was emptied before hosts could report", tc)
				}
				time.Sleep(confirmTimeout)
				r.wantVerdicts(l, "") // the retired host's report is ignored
			}
			synctest.Wait()
			if got := c.picks(); (len(got) == 0) != tc.evicted {
				t.Errorf("%+v: the client picks %v", tc, got)
			}
		})
	}
}
