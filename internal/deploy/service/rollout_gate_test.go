package service

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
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

func TestGate_For(t *testing.T) {
	g := Gate{Query: "x{of='$service $revision $baseline'}"}
	if got := g.For("web", "web-2", "web-1").Query; got != "x{of='web web-2 web-1'}" {
		t.Errorf("query = %s", got)
	}
}

func TestStrategy_FlagsNeverDropAGateUnasked(t *testing.T) {
	declared := Strategy{Canary: []int{10}, Gates: []string{"a < 1"}}
	if got := declared.With(Strategy{Canary: []int{50}, Gates: []string{"b < 1", "a < 1"}}).Gates; !slices.Equal(got, []string{"a < 1", "b < 1"}) {
		t.Errorf("gates = %q", got)
	}
	if got := declared.With(Strategy{Immediate: true}).Gates; !slices.Equal(got, declared.Gates) {
		t.Errorf("without a canary, gates = %q", got)
	}
}

func TestDeploy_RefusesGatesThatNothingWouldEvaluate(t *testing.T) {
	gated := Strategy{Canary: []int{10}, Gates: []string{"a < 1"}}
	web := workload.Template{Command: []string{"web"}}
	exclusive := workload.Template{Command: []string{"web"}, Handover: workload.HandoverExclusive}
	pool := workload.Template{Command: []string{"web"}, Kind: workload.PoolWorkload, Queue: "mail"}
	serving := Catalog{Traffic: []TrafficShare{{Revision: "web-00001", Percent: 100}}}
	for name, tc := range map[string]struct {
		template           workload.Template
		declared, override Strategy
		catalog            Catalog
		accepted           bool
	}{
		"a canary":                       {web, Strategy{}, gated, serving, true},
		"a manifest's first revision":    {web, gated, Strategy{}, Catalog{}, true},
		"the watch in place of steps":    {web, gated, Strategy{Immediate: true}, serving, true},
		"a flag for the first revision":  {web, Strategy{}, gated, Catalog{}, false},
		"no steps":                       {web, Strategy{}, Strategy{Gates: gated.Gates}, serving, false},
		"a flag, and steps turned off":   {web, gated, Strategy{Immediate: true, Gates: gated.Gates}, serving, false},
		"a slow start":                   {web, gated, Strategy{SlowStart: true}, serving, false},
		"no watch":                       {web, gated, Strategy{AutoRollback: new(false)}, serving, false},
		"neither steps nor watch":        {web, gated, Strategy{Immediate: true, AutoRollback: new(false)}, serving, false},
		"an immediate, exclusive deploy": {exclusive, gated, Strategy{Immediate: true}, serving, false},
		"a pool":                         {pool, Strategy{}, gated, serving, false},
		"a pool without steps":           {pool, gated, Strategy{Immediate: true}, serving, false},
	} {
		edit := DeployEdit{Template: tc.template, Strategy: tc.declared, StrategyOverride: tc.override}
		if _, err := Deploy(nil, "web", edit, tc.catalog, nil); (err == nil) != tc.accepted {
			t.Errorf("%s: error = %v", name, err)
		}
	}
}
