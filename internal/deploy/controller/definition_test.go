package controller

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestDefinitions_AreValid(t *testing.T) {
	j := &executor{}
	for _, kind := range []string{
		service.WorkDeploy, service.WorkScale, service.WorkRestart, service.WorkTraffic, service.WorkDelete, service.WorkCollect,
	} {
		d, ok := j.definition(kind)
		if !ok || d.Kind != kind {
			t.Fatalf("%s is not defined", kind)
		}
		if err := d.Validate(); err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
	if _, ok := j.definition(planner.WorkMarkApplied); ok {
		t.Error("WorkMarkApplied has a saga definition")
	}
}

func TestDeploy_StepNames(t *testing.T) {
	var names []string
	for _, s := range new(deploySaga).definition().Steps {
		names = append(names, s.Name)
	}
	if !slices.Equal(names, []string{"queue", "depends", "install", "release", "instances", "ready", "smoke", "routes", "finalize"}) {
		t.Errorf("unexpected steps: %q", names)
	}
}
