//go:build cloud

package e2e

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// dashboardQueries returns the legend format of each query in the Grafana dashboard, with variables
// set to "All". Each selector is also a query of its own, so that `or` cannot hide a wrong one.
func dashboardQueries(t *testing.T) map[string]string {
	var dashboard struct {
		Templating struct {
			List []struct{ Name, Type, Query, AllValue string }
		}
		Panels []struct {
			Type, Title string
			Targets     []struct{ Expr, LegendFormat string }
		}
	}
	content, err := os.ReadFile("../deploy/grafana/fairlead.json")
	if err == nil {
		err = json.Unmarshal(content, &dashboard)
	}
	if err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("cannot read the dashboard's panels: %v", err)
	}
	queries, variables := map[string]string{}, []string{"$__rate_interval", "1m"}
	expand := func(s string) string { return strings.NewReplacer(variables...).Replace(s) }
	for _, v := range dashboard.Templating.List {
		if v.Type == "query" {
			variables = append(variables, "$"+v.Name, v.AllValue)
			m := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`).FindStringSubmatch(v.Query)
			if m == nil {
				t.Fatalf("variable %s has an unsupported query", v.Name)
			}
			queries[fmt.Sprintf("count by (%s) (%s)", m[2], expand(m[1]))] = "{{" + m[2] + "}}"
		}
	}
	for _, p := range dashboard.Panels {
		if len(p.Targets) == 0 && p.Type != "row" {
			t.Errorf("panel %q has no query", p.Title)
		}
		for _, target := range p.Targets {
			expr := expand(target.Expr)
			for _, selector := range regexp.MustCompile(`\w+\{[^}]*\}`).FindAllString(expr, -1) {
				queries[selector] += ""
			}
			queries[expr] = target.LegendFormat
		}
	}
	return queries
}

// hasPlottableSeries reports whether a query returns a number with the labels that its legend needs.
func hasPlottableSeries(t *testing.T, prometheus, query, legend string) bool {
	body, err := fetchOK("http://" + prometheus + "/api/v1/query?query=" + url.QueryEscape(query))
	type series struct {
		Metric map[string]string
		Value  [2]any
	}
	var resp struct{ Data struct{ Result []series } }
	if err == nil {
		err = json.Unmarshal([]byte(body), &resp)
	}
	if err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	labels := regexp.MustCompile(`\{\{(\w+)\}\}`).FindAllStringSubmatch(legend, -1)
	return slices.ContainsFunc(resp.Data.Result, func(s series) bool {
		return s.Value[1] != "NaN" && !slices.ContainsFunc(labels, func(m []string) bool { return s.Metric[m[1]] == "" })
	})
}

// startPrometheus starts a server that scrapes the fixture every second.
func (w *fixture) startPrometheus(address string) {
	dir := w.t.TempDir()
	config := filepath.Join(dir, "prometheus.yml")
	scrape := `scrape_configs: [{job_name: fairlead, scrape_interval: 1s, static_configs: [{targets: ["` + w.ops + `"]}]}]`
	if err := os.WriteFile(config, []byte(scrape), 0o600); err != nil {
		w.t.Fatal(err)
	}
	w.startCommand(exec.Command("prometheus", "--config.file", config, "--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", address)).
		waitFor("Server is ready")
}

func TestDashboard_EveryQueryHasData(t *testing.T) {
	t.Parallel()
	queries := dashboardQueries(t)
	w, web := newFixture(t), porttest.Free(t)
	w.up("--min-ready", "200ms")
	w.startPrometheus(web)
	eventually(t, "Prometheus scrapes", func() bool { return hasPlottableSeries(t, web, "up == 1", "") })

	// Some panels are empty in a healthy cluster, so this one has a failed deploy and a failing service.
	w.must("deploy", "web", "--", testapp)
	w.must("deploy", "failing", "--env", "FAIL_EVERY=1", "--", testapp)
	if r := w.run("deploy", "crashing", "--", testapp, "-exit-after", "1ms"); r.code != 1 {
		t.Fatalf("exit %d, want 1:\n%s", r.code, r.all())
	}
	w.must("scale", "web", "2") // a first view does not count as propagation
	w.startLoad("web", "/", 1)
	w.startLoad("failing", "/", 1)
	w.must("deploy", "caller", "--pool", "--", "sh", "-c", "while sleep 0.2; do curl -so /dev/null http://failing; done")
	defer func() {
		for query := range queries {
			t.Errorf("no data: %s", query)
		}
	}()
	eventually(t, "every query has returned data", func() bool {
		for query, legend := range queries {
			if hasPlottableSeries(t, web, query, legend) {
				delete(queries, query)
			}
		}
		return len(queries) == 0
	})
}
