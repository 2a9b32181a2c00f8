package service

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// StepSmokeTest names the step of a deploy that runs the smoke test.
const StepSmokeTest = "smoke"

// NeedsSmokeTest reports whether a revision that is created now must pass a smoke test. A rollback's copy of an earlier
// revision need not.
func (d Desired) NeedsSmokeTest() bool { return len(d.Template.SmokeTest) > 0 && d.CopyOf == 0 }

// SmokeTest is that of a template. Its zero value is none.
type SmokeTest struct {
	Command []string      `json:"command,omitempty"`
	Timeout time.Duration `json:"timeout,omitempty"`
}

func smokeTestOf(t workload.Template) SmokeTest {
	return SmokeTest{slices.Clone(t.SmokeTest), t.SmokeTestTimeout}
}

func (t SmokeTest) equal(other SmokeTest) bool {
	return slices.Equal(t.Command, other.Command) && t.Timeout == other.Timeout
}

// settleSmokeTest records the smoke test that a deploy states, or else gives its new revision the one that was last
// stated. d has the template from which the request inherits, which lacks whatever a failed deploy has added.
func (d *Desired) settleSmokeTest(request *DeployEdit) {
	requested := smokeTestOf(request.Template)
	makesRevision := request.Force != "" || !request.Template.Equal(d.Template)
	switch {
	case request.SetSmokeTest, !requested.equal(smokeTestOf(d.Template)):
		d.LastSmokeTest = requested
	case makesRevision && len(d.LastSmokeTest.Command) > 0:
		request.Template.SmokeTest, request.Template.SmokeTestTimeout = d.LastSmokeTest.Command, d.LastSmokeTest.Timeout
	}
}
