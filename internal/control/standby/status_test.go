package standby

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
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

// A standby cannot tell a change of leader from an outage of the store, in which no command works.
func TestProxy_WithoutLeaderSuggestsCheckingTheStore(t *testing.T) {
	proxy := NewProxy(Config{IsStandby: func(context.Context) bool { return true }, Leader: func() leader.Info { return leader.Info{} }})
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, fairleadv1connect.AlertAPIServiceListAlertsProcedure, nil)
	r.Header.Set("Content-Type", "application/json")
	proxy.Wrap(nil).ServeHTTP(w, r)
	if got := fmt.Sprint(w.Header(), w.Body); w.Code != http.StatusServiceUnavailable || !strings.Contains(got, "PostgreSQL") {
		t.Errorf("response = %d %s", w.Code, got)
	}
}
