package relay_test

import (
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
)

func TestRelay_AcknowledgementsShareMessagesWithOutcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients = 130 // enough for the relay to send in rounds
		r, counter := newRegion(t, 0, 1, clients), uint64(1)
		report := func() {
			for _, c := range r.clients {
				c.outcomes.Send(&pb.ReportOutcomesRequest{Rows: []*pb.InstanceOutcomes{{Instance: "a0000", Ok: 1}}})
			}
			time.Sleep(time.Millisecond)
		}
		publish := func(kinds ...viewdiff.ChangeKind) func() {
			return func() {
				for _, kind := range kinds {
					counter++
					r.control.Views.Publish(newView(first, "a", counter, int(100-counter)), kind)
					time.Sleep(20 * time.Millisecond)
					if n := r.stale(first, counter); n > 0 {
						t.Fatalf("%d clients do not have version %d", n, counter)
					}
				}
			}
		}
		const exit, stop = viewdiff.Withdraws, viewdiff.Removes
		for _, step := range []struct {
			name   string
			run    func()
			behind int // as the leader sees it 450 ms later
		}{
			{"clients without outcomes acknowledge at once", publish(exit), 0},
			{"first outcomes", report, 0},
			{"an exit", publish(exit), clients},
			{"a second exit does not wait for the first one's acknowledgements", publish(exit), clients},
			{"the outcomes carry them", report, 0},
			{"a planned removal is acknowledged at once", publish(exit, stop), 0},
			{"outcomes", report, 0},
			{"so is a burst", publish(exit, exit, exit, exit, exit), 0},
			{"the last outcomes", report, 0},
			{"an exit after them", publish(exit), clients},
			{"its acknowledgements do not wait forever", func() { time.Sleep(time.Second) }, 0},
		} {
			step.run()
			time.Sleep(450 * time.Millisecond)
			current := r.control.Acks.CountSubscribers("a").Versions[slo.VersionKey{Epoch: first.Number, Counter: counter}]
			if clients-current != step.behind {
				t.Fatalf("%s: %d clients are behind, want %d", step.name, clients-current, step.behind)
			}
		}
		// The wait is not propagation time. The relay's tallies add up to 400 ms.
		propagation, _ := r.control.Acks.Propagation("a")
		latency := propagation.Latency[slo.Withdrawal]
		if slowest, _ := latency.Quantile(1); latency.Count() != 10*clients || slowest > 500*time.Millisecond {
			t.Errorf("%d withdrawals took up to %s, want %d within 500ms", latency.Count(), slowest, 10*clients)
		}
		reports := uint32(0)
		for len(r.control.merged) > 0 {
			reports += (<-r.control.merged).Reports
		}
		if reports != 4*clients {
			t.Errorf("the leader received %d clients' reports, want %d", reports, 4*clients)
		}
	})
}
