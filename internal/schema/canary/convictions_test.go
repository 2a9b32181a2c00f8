package canary

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAccusation_NeedsMoreConvictionsFromMoreProxies(t *testing.T) {
	for proxies, want := range map[int]int{0: 1, 1: 1, 10: 1, 11: 2, 400: 2, 1000: 3, 60_000: 21, maxProxies: 275} {
		if got := convictionsNeeded(proxies); got != want {
			t.Errorf("%d proxies need %d convictions, want %d", proxies, got, want)
		}
	}
}

func TestAccusation(t *testing.T) {
	type step func(*Monitor)
	convict := func(g Group, id uint64, revision string) step {
		return func(m *Monitor) {
			m.AddConviction(g, routing.Conviction{ID: id, Revision: revision, Baseline: "old", Rescued: 12})
		}
	}
	call := func(g Group) step { return func(m *Monitor) { m.Add("new", g, Counts{Requests: 1}) } }
	proxies := func(n int) step { return func(m *Monitor) { m.AddReports(n) } }
	wait := func(ticks int) step {
		return func(m *Monitor) {
			for range ticks {
				m.Tick(view.SlowThreshold{})
			}
		}
	}
	const none = "[] false 0"
	for name, c := range map[string]struct {
		steps []step
		want  string
	}{
		"no conviction":             {[]step{call("web")}, none},
		"the only caller":           {[]step{call("web"), call(Relayed), convict("web", 1, "new")}, "[web] true 12"},
		"one of two callers":        {[]step{call("web"), call("cron"), convict("web", 1, "new")}, "[web] false 12"},
		"beside the gateways":       {[]step{call(Gateways), convict("web", 1, "new")}, "[web] false 12"},
		"the other caller has left": {[]step{call("cron"), wait(currentTicks), convict("web", 1, "new")}, "[web] true 12"},
		"two callers":               {[]step{call(Gateways), convict("web", 1, "new"), convict("cron", 2, "new")}, "[cron web] true 24"},
		"another revision":          {[]step{convict("web", 1, "earlier")}, none},
		"it has lapsed":             {[]step{convict("web", 1, "new"), wait(standingTicks + 1)}, "[web] true 12, lapsed"},
		"one of many proxies":       {[]step{proxies(50), convict("web", 1, "new"), wait(1), convict("web", 1, "new")}, none},
		"two of many proxies":       {[]step{proxies(50), convict("web", 1, "new"), convict("web", 2, "new")}, "[web] true 24"},
		"one of many, twice":        {[]step{convict("web", 1, "new"), wait(60), proxies(50), convict("web", 2, "new")}, "[web] true 24"},
		"too long apart":            {[]step{convict("web", 1, "new"), wait(countedTicks + 1), proxies(50), convict("web", 2, "new")}, none},
	} {
		var m Monitor
		for _, step := range c.steps {
			step(&m)
		}
		a := m.Accusation("new", "old")
		got := fmt.Sprint(a.Accusers, a.Corroborated, a.Conviction.Rescued)
		if a.Lapsed {
			got += ", lapsed"
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestAccusation_KeepsFewConvictionsOfOneGroup(t *testing.T) {
	var m Monitor
	for id := range uint64(1000) {
		m.AddConviction("web", routing.Conviction{ID: id, Revision: "new", Baseline: "old", Rescued: 1})
	}
	if n := m.Accusation("new", "old").Conviction.Rescued; n != maxGroupConvictions {
		t.Errorf("%d convictions were kept", n)
	}
}
