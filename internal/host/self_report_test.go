package host_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// selfReportClient calls the host's self-report endpoint as an instance.
type selfReportClient struct{ url, token string }

// newSelfReportClient reads the URL and token from the instance's environment.
func newSelfReportClient(t *testing.T, inst *pb.InstanceReport) (v selfReportClient) {
	t.Helper()
	for line := range strings.Lines(get(t, inst.GetAddress(), "/")) {
		line = strings.TrimSpace(line)
		if url, ok := strings.CutPrefix(line, "FAIRLEAD_SELF_URL="); ok {
			v.url = url
		}
		if token, ok := strings.CutPrefix(line, "FAIRLEAD_SELF_TOKEN="); ok {
			v.token = token
		}
	}
	return v
}

func (v selfReportClient) do(t *testing.T, method, body string) (status int, answer string) {
	t.Helper()
	req, err := http.NewRequestWithContext(context.Background(), method, v.url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+v.token)
	once := &http.Transport{} // with keep-alives, so that the server reads the body of a refused request
	defer once.CloseIdleConnections()
	resp, err := once.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// discarded returns the number of discarded self-reports by reason.
func discarded(t *testing.T, reg *prometheus.Registry) map[string]float64 {
	t.Helper()
	all, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]float64{}
	for _, f := range all {
		for _, m := range f.GetMetric() {
			out[m.GetLabel()[0].GetValue()] = m.GetCounter().GetValue()
		}
	}
	return out
}

func TestSelfReport_AuthenticatesAndValidates(t *testing.T) {
	t.Parallel()
	reg := prometheus.NewRegistry()
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Metrics = reg })
	r.assign(t, hosttest.TemplateOf(hosttest.Env))
	inst := r.awaitLive(t)
	v := newSelfReportClient(t, inst)
	if !strings.HasPrefix(v.url, "http://127.0.0.1:") || !strings.HasPrefix(v.token, inst.GetId()+".") {
		t.Fatalf("unexpected URL or token: %+v", v)
	}
	if status, text := v.do(t, "PUT", `{"ready":false,"dependencies":{"database":{"degraded":0.625,"detail":"slow"},"cache":{"degraded":0}}}`); status != http.StatusNoContent {
		t.Fatalf("PUT = %d %s, want 204", status, text)
	}
	report := r.await(t, "self-report", func(inst *pb.InstanceReport) bool { return inst.GetSelfReport() != nil }).GetSelfReport()
	if fmt.Sprint(report.GetUnready(), report.GetDraining(), report.GetDependencies()) != fmt.Sprint(true, false, []*pb.DependencyReport{
		{Name: "cache"}, {Name: "database", Degraded: 625, Detail: "slow"},
	}) {
		t.Errorf("unexpected self-report: %v", report)
	}
	if _, text := v.do(t, "GET", ""); strings.TrimSpace(text) != `{"instance":"`+inst.GetId()+`","ready":false,"draining":false,"dependencies":{"cache":{"degraded":0},"database":{"degraded":0.625,"detail":"slow"}}}` {
		t.Errorf("unexpected GET response: %s", text)
	}
	forged := selfReportClient{v.url, "01ABC" + v.token[len("01ABC"):]}
	for _, c := range []struct {
		by     selfReportClient
		body   string
		status int
		reason string
	}{
		{forged, `{"ready":true}`, 401, "unknown-token"},
		{selfReportClient{v.url, inst.GetId() + "." + strings.Repeat("0", 32)}, `{"ready":true}`, 401, "unknown-token"},
		{selfReportClient{v.url, ""}, `{"ready":true}`, 401, "unknown-token"},
		{v, `{"instance":"01ABC","ready":true}`, 403, "identity-mismatch"},
		{v, `{"dependencies":{"database":{"degraded":1.5}}}`, 400, "out-of-range"},
		{v, `{"dependencies":{"":{"degraded":1}}}`, 400, "out-of-range"},
		{v, `{"dependencys":{}}`, 400, "out-of-range"},
		{v, `{} {}`, 400, "out-of-range"},
		{v, `{"draining":` + strings.Repeat(" ", 1<<20) + `true}`, 400, "out-of-range"},
	} {
		before := discarded(t, reg)[c.reason]
		status, text := c.by.do(t, "PUT", c.body)
		if status != c.status || text == "" || discarded(t, reg)[c.reason] != before+1 {
			t.Errorf("PUT %.60s = %d %s, want %d; discarded: %v", c.body, status, text, c.status, discarded(t, reg))
		}
	}
	if r.awaitLive(t).GetSelfReport().String() != report.String() {
		t.Error("a rejected request changed the self-report")
	}
	if status, _ := v.do(t, "PUT", `{"instance":"`+inst.GetId()+`"}`); status != http.StatusNoContent {
		t.Errorf("PUT with the instance's own ID = %d, want 204", status)
	}
	r.await(t, "cleared self-report", func(inst *pb.InstanceReport) bool { return inst.GetSelfReport() == nil })
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	if status, _ := v.do(t, "PUT", `{}`); status != http.StatusUnauthorized {
		t.Errorf("PUT for a stopped instance = %d, want 401", status)
	}
}

func TestSelfReport_TokenSurvivesHostRestart(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	keep := func(c *host.Config) { c.KeepInstances = true }
	first := startHostIn(t, dir, keep)
	first.assign(t, hosttest.TemplateOf(hosttest.Env))
	v := newSelfReportClient(t, first.awaitLive(t))
	first.shutdown(t)
	second := startHostIn(t, dir, nil)
	second.awaitLive(t)
	if status, text := v.do(t, "PUT", `{"draining":true}`); status != http.StatusNoContent {
		t.Fatalf("PUT after the restart = %d %s, want 204", status, text)
	}
	second.await(t, "self-report", func(inst *pb.InstanceReport) bool { return inst.GetSelfReport().GetDraining() })
}

func TestSelfReport_TokensEndWhenThePortIsLost(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
	r.assign(t, hosttest.TemplateOf(hosttest.Env))
	v := newSelfReportClient(t, r.awaitLive(t))
	r.shutdown(t)
	address, path, _ := strings.Cut(strings.TrimPrefix(v.url, "http://"), "/")
	squatter, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer squatter.Close()
	startHostIn(t, dir, nil).awaitLive(t)
	saved, err := os.ReadFile(filepath.Join(dir, "self-report.json"))
	port := regexp.MustCompile(`"port": ?(\d+)`).FindSubmatch(saved)
	if port == nil {
		t.Fatalf("no port in %s: %v", saved, err)
	}
	v.url = fmt.Sprintf("http://127.0.0.1:%s/%s", port[1], path)
	if status, _ := v.do(t, "PUT", `{}`); status != http.StatusUnauthorized {
		t.Errorf("PUT with a token that the squatter may have = %d, want 401", status)
	}
}
