package peering

import (
	"testing"
	"time"
)

func TestExport_HiddenServiceHasNoCapacity(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		for _, want := range []struct{ percent, alerts int }{{0, 1}, {100, 0}} {
			eu.hidden.Store(want.alerts > 0)
			advance(2 * time.Second)
			s, exported := us.peer("eu").Services["pay"]
			if alerts := eu.Alerts(); !exported || s.HealthyPercent != want.percent || len(alerts) != want.alerts {
				t.Errorf("exported = %t, health = %d%%, alerts = %v, want %+v", exported, s.HealthyPercent, alerts, want)
			}
		}
	})
}
