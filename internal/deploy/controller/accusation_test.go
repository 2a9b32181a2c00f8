package controller_test

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func (r *rolloutFixture) Accusation(_, revision, baseline string) canary.Accusation {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.accusation.Conviction; c.Revision != revision || c.Baseline != baseline {
		return canary.Accusation{}
	}
	return r.accusation
}

func TestAccusation_RollsBackOrHolds(t *testing.T) {
	const convicted = alert.Reason(canary.ErrorRate)
	for name, c := range map[string]struct {
		accusation canary.Accusation
		phase      service.Phase
		reason     alert.Reason
	}{
		"it is corroborated":      {canary.Accusation{Accusers: []string{"outsider"}, Corroborated: true}, service.PhaseRolledBack, convicted},
		"the same owner":          {canary.Accusation{Accusers: []string{"web"}}, service.PhaseRolledBack, convicted},
		"one caller among others": {canary.Accusation{Accusers: []string{"outsider"}, Lapsed: true}, service.PhaseWatching, service.ReasonSuspected},
		"it has lapsed":           {canary.Accusation{Accusers: []string{"web"}, Lapsed: true}, service.PhaseComplete, service.ReasonVerified},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.write("web", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"web"}, 1 })
				r.awaitServing(10*time.Second, "web", "web-00001")
				r.mu.Lock()
				r.accusation = c.accusation
				r.accusation.Conviction = routing.Conviction{Revision: rev2, Baseline: rev1, Request: "GET /cart", Status: "500"}
				r.mu.Unlock()
				r.release("two", service.Strategy{})
				got := r.awaitStatus(watchPeriod+time.Minute, c.phase, c.reason)
				if c.reason != service.ReasonVerified && !strings.Contains(got.Message, "GET /cart got 500") {
					t.Errorf("the status is %q", got.Message)
				}
			})
		})
	}
}
