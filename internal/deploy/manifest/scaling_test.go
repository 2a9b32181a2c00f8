package manifest

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestParse_ScalingAnnotations(t *testing.T) {
	expand := strings.NewReplacer("k/", autoscaling, "r/", cloudRun)
	for _, tc := range []struct {
		annotations string
		want        service.Autoscaling
		instances   int
		problems    []Reason
	}{
		{annotations: "k/min-scale: '2', k/max-scale: '8', k/target: '10'", want: service.Autoscaling{Min: 2, Max: 8, TargetConcurrency: 10}},
		{annotations: "k/minScale: '0'", want: service.Autoscaling{Max: 100}},
		{annotations: "k/minScale: '1', k/maxScale: '9', r/minScale: '2', r/maxScale: '5'", want: service.Autoscaling{Min: 2, Max: 5}},
		{annotations: "k/target: '10', k/target-utilization-percentage: '80'", want: service.Autoscaling{Max: 100, TargetConcurrency: 8}},
		{annotations: "k/target-utilization-percentage: '50'", want: service.Autoscaling{Max: 100, TargetConcurrency: 50}},
		{annotations: "k/scale-to-zero-pod-retention-period: 1m5s, k/metric: concurrency", want: service.Autoscaling{Max: 100, IdleTimeout: 65 * time.Second}},
		{annotations: "k/max-scale: '0'", want: service.Autoscaling{Max: 100}, problems: []Reason{Differs}},
		{annotations: "k/metric: rps, k/target: '150'", want: service.Autoscaling{Max: 100, TargetRPS: 150}},
		{annotations: "k/metric: rps, k/target-utilization-percentage: '70'", want: service.Autoscaling{Max: 100, TargetRPS: 140}},
		{annotations: "k/metric: cpu, k/target: '60', k/min-scale: '0'", want: service.Autoscaling{Max: 100, TargetCPUPercent: 60}},
		{annotations: "k/class: hpa.autoscaling.knative.dev, k/metric: cpu, k/target: '150'", want: service.Autoscaling{Min: 1, Max: 100, TargetCPUPercent: 150}},
		{annotations: "k/class: hpa.autoscaling.knative.dev", want: service.Autoscaling{Min: 1, Max: 100, TargetCPUPercent: 80}},
		{annotations: "k/metric: cpu, k/target-utilization-percentage: '70'", want: service.Autoscaling{Max: 100, TargetCPUPercent: 80}, problems: []Reason{NoEffect}},
		{annotations: "k/metric: memory, k/target: '150'", want: service.Autoscaling{Max: 100}, problems: []Reason{NoEffect, NoEffect}},
		{annotations: "r/scalingMode: manual, r/manualInstanceCount: '3', k/maxScale: '9'", instances: 3, problems: []Reason{NoEffect}},
		{annotations: "k/window: 10s", problems: []Reason{NoEffect}},
		{annotations: "k/min-scale: '5', k/max-scale: '2'", problems: []Reason{Invalid}},
		{annotations: "k/target: NaN", problems: []Reason{Invalid}},
	} {
		file, problems := parseOne([]byte("apiVersion: " + nativeAPIVersion + "\nkind: Service\nmetadata: {name: web}\nspec:\n  template:\n" +
			"    metadata: {annotations: {" + expand.Replace(tc.annotations) + "}}\n    spec: {containers: [{image: 'web:1'}]}\n"))
		var reasons []Reason
		for _, p := range problems {
			reasons = append(reasons, p.Reason)
		}
		if !slices.Equal(reasons, tc.problems) {
			t.Errorf("%s: problems = %v, want %v", tc.annotations, problems, tc.problems)
		} else if !slices.Contains(reasons, Invalid) {
			if s := file.Services[0]; s.Autoscaling != tc.want || s.Instances != tc.instances {
				t.Errorf("%s: got %#v and %d instances, want %#v and %d", tc.annotations, s.Autoscaling, s.Instances, tc.want, tc.instances)
			}
		}
	}
}
