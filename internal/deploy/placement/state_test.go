package placement_test

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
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
		want         placement.SlotState // of the first slot
		next         placement.SlotOp
	}{
		{"a host starts what it lacks", "a", "a_", false, placement.SlotPlaced, placement.OpStart},
		{"unless it is out of contact", "a:silent", "a_", false, placement.SlotUnreported, ""},
		{"or draining", "a:draining b", "a_", false, placement.SlotVacating, placement.OpPlace},
		{"the host restarts an exited process itself", "a", "ax", false, placement.SlotRunning, ""},
		{"an interrupted restart is ended", "a", "a2", false, placement.SlotDoubled, placement.OpEndRestart},
		{"a slot waits for its replacement", "a b", "a+~ b?<0", false, placement.SlotOutgoing, ""},
		{"even on a lost host", "a:lost b", "a+~ b?<0", false, placement.SlotOutgoing, ""},
		{"but not for an unrelated slot", "a b", "a+~ b+<0 bx", false, placement.SlotReplaced, placement.OpWithdraw},
		{"without a replacement, it waits for all", "a b", "a+~ b+ bx", false, placement.SlotOutgoing, ""},
		{"it does not wait once it is down", "a b", "ax~ b?<0", false, placement.SlotReplaced, placement.OpWithdraw},
		{"an exclusive one cannot wait", "a b", "a+~ b?<0", true, placement.SlotStopping, placement.OpStop},
		{"a withdrawn slot is stopped", "a b", "a+- b+", false, placement.SlotStopping, placement.OpStop},
		{"once its host is back", "a:lost b", "a+- b+", false, placement.SlotStranded, ""},
		{"or retired", "a:retired b", "a+- b+", false, placement.SlotStopping, placement.OpStop},
	} {
		s, cs := placement.NewSlotWorld(tc.hosts, tc.slots)
		rev := &s.Revisions[0].Value
		if tc.exclusive {
			rev.Template.Handover = workload.HandoverExclusive
		}
		var states []placement.SlotState
		for state := range placement.SlotStranded + 1 {
			if slices.ContainsFunc(placement.SlotsIn(rev.In(cs), state), func(s service.Slot) bool { return s.ID == "s-00001.0" }) {
				states = append(states, state)
			}
		}
		// A scale saga that awaits its retry leaves the slots to the service's worker.
		if !tc.exclusive {
			s.Sagas = []service.Doc[saga.Record]{{Value: saga.Record{Kind: service.WorkScale, State: saga.Waiting, Generation: 1}}}
		}
		if got := planner.Plan(s, cs).Op; !slices.Equal(states, []placement.SlotState{tc.want}) || got != tc.next {
			t.Errorf("%s: states = %v, next = %q; want %v and %q", tc.rule, states, got, tc.want, tc.next)
		}
	}
}
