package service

import (
	"slices"
	"strings"
	"testing"
)

func TestParseGate(t *testing.T) {
	for text, want := range map[string]Gate{
		"up==1":                                  {"up", "==", 1},
		`sum(x{a!="b",c=~"d>e"}) <= 1e-3`:        {`sum(x{a!="b",c=~"d>e"})`, "<=", 0.001},
		`x{a="\")<"} != -2`:                      {`x{a="\")<"}`, "!=", -2},
		"count(x > 1) or vector(0)\n  < 3\n":     {"count(x > 1) or vector(0)", "<", 3},
		"x":                                      {},
		"< 1":                                    {},
		"x = 1":                                  {},
		"x < y":                                  {},
		"x < NaN":                                {},
		"x < bool 1":                             {},
		"x > 1 and y < 2":                        {},
		"sum(x < 1":                              {},
		"x\x1b[2J < 1":                           {},
		strings.Repeat("x", maxGateBytes) + "<1": {},
	} {
		if got, err := ParseGate(text); got != want || (err == nil) != (want != Gate{}) {
			t.Errorf("%.40q: got %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestStrategy_FlagsNeverDropAGateUnasked(t *testing.T) {
	declared := Strategy{Canary: []int{10}, Gates: []string{"a < 1"}}
	if got := declared.With(Strategy{Canary: []int{50}, Gates: []string{"b < 1", "a < 1"}}).Gates; !slices.Equal(got, []string{"a < 1", "b < 1"}) {
		t.Errorf("gates = %q", got)
	}
	if got := declared.With(Strategy{Immediate: true}); len(got.Gates) > 0 || got.Validate() != nil {
		t.Errorf("without a canary: %+v", got)
	}
	for _, s := range []Strategy{declared.With(Strategy{SlowStart: true}), {Gates: declared.Gates}} {
		if s.Validate() == nil {
			t.Errorf("%+v is valid, although no step would evaluate its gate", s)
		}
	}
}
