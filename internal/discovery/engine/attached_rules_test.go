package engine

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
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

// Instances that Fairlead does not deploy enter the view at a tick. Rules must not be published ahead of them.
func TestRules_NewLeaderPublishesThemWithTheInstances(t *testing.T) {
	withFixture(t, func(r *fixture) {
		first := r.startLeader()
		time.Sleep(time.Second)
		id, err := first.Register(t.Context(), lease.Registration{Service: "front", Address: "10.0.0.1:80", Zone: "z", Registrant: ann})
		if err != nil {
			t.Fatal(err)
		}
		first.renewFor(t, []string{id}, 40*time.Second)
		first.stop()
		r.loadDelay = time.Millisecond
		second := r.startLeader()
		defer second.stop()
		second.fake.mu.Lock()
		second.fake.rules = "rules"
		second.fake.mu.Unlock()
		for range 200 {
			time.Sleep(50 * time.Millisecond)
			if second.currentLeaderState().shardOf("front").requestFlush(); second.View("front") != nil {
				break
			}
		}
		if v := second.View("front"); v == nil || v.Rules == "" || v.InRotation() != 1 {
			t.Errorf("the first view is %+v, want the rules and the instance", v)
		}
	})
}
