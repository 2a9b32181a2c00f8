package canary

import (
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestRehearsals(t *testing.T) {
	type step func(*Monitor)
	call := func(g Group) step { return func(m *Monitor) { m.Add("old", g, Counts{Requests: 1}) } }
	report := func(g Group, revision string, finished bool) step {
		return func(m *Monitor) { m.AddRehearsal(g, revision, finished) }
	}
	wait := func(ticks int) step {
		return func(m *Monitor) {
			for range ticks {
				m.Tick(view.SlowThreshold{})
			}
		}
	}
	for name, c := range map[string]struct {
		steps []step
		want  RehearsalState
	}{
		"only gateways call":        {[]step{call(Gateways), call(Relayed)}, RehearsalsOver},
		"a caller is silent":        {[]step{call("web"), call("cron"), report("web", "new", true)}, RehearsalsAwaited},
		"it has left":               {[]step{call("web"), wait(currentTicks)}, RehearsalsOver},
		"it tried another revision": {[]step{call("web"), report("web", "earlier", true)}, RehearsalsAwaited},
		"it has finished":           {[]step{call("web"), report("web", "new", true)}, RehearsalsOver},
		"one of its proxies runs":   {[]step{call("web"), report("web", "new", false), report("web", "new", true)}, RehearsalsRunning},
		"that has stopped":          {[]step{call("web"), report("web", "new", false), wait(runningTicks)}, RehearsalsOver},
	} {
		var m Monitor
		for _, step := range c.steps {
			step(&m)
		}
		if got := m.Rehearsals("new"); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
