package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestCompare_AlternatesSubjectsAndPairsRounds(t *testing.T) {
	// The machine gets slower in each round, which changes the times but not their ratio.
	cells := map[string][]string{"base": {"10 ms", "20 ms", "40 ms"}, "tree": {"15 ms", "30 ms", "60 ms"}}
	var order []string
	dirs := map[string]bool{}
	one := benchmark{name: "fake", run: func(_ context.Context, b *bench) (*section, error) {
		order, dirs[b.dir] = append(order, b.name), true
		result := newTargetTable()
		result.addRow("time", cells[b.name][0], "", "")
		cells[b.name] = cells[b.name][1:]
		return &section{tables: []table{result}}, nil
	}}
	b := &bench{subject: &subject{name: "tree"}, runs: 3}
	s, err := b.compare(t.Context(), one, &subject{name: "base"})
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"base", "tree", "tree", "base", "base", "tree"}; !slices.Equal(order, want) || len(dirs) != len(want) {
		t.Errorf("ran %v in %d directories, want %v in one each", order, len(dirs), want)
	}
	if got, want := s.tables[0].rows[0], []string{"time", "20 ms", "30 ms", "1.50 (1.50 to 1.50)", ""}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRatioTable(t *testing.T) {
	for _, tt := range []struct{ name, base, tree, want string }{
		{"always higher", "10 11 12", "20 22 24", "11 | 22 | 2.00 (2.00 to 2.00) | **higher**"},
		{"always lower", "20 22 24", "10 11 12", "22 | 11 | 0.50 (0.50 to 0.50) | **lower**"},
		{"overlapping", "10 20 10", "20 10 20", "10 | 20 | 2.00 (0.50 to 2.00) | "},
		{"too few rounds", "10 10", "20 20", "10 | 20 | 2.00 (2.00 to 2.00) | "},
		{"no errors", "0 0 0", "0 0 0", "0 | 0 | 1.00 (1.00 to 1.00) | "},
		{"new errors", "0 0 0", "1 2 3", "0 | 2 | +Inf (+Inf to +Inf) | **higher**"},
		{"missing once", "1 2 4", "2 never 8", "2 | 2, in 2 of the rounds | 2.00 (2.00 to 2.00) | "},
		{"always missing", "never never", "1 1", "none | 1 |  | "},
	} {
		var rounds []roundFigures
		for i, base := range strings.Fields(tt.base) {
			rounds = append(rounds, roundFigures{cellFigures("x", base), cellFigures("x", strings.Fields(tt.tree)[i])})
		}
		if got := strings.Join(ratioTable("base", "tree", rounds).rows[0][1:], " | "); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestChooseBenchmarks(t *testing.T) {
	for name := range linkedParts {
		if _, err := chooseBenchmarks([]string{name}, true, false); err != nil {
			t.Error(err)
		}
	}
	if chosen, err := chooseBenchmarks(nil, true, false); len(chosen) != len(comparedByDefault) {
		t.Errorf("a comparison runs %d benchmarks, want %d; error %v", len(chosen), len(comparedByDefault), err)
	}
	if chosen, _ := chooseBenchmarks(nil, false, true); len(chosen) != len(benchmarks) {
		t.Errorf("-write runs %d benchmarks, want all %d", len(chosen), len(benchmarks))
	}
	if chosen, _ := chooseBenchmarks(nil, false, false); len(chosen) != len(benchmarks)-len(longRuns) {
		t.Errorf("the default is %d of %d benchmarks, want all except %v", len(chosen), len(benchmarks), longRuns)
	}
	for _, name := range []string{"unknown", whollyLinked} {
		if _, err := chooseBenchmarks([]string{name}, true, false); err == nil {
			t.Errorf("a comparison accepts %q", name)
		}
	}
}

func TestSubject_OmitsFlagsThatItsBinaryLacks(t *testing.T) {
	s := &subject{fairlead: filepath.Join(t.TempDir(), "fairlead")}
	if err := os.WriteFile(s.fairlead, []byte("#!/bin/sh\n[ \"$2\" != --no-isolate ]\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := s.buildFairlead(t.Context()); err != nil {
		t.Fatal(err)
	}
	got := s.withFlag(flagHostLoopback, s.withFlag(flagNoIsolate, "first")...)
	if want := []string{"first", "--host-access", "loopback"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
