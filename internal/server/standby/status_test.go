package standby

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

func TestDescribe_ReportsLeaderAndLeaseAge(t *testing.T) {
	for want, l := range map[string]leader.Info{
		"this replica is a standby, and no leader is known":                                        {},
		"this replica is a standby; the leader is a/1 at h:1":                                      {Holder: "a/1", Address: "h:1", LeaseAge: time.Second},
		"this replica is a standby; the last leader, a/1 at h:1, has not renewed its lease for 4s": {Holder: "a/1", Address: "h:1", LeaseAge: 4 * time.Second},
	} {
		if got := DescribeLeader(l); got != want {
			t.Errorf("DescribeLeader = %q, want %q", got, want)
		}
	}
}
