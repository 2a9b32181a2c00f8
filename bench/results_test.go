package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestResults_HasOnlyTheSummaryAndTheBenchmarks(t *testing.T) {
	text := readText(t, "RESULTS.md")
	if parseResults(text).markdown(benchmarks) != text {
		t.Error("RESULTS.md must have the generated preface, the summary, and one section for each benchmark in the order of main.go")
	}
}

func TestWriteSection_ReplacesOnlyItsOwn(t *testing.T) {
	file := filepath.Join(t.TempDir(), "RESULTS.md")
	old := "# Old\n\n## up: old title\n\nkept\n\n## deploy: x\n\nearlier run\n\n## Notes\n\nby hand\n\n## Summary\n\nmine\n"
	if err := os.WriteFile(file, []byte(old), 0o644); err != nil {
		t.Fatal(err)
	}
	s := &section{tables: []table{{head: []string{"a"}, rows: [][]string{{"1"}}}}, notes: []string{"Method."}}
	if err := writeSection(file, "deploy", "Origin.", s); err != nil {
		t.Fatal(err)
	}
	page := parseResults(readText(t, file))
	for name, want := range map[string]string{
		"Summary": "mine",
		"up":      "kept",
		"deploy":  "Origin.\n\n| a |\n| - |\n| 1 |\n\nMethod.",
		"wake":    "Not measured yet. Run `make bench BENCH='-write wake'`.",
		"Notes":   "",
	} {
		if page[name] != want {
			t.Errorf("%s: got %q, want %q", name, page[name], want)
		}
	}
}

func TestSection_SurvivesEncoding(t *testing.T) {
	want := &section{tables: []table{{head: []string{"a", "b"}, rows: [][]string{{"1", "2"}}, labels: 2}}, notes: []string{"Method."}}
	text, err := encodeSection(want)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decodeSection(text); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v; error %v", got, want, err)
	}
}

func TestSectionsFromTestLogs(t *testing.T) {
	soak := func(log string) (*section, error) { return soakSection([]soakRun{{15, "200ms"}}, []string{log}) }
	for _, tt := range []struct {
		name      string
		parse     func(log string) (*section, error)
		log, want []string
	}{
		{"h2spec", h2specSection, []string{"TLS: of 145 cases, the gateway fails 4 and Caddy 3"}, []string{"| TLS | 145 | 4 | 3 |"}},
		{"soak", soak, []string{
			"1 deploys, 1 kills, 10 responses",
			"15 deploys, 9 kills, 700 responses to 64 clients on two gateways, 30 requests in flight on killed processes; 1m0s",
			"| control heap | 1024 | 2048 | 2560 |",
		}, []string{"| 200ms | 15 | 9 | 700 | 0 | 0 | 0 | 30 |", "| 15 deploys | 1.0 MiB | 2.0 MiB | 2.5 MiB |"}},
		{"badpod", badPodSection, []string{
			"failing: 3.3% of the zone's requests failed in the first 15 s, and 0.20% in the next 30 s",
			"hung: 5.6% of the zone's requests failed in the first 15 s, and 0.47% in the next 30 s",
			"hung-no-control: 3.9% of the zone's requests failed in the first 15 s, and 1.27% in the next 30 s",
			"failing-no-control: 1.1% of the zone's requests failed in the first 15 s, and 0.10% in the next 30 s",
		}, []string{"| hangs | running | 5.6% | 0.47% | < 1% | yes |", "| hangs | stopped | 3.9% | 1.27% | < 1% | **no** |"}},
		{"outliers", outliersSection, []string{
			"majority fail  40%: 9 runs, 0 falsely ejected, 0 falsely degraded, 1 of 36 missed, p50 81 s, p99 99 s; " +
				"3 of 70 half-open tests wrongly passed, the others failed after p50 10 s",
			"one workload: 20 runs, 0 falsely ejected, 1 falsely degraded, 0 of 0 missed",
			"up to half fail 100%,  2.00/s: 8 runs, 0 falsely ejected, 0 falsely degraded, 0 of 32 missed, p50 12 s, p99 20 s; " +
				"0 of 12 half-open tests wrongly passed, the others failed after p50 9 s",
			"uniform failure: 100 runs, 0 falsely ejected, 0 falsely degraded, 0 of 0 missed",
		}, []string{
			"| up to half | 100% | 2 | 0 of 32 | 12 s | 20 s | 0 of 12 | 9 s | | majority | 40% | all three | 1 of 36 |",
			"1 instances were falsely ejected or degraded in 137 runs, of which 100 have", "and 20 others",
		}},
	} {
		s, err := tt.parse("    x_test.go:1: " + strings.Join(tt.log, "\n    x_test.go:1: "))
		if err != nil {
			t.Errorf("%s: %v", tt.name, err)
			continue
		}
		got := strings.Join(strings.Fields(s.markdown()), " ")
		for _, want := range tt.want {
			if !strings.Contains(got, want) {
				t.Errorf("%s: no %q in:\n%s", tt.name, want, s.markdown())
			}
		}
		if _, err := tt.parse("PASS"); err == nil {
			t.Errorf("%s: accepted a log without results", tt.name)
		}
	}
}
