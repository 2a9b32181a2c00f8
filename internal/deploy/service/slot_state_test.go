package service_test

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestSlotState_DecidesTheNextOperation(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		rule         string
		hosts, slots string
		exclusive    bool
		want         service.SlotState // of the first slot
		next         service.SlotOp
	}{
		{"a host starts what it lacks", "a", "a_", false, service.SlotPlaced, service.OpStart},
		{"unless it is out of contact", "a:silent", "a_", false, service.SlotUnreported, ""},
		{"or draining", "a:draining b", "a_", false, service.SlotVacating, service.OpPlace},
		{"the host restarts an exited process itself", "a", "ax", false, service.SlotRunning, ""},
		{"an interrupted restart is ended", "a", "a2", false, service.SlotDoubled, service.OpEndRestart},
		{"a slot waits for its replacement", "a b", "a+~ b?<0", false, service.SlotOutgoing, ""},
		{"even on a lost host", "a:lost b", "a+~ b?<0", false, service.SlotOutgoing, ""},
		{"but not for an unrelated slot", "a b", "a+~ b+<0 bx", false, service.SlotReplaced, service.OpWithdraw},
		{"without a replacement, it waits for all", "a b", "a+~ b+ bx", false, service.SlotOutgoing, ""},
		{"it does not wait once it is down", "a b", "ax~ b?<0", false, service.SlotReplaced, service.OpWithdraw},
		{"an exclusive one cannot wait", "a b", "a+~ b?<0", true, service.SlotStopping, service.OpStop},
		{"a withdrawn slot is stopped", "a b", "a+- b+", false, service.SlotStopping, service.OpStop},
		{"once its host is back", "a:lost b", "a+- b+", false, service.SlotStranded, ""},
		{"or retired", "a:retired b", "a+- b+", false, service.SlotStopping, service.OpStop},
	} {
		s, cs := service.NewSlotWorld(tc.hosts, tc.slots)
		rev := &s.Revisions[0].Value
		if tc.exclusive {
			rev.Template.Handover = workload.HandoverExclusive
		}
		var states []service.SlotState
		for state := range service.SlotStranded + 1 {
			if slices.ContainsFunc(rev.In(cs).SlotsIn(state), func(s service.Slot) bool { return s.ID == "s-00001.0" }) {
				states = append(states, state)
			}
		}
		// A scale saga that awaits its retry leaves the slots to the service's worker.
		if !tc.exclusive {
			s.Sagas = []service.Doc[saga.Record]{{Value: saga.Record{Kind: service.WorkScale, State: saga.Waiting, Generation: 1}}}
		}
		if got := planner.Plan(s, cs).Op; !slices.Equal(states, []service.SlotState{tc.want}) || got != tc.next {
			t.Errorf("%s: states = %v, next = %q; want %v and %q", tc.rule, states, got, tc.want, tc.next)
		}
	}
}
