package controller_test

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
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

func (r *rolloutFixture) Rehearsals(_, _ string) canary.RehearsalState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rehearsals
}

func (r *rolloutFixture) reportRehearsals(state canary.RehearsalState, a canary.Accusation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rehearsals, r.accusation = state, a
}

func TestDeploy_WaitsForTheRehearsalsOfCallers(t *testing.T) {
	refusal := routing.Conviction{Revision: rev2, Baseline: rev1, Request: "GET /cart", Status: "500", Rehearsed: true}
	for name, c := range map[string]struct {
		first, then canary.RehearsalState
		accusation  canary.Accusation
		within      time.Duration // after the second report
		want        saga.Code
	}{
		"they pass":          {first: canary.RehearsalsRunning, within: time.Second},
		"none is reported":   {first: canary.RehearsalsAwaited, then: canary.RehearsalsAwaited, within: 3 * time.Second},
		"one never ends":     {first: canary.RehearsalsRunning, then: canary.RehearsalsRunning, within: 14 * time.Second},
		"one caller of many": {first: canary.RehearsalsRunning, accusation: canary.Accusation{Conviction: refusal, Accusers: []string{"outsider"}}, within: time.Second},
		"the only caller refuses it": {
			first: canary.RehearsalsAwaited, accusation: canary.Accusation{Conviction: refusal, Accusers: []string{"outsider"}, Corroborated: true},
			within: 30 * time.Second, want: service.FailureRehearsal,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.reportRehearsals(c.first, canary.Accusation{})
				r.release("two", service.Strategy{})
				r.within(time.Minute, "the route is published", func() bool { return r.share(rev2) == 100 })
				if time.Sleep(2 * time.Second); r.catalog("hello").Latest != rev1 {
					t.Fatal("the deploy has not waited")
				}
				r.reportRehearsals(c.then, c.accusation)
				time.Sleep(c.within)
				want := map[bool]string{true: rev2, false: rev1}[c.want == ""]
				if got := r.deploySaga("hello"); got.Open() || got.Code != c.want || r.share(want) != 100 {
					t.Errorf("the deploy is %+v, and %s has %d%%", got, want, r.share(want))
				}
			})
		})
	}
}
