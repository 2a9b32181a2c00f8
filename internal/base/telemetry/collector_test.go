package telemetry

import (
	"strconv"
	"sync"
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

// The registry buffers only 1,000 samples. This test hangs if either collector holds the lock while the
// registry waits for the other.
func TestCollector_SharesLockWithGaugeFunc(t *testing.T) {
	var mu sync.Mutex
	c := &Collector{}
	size := c.Desc("size", "Size of a service.", "service")
	c.Scrape = func(out Samples) {
		mu.Lock()
		defer mu.Unlock()
		for i := range 5000 {
			out.Gauge(size, 1, strconv.Itoa(i))
		}
	}
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(c)
	for i := range 20 {
		r.MustRegister(GaugeFunc(prometheus.GaugeOpts{Name: "g" + strconv.Itoa(i), Help: "A gauge."}, func() float64 {
			mu.Lock()
			defer mu.Unlock()
			return 7
		}))
	}
	for range 10 {
		got, err := r.Gather()
		if err != nil || len(got) != 21 || got[0].GetMetric()[0].GetGauge().GetValue() != 7 {
			t.Fatalf("Gather() returned %d metrics and error %v; want 21, starting with a gauge of 7", len(got), err)
		}
	}
}
