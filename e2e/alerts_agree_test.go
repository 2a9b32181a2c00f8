//go:build integration || slow

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestAlerts_AreTheSameEverywhere(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--shared-network", "--no-isolate", "--min-ready", "200ms")
	required := filepath.Join(t.TempDir(), "required")
	if err := os.WriteFile(required, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	w.must("deploy", "web", "--visibility", "cluster-local", "--", testapp, "-require-file", required)
	eventually(t, "status has advice", func() bool {
		return strings.Contains(w.must("status", "web", "-o", "json").stdout, "ListensOnAllAddresses")
	})
	if out := w.must("alerts").stdout + w.must("status", "web").stdout; strings.Contains(out, "ListensOnAllAddresses") {
		t.Errorf("advice is shown as an alert:\n%s", out)
	}
	w.run("discovery", "override", "add", "web/web-00001.0", "--for", "1h", "--reason", "test", "--exceed-budget") // awaits approval
	if err := errors.Join(os.Remove(required), syscall.Kill(w.status("web").Instances[0].Pid, syscall.SIGKILL)); err != nil {
		t.Fatal(err)
	}
	reasons := func(conditions []*pb.Condition) (out []string) {
		for _, c := range conditions {
			out = append(out, c.GetReason())
		}
		return out
	}
	want, last := []string{"NoHealthyInstances", "OverridePending"}, ""
	eventually(t, fmt.Sprint("all report ", want), func() bool {
		status := query[pb.GetStatusResponse](w, "status", "web")
		got := map[string][]string{"status": reasons(status.GetAlerts()), "explain": nil, "metrics": nil}
		for name, args := range map[string][]string{"alerts": {"alerts"}, "alerts web": {"alerts", "web"}} {
			got[name] = nil
			for _, a := range query[pb.ListAlertsResponse](w, args...).GetAlerts() {
				got[name] = append(got[name], a.GetReason())
			}
		}
		for _, s := range query[pb.ExplainServiceResponse](w, "explain", "web").GetSections() {
			if s.GetTitle() == "alerts" {
				got["explain"] = reasons(s.GetLines())
			}
		}
		resp, err := http.Get("http://" + w.ops + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		metrics, _ := io.ReadAll(resp.Body)
		for _, m := range regexp.MustCompile(`fairlead_alerts_active\{alert="(\w+)"`).FindAllSubmatch(metrics, -1) {
			got["metrics"] = append(got["metrics"], string(m[1]))
		}
		if now := fmt.Sprint(got); now != last {
			last = now
			t.Log(now)
		}
		for _, list := range got {
			if slices.Sort(list); !slices.Equal(list, want) {
				return false
			}
		}
		return true
	})
}
