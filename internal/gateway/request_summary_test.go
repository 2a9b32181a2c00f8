package gateway_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/view"
)

func TestSummary_DescribesHowEachRequestEnded(t *testing.T) {
	t.Parallel()
	r, observed := newFixture(t), 0
	d := gateway.NewDispatcher(gateway.DispatcherConfig{
		Log: slog.New(slog.DiscardHandler), Retries: prometheus.NewCounter(prometheus.CounterOpts{Name: "retries"}), OnRefused: func(string, string) {},
		Latency: prometheus.ObserverFunc(func(float64) { observed++ }),
	}, &view.Service{
		Name: "hello",
		Attributes: view.Attributes{Deployed: true, Shares: []view.Share{
			{Percent: 100, Revisions: []string{"r2"}, Baseline: "r1"}, {Revisions: []string{"r1"}, SessionsOnly: true},
		}},
		Endpoints: []view.Endpoint{
			{ID: "a", Revision: "r1", Address: r.backend(&side{name: "old"}), Weight: 1000, Verdict: view.Eligible},
			{ID: "b", Revision: "r2", Address: r.backend(&side{name: "new"}), Weight: 1000, Verdict: view.Eligible},
		},
	})
	defer d.Close()
	send := func(method, target string) {
		request := httptest.NewRequest(method, target, nil)
		request.Header.Set("Authorization", "Bearer hunter2")
		d.ServeHTTP(httptest.NewRecorder(), request, "", nil)
	}
	send(http.MethodGet, "/users/1001?password=hunter2")
	send(http.MethodGet, "/users/hunter2")
	send(http.MethodGet, "/cart?new=500")
	send(http.MethodGet, "/dropped?new=drop")
	send(http.MethodGet, "/private?new=401")
	send(http.MethodGet, "/app.3f9a2c1b.js?new=404") // an asset of the earlier revision is no failure of this one
	send(http.MethodPost, "/pay?new=503&old=503")
	d.SetView(&view.Service{Name: "hello", Empty: true}) // the counts outlast a view
	send(http.MethodGet, "/")

	var got []string
	for _, report := range d.Tick(false).Requests {
		if strings.Contains(report.String(), "hunter2") {
			t.Errorf("the report has a secret: %v", report)
		}
		for _, row := range report.GetRows() {
			got = append(got, fmt.Sprintf("%s %d×%s %s %d failed=%t reason=%s rescued=%s", report.GetService(),
				row.GetCount(), row.GetMethod(), row.GetPattern(), row.GetStatus(), row.GetFailed(), row.GetReason(), row.GetRescuedFrom()))
		}
	}
	want := []string{
		"hello 1×GET / 503 failed=true reason=no-instances rescued=",
		"hello 1×GET /* 200 failed=false reason= rescued=",
		"hello 1×GET /cart 200 failed=false reason= rescued=r2",
		"hello 1×GET /dropped 200 failed=false reason= rescued=r2",
		"hello 1×GET /private 401 failed=false reason= rescued=",
		"hello 1×POST /pay 503 failed=true reason= rescued=",
		"hello 2×GET /users/* 200 failed=false reason= rescued=",
	}
	if slices.Sort(got); !slices.Equal(got, want) || observed != 8 {
		t.Errorf("%d latencies and the rows\n%s\nwant 8 and\n%s", observed, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// awaitSummarizedFailure waits until a summary has a failed request with the reason.
func (r *fixture) awaitSummarizedFailure(reason string) {
	r.t.Helper()
	until(r.t, "the failure is in a summary", func() bool {
		return slices.ContainsFunc(r.g.FlushRequests(), func(report *pb.RequestReport) bool {
			return slices.ContainsFunc(report.GetRows(), func(row *pb.RequestRow) bool { return row.GetFailed() && row.GetReason() == reason })
		})
	})
}

func TestSummary_FailsARequestToAStalledInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.AbandonedAfter = abandonAfter })
	client := r.sendHanging(r.serveHanging(), hangRequest)
	r.addHealthyPeer()
	time.Sleep(2 * abandonAfter)
	client.Close()
	r.awaitSummarizedFailure("unanswered")
}
