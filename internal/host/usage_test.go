package host_test

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestUsage_IsExportedWhileTheWorkloadRuns(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()
	h := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) {
		c.Metrics, c.Timing.UsageInterval = registry, 50*time.Millisecond
	})
	gauges := func() (values []float64) {
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			if strings.HasPrefix(f.GetName(), "fairlead_host_workload_") {
				values = append(values, f.GetMetric()[0].GetGauge().GetValue())
			}
		}
		return values
	}
	h.assign(t, workload.Template{Kind: workload.PoolWorkload, Command: []string{"sh", "-c", "while :; do :; done"}})
	waitFor(t, "CPU and memory are measured", func() bool { v := gauges(); return len(v) == 2 && v[0] > 0 && v[1] > 0 })
	if err := h.Stop(workload.Stop{Slot: "hello-00001.0"}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the series are removed", func() bool { return len(gauges()) == 0 })
}
