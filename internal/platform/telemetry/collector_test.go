package telemetry

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

func TestCollector_ReportsDeclaredMetrics(t *testing.T) {
	c := &Collector{Prefix: "test_"}
	depth, sent := c.Desc("depth", "Queue depth.", "queue"), c.Desc("sent_total", "Messages sent.")
	c.Scrape = func(out Samples) {
		out.Gauge(depth, 2, "a")
		out.Counter(sent, 3)
	}
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(c)
	got, err := r.Gather()
	if err != nil || len(got) != 2 {
		t.Fatalf("Gather() = %v, %v; want two metrics", got, err)
	}
	if got[0].GetName() != "test_depth" || got[0].GetMetric()[0].GetGauge().GetValue() != 2 {
		t.Errorf("got %v, want gauge test_depth = 2", got[0])
	}
	if got[1].GetMetric()[0].GetCounter().GetValue() != 3 {
		t.Errorf("got %v, want a counter of 3", got[1])
	}
}
