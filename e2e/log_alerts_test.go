package e2e

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

func TestLogs_FailingCollectorRaisesAnAlert(t *testing.T) {
	t.Parallel()
	var repaired atomic.Bool
	collector := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !repaired.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer collector.Close()
	w := newFixture(t)
	w.up("--otlp-logs-endpoint", collector.URL)
	w.must("deploy", "worker", "--pool", "--", "sh", "-c", "echo started; exec sleep 3600")
	alerted := func() bool { return strings.Contains(w.run("cluster", "info").stdout, "cannot export logs") }
	eventually(t, "the alert is raised", alerted)
	repaired.Store(true)
	eventually(t, "the alert ends", func() bool { return !alerted() })
}
