package viewclient

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
)

// A standby redirects clients to a frozen leader until its lease expires.
func TestServerList_SilentReplicaIsAwaitedBrieflyAtFirst(t *testing.T) {
	now := time.Now()
	for replicas, want := range map[int]bool{1: false, 2: true} {
		l := serverList{cfg: &Config{Servers: []string{"a", "b"}[:replicas], Clock: func() time.Time { return now }}, failed: map[string]bool{}}
		l.recordAttempt("a", true, errSilent)
		if l.mayBeReplaced("a") != want || l.mayBeReplaced("b") {
			t.Errorf("of %d replicas, the silent one may be replaced: %t; another: %t", replicas, l.mayBeReplaced("a"), l.mayBeReplaced("b"))
		}
		now = now.Add(reconnect.AdmissionTimeout)
		if l.recordAttempt("a", false, errSilent); l.mayBeReplaced("a") {
			t.Error("a leader that is merely slow never gets enough time")
		}
	}
}
