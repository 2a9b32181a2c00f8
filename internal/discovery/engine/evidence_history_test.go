package engine

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestEvidenceHistory_ShowsWhatTheRulesSaw(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.withIncidents(func(l *runningEngine) {
			history := func(instance string, period time.Duration) []EvidenceSample {
				samples, err := l.EvidenceHistory(context.Background(), "s", instance, period)
				if err != nil || len(samples) == 0 || !slices.IsSortedFunc(samples, func(a, b EvidenceSample) int { return a.At.Compare(b.At) }) {
					t.Fatalf("history of %s: %v, %v", instance, samples, err)
				}
				return samples
			}
			overThreshold := func(s EvidenceSample) bool { return s.Errors >= eligibility.DefaultContract().ErrorRateThreshold }
			// An hour has samples twelve seconds apart, which must not hide the ejection.
			if !slices.ContainsFunc(history("i1", time.Hour), overThreshold) || slices.ContainsFunc(history("i3", time.Hour), overThreshold) {
				t.Error("want errors above the threshold for i1, and not for i3")
			}
			if !slices.ContainsFunc(history("i2", 5*time.Minute)[10:], func(s EvidenceSample) bool { return !s.SelfReady }) {
				t.Error("the readiness failure of i2 is missing")
			}
			if exited := history("i4", 5*time.Minute); time.Since(exited[len(exited)-1].At) < 30*time.Second {
				t.Error("the history of i4 continues after its exit")
			}
			all, _ := l.InstanceStatuses("s")
			if got, want := history("i3", time.Minute), all[2].Explanation.Summary; got[len(got)-1].Errors != want.Errors || want.Errors == 0 {
				t.Errorf("the last sample of i3 is %+v, but its live evidence is %+v", got[len(got)-1], want)
			}
			if _, err := l.EvidenceHistory(context.Background(), "s", "i9", time.Hour); !errors.Is(err, errcode.NotFound) {
				t.Errorf("unknown instance: %v, want NotFound", err)
			}
		})
	})
}

func TestTrafficHistory_SamplesRatesAndLatency(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		gateway, sequence := l.NewClientReceiver("gateway/g"), uint64(0)
		for _, latency := range []time.Duration{200 * time.Millisecond, 5 * time.Millisecond} {
			for range 60 {
				var timings outcome.Recorder
				for range 10 {
					timings.Record(latency, latency)
				}
				sequence++
				busy, histogram := timings.Flush()
				gateway.submit(sequence, []outcome.Observation{{Instance: "i1", OK: 10, Timing: &outcome.Timing{BusyMicros: busy, Latency: histogram}}})
				time.Sleep(time.Second)
			}
			synctest.Wait()
			samples := l.TrafficHistory("s")
			for _, got := range []RequestRates{l.RequestRates()["s"], samples[len(samples)-1].RequestRates} {
				if got.Requests != 10 || got.P50 < latency/2 || got.P99 > 2*latency {
					t.Errorf("rates = %+v, want 10 requests a second that take %s", got, latency)
				}
			}
		}
		time.Sleep(trafficHistoryAge + time.Minute)
		if samples, rates := l.TrafficHistory("s"), l.RequestRates()["s"]; len(samples) > 0 || rates != (RequestRates{}) {
			t.Errorf("an idle service has the samples %v and the rates %+v", samples, rates)
		}
	})
}
