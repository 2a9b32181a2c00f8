package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func describe(figures []figure) (all []string) {
	for _, f := range figures {
		all = append(all, fmt.Sprintf("%s = %v%s", f.name, f.value, f.unit))
	}
	return all
}

func TestCellFigures(t *testing.T) {
	for cell, want := range map[string]string{
		"8076":                              "x = 8076",
		"34.6 ms (29.6 ms to 35.4 ms)":      "x = 34.6 ms",
		"2,883,452":                         "x = 2.883452e+06",
		"0.07%":                             "x = 0.07%",
		"1m30s":                             "x = 90000 ms",
		"9.3 ms, 19.4 ms":                   "x [1] = 9.3 ms; x [2] = 19.4 ms",
		"p99 2.59s, median 620ms (of 33) †": "x [1] = 2590 ms; x [2] = 620 ms; x [3] = 33",
		"0.03 s (0.25 s, 0.13)":             "x [1] = 0.03 s; x [2] = 0.25 s; x [3] = 0.13",
		"never":                             "",
		"**no**":                            "",
		"":                                  "",
	} {
		if got := strings.Join(describe(cellFigures("x", cell)), "; "); got != want {
			t.Errorf("%q: got %q, want %q", cell, got, want)
		}
	}
}

func TestFiguresOf(t *testing.T) {
	targets := newTargetTable()
	targets.addResult("median of 11", "154 ms", "≤ 300 ms", true)
	incidents := table{labels: 2, head: []string{"incident", "measure", "Fairlead"}, rows: [][]string{
		{"deploy (15 s)", "failed", "1"},
		{"", "slow", "2"},
		{"", "slow", "3"},
	}}
	want := []string{
		"median of 11 = 154 ms",
		"deploy (15 s), failed: Fairlead = 1",
		"deploy (15 s), slow: Fairlead = 2",
		"deploy (15 s), slow: Fairlead, row 2 = 3",
	}
	if got := describe(figuresOf([]table{targets, incidents})); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
