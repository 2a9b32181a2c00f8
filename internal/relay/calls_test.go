package relay

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAggregator_ForwardsCalls(t *testing.T) {
	a := newAggregator(slog.New(slog.DiscardHandler))
	a.catalog.set("s", &view.Service{Name: "s", Endpoints: []view.Endpoint{{ID: "i"}}, Attributes: view.Attributes{Callers: []string{"service/web", "agent/m"}}})
	a.catalog.set(view.DirectoryName, &view.Service{Name: view.DirectoryName, Attributes: view.Attributes{
		Directory: []view.DirectoryEntry{{Name: "listed", Callers: []string{"service/other"}}},
	}})
	for _, id := range []string{"service/web", "service/web", "agent/m", "service/job"} {
		handle := a.newStreamHandler(id)
		m := &pb.ReportOutcomesRequest{
			Sequence: 1, Workload: "w", // only an agent may name one
			Rows:   []*pb.InstanceOutcomes{{Instance: "i", Ok: 3, Failed: 1}, {Instance: "unknown", Ok: 1}, {Instance: "i", Ok: outcome.MaxCount + 1}},
			Loads:  []*pb.RevisionLoad{{Service: "s", Ok: 10}},
			Unsent: []*pb.UnsentCalls{{Service: "s", Unroutable: 2}, {Service: "absent", Denied: 1}},
		}
		if id == "service/job" {
			m.Unsent = append(m.Unsent, &pb.UnsentCalls{Service: "s", Denied: 5}, &pb.UnsentCalls{Service: "listed", Unroutable: 1, Denied: 6})
		}
		handle(m)
		handle(m) // a duplicate
	}
	var got []string
	for range 3 * outcome.CallPeriodTicks {
		for _, report := range received(t, a.flush()) {
			for _, c := range report.Calls {
				got = append(got, fmt.Sprint(c.Caller, " ", c.Service, " ", c.Requests, c.Errors, c.Denied))
			}
		}
	}
	want := []string{"agent/m/w s 16 3 0", "service/job listed 0 0 6", "service/job s 0 0 5", "service/web s 32 6 0"}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
