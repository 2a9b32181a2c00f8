package autoscale

import (
	"testing"
	"time"
)

func TestScaler_ShedsAYieldedShareWithoutTheUsualDelay(t *testing.T) {
	t.Parallel()
	spec := Spec{Min: 1, Max: 10, Target: 10, ScaleDownDelay: ScaleDownDelay, IdleTimeout: time.Hour}
	var scaler Scaler
	now, count := time.Duration(0), 8
	for _, step := range []struct {
		rule    string
		yielded int
		sample  Sample
		want    int
	}{
		{"all traffic", 0, Sample{Demand: 80}, 8},
		{"a quarter has moved", 25, Sample{Demand: 60}, 6},
		{"a later lull gets the usual delay", 25, Sample{Demand: 10}, 6},
		{"missing reports remove nothing", 50, Sample{Incomplete: true}, 6},
	} {
		spec.Yielded = step.yielded
		for end := now + ShedTime; now < end; now += 500 * time.Millisecond {
			step.sample.At = now
			count = scaler.Decide(spec, count, step.sample).Count
		}
		if count != step.want {
			t.Errorf("%s: %d instances, want %d", step.rule, count, step.want)
		}
	}
}
