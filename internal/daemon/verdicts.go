package daemon

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
)

// verdicts lets control see what the discovery plane believes.
type verdicts struct{ *engine.Plane }

// Of implements control.Verdicts.
func (v verdicts) Of(service, instance string) controller.Verdict {
	r := v.Readiness(service, instance)
	return controller.Verdict{Ready: r.Ready, Before: r.Before, Unseen: r.Unseen, Why: r.Why}
}
