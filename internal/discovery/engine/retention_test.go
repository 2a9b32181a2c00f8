package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

func TestAlerts_EvidenceLimitReached(t *testing.T) {
	for name, c := range map[string]struct {
		retention history.Retention
		shortened bool
	}{
		"age":  {history.Retention{Evidence: 3 * time.Minute, MaxEvidenceBytes: 1 << 20}, false},
		"size": {history.Retention{MaxEvidenceBytes: 1000}, true},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.retention = c.retention
				r.hosts.run(1)
				l := r.startLeader()
				defer l.stop()
				time.Sleep(11 * time.Minute) // two cleanups
				synctest.Wait()
				alerts := l.Alerts()
				if raised := len(alerts) == 1 && alerts[0].Reason == condition.EvidenceLimitReached.Reason; raised != c.shortened {
					t.Errorf("alerts = %q, want EvidenceLimitReached: %t", alerts, c.shortened)
				}
				if got := r.metric("fairlead_discovery_evidence_retention_shortened"); (got == 1) != c.shortened {
					t.Errorf("evidence_retention_shortened = %g", got)
				}
				seconds, size := r.metric("fairlead_discovery_evidence_retained_seconds"), r.metric("fairlead_discovery_evidence_bytes")
				if seconds == 0 || seconds >= 600 || size == 0 || size > float64(c.retention.MaxEvidenceBytes) {
					t.Errorf("%gs and %g bytes of evidence are kept, want some but not all", seconds, size)
				}
			})
		})
	}
}
