package relay

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAggregator_SumsSummariesOfRequestsByCaller(t *testing.T) {
	a := newAggregator(slog.New(slog.DiscardHandler))
	a.catalog.set("s", &view.Service{Name: "s", Attributes: view.Attributes{Callers: []string{"service/web", "agent/m"}}})
	for _, id := range []string{"service/web", "service/web", "agent/m", "service/denied"} {
		a.newStreamHandler(id)(&pb.ReportOutcomesRequest{Sequence: 1, Workload: "w", Requests: []*pb.RequestReport{
			{Service: "s", Rows: []*pb.RequestRow{{Caller: "gateway/g", Method: "GET", Pattern: "/cart", Status: 200, Count: 3}}},
			{Service: "unknown", Rows: []*pb.RequestRow{{Count: 1}}},
		}})
	}
	var got []string
	for _, m := range slices.Concat(a.flush(), a.flush()) {
		for _, report := range m.GetRequests() {
			for _, row := range report.GetRows() {
				got = append(got, fmt.Sprint(report.GetService(), " ", row.GetCaller(), " ", row.GetPattern(), " ", row.GetCount()))
			}
		}
	}
	if want := []string{"s service/web /cart 6", "s agent/m/w /cart 3"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
