package relay

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAggregator_SamplesGroupsOnlyWithSeveralRevisions(t *testing.T) {
	a := newAggregator(slog.New(slog.DiscardHandler))
	samples := func(endpoints ...view.Endpoint) (got []string) {
		a.catalog.set("s", &view.Service{Name: "s", Endpoints: endpoints, Attributes: view.Attributes{Deployed: true, Callers: []string{"agent/*"}}})
		for _, id := range []string{"gateway/g", "agent/m1/web", "agent/m2/web", "agent/m1/anonymous", "caller/denied"} {
			a.newReportHandler(id)(&pb.ReportOutcomesRequest{
				Sequence: 1,
				Rows:     []*pb.InstanceOutcomes{{Instance: "i1", Ok: 1, Failed: 2, Latency: []uint64{32 + 5}}},
				Loads:    []*pb.RevisionLoad{{Service: "s", Revision: "old", Ok: 7}},
			})
		}
		for _, x := range received(t, a.flush())["s"].Groups {
			got = append(got, fmt.Sprintf("{s %s %s %d %d %v}", x.Revision, x.Group, x.Requests, x.Errors, x.Latency))
		}
		slices.Sort(got)
		return got
	}
	i1, i2 := view.Endpoint{ID: "i1", Revision: "new"}, view.Endpoint{ID: "i2", Revision: "old"}
	want := []string{"{s new (gateways) 3 2 [37]}", "{s new web 6 4 [69]}", "{s old (gateways) 7 0 []}", "{s old web 14 0 []}"}
	if got := samples(i1, i2); !slices.Equal(got, want) {
		t.Errorf("two revisions: got %q, want %q", got, want)
	}
	if got := samples(i1); len(got) > 0 {
		t.Errorf("one revision: got %q, want none", got)
	}
}
