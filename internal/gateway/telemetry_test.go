package gateway_test

import (
	"encoding/json"
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
)

func logAccessTo(w io.Writer) func(*gateway.Config) {
	return func(c *gateway.Config) { c.AccessLog = slog.New(slog.NewJSONHandler(w, nil)) }
}

// entry waits for the first line of a JSON log.
func (l *logBuffer) entry(t *testing.T) (fields map[string]any) {
	t.Helper()
	until(t, "the request is logged", func() bool { return l.String() != "" })
	if err := json.NewDecoder(strings.NewReader(l.String())).Decode(&fields); err != nil {
		t.Fatal(err)
	}
	return fields
}

func TestAccessLog_IncludesClientAndTrace(t *testing.T) {
	t.Parallel()
	var log logBuffer
	r := newFixture(t, logAccessTo(&log), trustLoopback)
	r.serve("hello", 1, respondWith("ok"))
	id := strings.Repeat("ab", 16)
	q := r.request("GET", "hello.localhost", "/a?token=1", nil)
	q.Header.Set("Traceparent", "00-"+id+"-0000000000000001-01")
	q.Header.Set("X-Forwarded-For", "192.0.2.1, 192.0.2.2")
	r.do(q)
	if e := log.entry(t); e["trace_id"] != id || e["client"] != "192.0.2.2" || e["path"] != "/a" || e["bytes"] != 2.0 {
		t.Errorf("entry = %v", e)
	}
}

func TestMetrics_AreRemovedWithRevision(t *testing.T) {
	t.Parallel()
	const name = "fairlead_gateway_requests_total"
	r := newFixture(t)
	h := r.serve("hello", 1, respondWith("ok"))
	r.get("hello.localhost", "/")
	r.tables.publish(2, route("hello", 2))
	r.g.PruneMetrics()
	r.awaitMetric(1, name, "service", "hello", "revision", "hello-00001")
	h.exited("hello-a")
	h.barrier()
	r.g.PruneMetrics()
	r.awaitMetric(0, name)
}
