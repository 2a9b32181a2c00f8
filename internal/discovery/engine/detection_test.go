package engine

import (
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// detectionLatency returns the detection histogram's count and sum for service s.
func (r *fixture) detectionLatency(path, stage string) (count uint64, sum float64) {
	r.t.Helper()
	all, err := r.promRegistry.Gather()
	if err != nil {
		r.t.Fatal(err)
	}
	for _, f := range all {
		if f.GetName() != "fairlead_discovery_detection_seconds" {
			continue
		}
		for _, m := range f.GetMetric() {
			if label(m, "service") == "s" && label(m, "path") == path && label(m, "stage") == stage {
				return m.GetHistogram().GetSampleCount(), m.GetHistogram().GetSampleSum()
			}
		}
	}
	return 0, 0
}

func label(m *dto.Metric, name string) string {
	for _, l := range m.GetLabel() {
		if l.GetName() == name {
			return l.GetValue()
		}
	}
	return ""
}

func TestDetection_MeasuresLatencyPerStage(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(8)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * time.Second)
		one, two := r.newProber(l, "p1"), r.newProber(l, "p2")
		good := func(n int, except map[string]eligibility.ProbeResult) {
			for range n {
				time.Sleep(time.Second)
				one.reportAll(eligibility.Good, except)
				two.reportAll(eligibility.Good, except)
			}
		}
		good(30, nil)
		time.Sleep(200 * time.Millisecond)
		one.reportRefused("i1")
		time.Sleep(300 * time.Millisecond)
		two.reportRefused("i1")
		time.Sleep(urgentPublishInterval)
		synctest.Wait()
		if n, sum := r.detectionLatency("hard", "verdict"); n != 1 || sum < 0.3 || sum > 0.3+urgentPublishInterval.Seconds() {
			t.Errorf("hard verdict: count = %d, sum = %gs, want 1, about 0.3s", n, sum)
		}
		if n, sum := r.detectionLatency("hard", "published"); n != 1 || sum > 0.06 {
			t.Errorf("hard publication: count = %d, sum = %gs, want 1, at most 0.06s", n, sum)
		}
		good(12, map[string]eligibility.ProbeResult{"i1": eligibility.Refused, "i2": eligibility.TimedOut})
		synctest.Wait()
		if n, sum := r.detectionLatency("soft", "verdict"); n != 1 || sum < 1 || sum > 10 {
			t.Errorf("soft verdict: count = %d, sum = %gs, want 1, 1s to 10s", n, sum)
		}
		if n, _ := r.detectionLatency("soft", "published"); n != 1 {
			t.Errorf("soft publication: count = %d, want 1", n)
		}
		l.inspect("s", func(t *shard) { t.latency.forget("s") })
		if n, _ := r.detectionLatency("hard", "verdict"); n != 0 {
			t.Error("deleted service still has metrics")
		}
	})
}

func TestDetection_MeasuresFailuresReportedThroughRelay(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		synctest.Wait()
		relay, gateway := l.NewRelayReceiver(), outcome.NewStream("gateway/1", "")
		merger := outcome.NewMerger(&l.currentLeaderState().intake, &outcome.Discards{})
		for n := range uint64(30) {
			time.Sleep(time.Second)
			merger.Add(gateway, outcome.Report{Sequence: n + 1, Rows: []outcome.Observation{{Instance: "i1", Failed: 20}, {Instance: "i2", OK: 20}, {Instance: "i3", OK: 20}}})
			merger.Flush(func(r outcome.EncodedReport) { relay.Submit(n+1, []outcome.EncodedReport{r}) })
		}
		synctest.Wait()
		if n, _ := r.detectionLatency("soft", "verdict"); n != 1 {
			t.Errorf("soft verdict: count = %d, want 1; verdicts: %s", n, l.verdictsOf("s"))
		}
	})
}
