package engine

import (
	"testing"
	"time"
)

func TestRules_ArePublishedWithoutInstances(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		set := func(rules string) {
			l.fake.mu.Lock()
			l.fake.rules = rules
			l.fake.mu.Unlock()
			time.Sleep(2 * cleanupInterval * time.Second)
		}
		for _, rules := range []string{"first", "second"} {
			if set(rules); l.View("front") == nil || l.View("front").Rules != rules {
				t.Fatalf("the view is %v, want the rules %s", l.View("front"), rules)
			}
			if l.View("front").Empty {
				t.Error("the view tells clients to drop their endpoints, although no instance is known to be gone")
			}
		}
		set("")
		l.inspect("front", func(sh *shard) {
			if _, ended := sh.tombstones["front"]; !ended || sh.services["front"] != nil {
				t.Errorf("without rules, it has the tombstone %v and the state %v", ended, sh.services["front"])
			}
		})
	})
}
