package ingest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// newSplitter returns a function that sends a workload's batch and returns the identity of
// the handler that received it, or the reason why it was discarded.
func newSplitter(t *testing.T, role string) func(workload string) string {
	var result string
	handle := SplitByWorkload(role+"/m",
		func(id string) func(*pb.ReportOutcomesRequest) bool {
			return func(*pb.ReportOutcomesRequest) bool { result = id; return true }
		},
		func(reason outcome.DiscardReason, _ int) { result = string(reason) })
	return func(workload string) string {
		if result = ""; !handle(&pb.ReportOutcomesRequest{Workload: workload}) {
			t.Errorf("workload %q ended the stream", workload)
		}
		return result
	}
}

func TestSplitByWorkload_Identities(t *testing.T) {
	for _, c := range []struct{ role, workload, want string }{
		{"agent", "", "agent/m"},
		{"agent", "web", "agent/m/web"},
		{"caller", "web", "caller/m"},
		{"agent", "*", string(outcome.NotAllowed)},
		{"agent", "a/b", string(outcome.NotAllowed)},
		{"agent", strings.Repeat("a", 129), string(outcome.NotAllowed)},
	} {
		if got := newSplitter(t, c.role)(c.workload); got != c.want {
			t.Errorf("%s, workload %q: got %q, want %q", c.role, c.workload, got, c.want)
		}
	}
}

func TestSplitByWorkload_LimitIsTemporary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		send := newSplitter(t, "agent")
		for round := range 3 {
			var got []string
			for i := range maxWorkloads + 1 {
				got = append(got, send(fmt.Sprintf("w%d-%d", round, i)))
			}
			if i := slices.Index(got, string(outcome.TooMany)); i != maxWorkloads {
				t.Errorf("round %d: first discarded workload = %d, want %d", round, i, maxWorkloads)
			}
			for _, known := range []string{"", fmt.Sprintf("w%d-0", round)} {
				if send(known) == string(outcome.TooMany) {
					t.Errorf("round %d: the batch of %q was discarded", round, known)
				}
			}
			time.Sleep(workloadResetInterval)
		}
	})
}
