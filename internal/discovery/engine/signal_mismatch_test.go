package engine

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// mismatches returns the mismatch metric's labels and the first instance's findings.
func (r *fixture) mismatches(l *runningEngine) (classes, findings string) {
	r.t.Helper()
	synctest.Wait()
	families, err := r.promRegistry.Gather()
	if err != nil {
		r.t.Fatal(err)
	}
	var out []string
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == "fairlead_discovery_profile_mismatches" {
				out = append(out, fmt.Sprint(m.GetLabel()[1].GetValue(), " ", m.GetLabel()[0].GetValue()))
			}
		}
	}
	if n := len(l.SignalMismatches("s")); n != len(out) {
		r.t.Errorf("%d mismatches, but the metric has %d", n, len(out))
	}
	all, _ := l.InstanceStatuses("s")
	return strings.Join(out, ", "), strings.Join(all[0].SignalWarnings, "\n")
}

func TestProfileMismatch_FindingsAndMetric(t *testing.T) {
	profile := func(probe, self, outcomes bool) eligibility.Contract {
		c := eligibility.DefaultContract()
		c.Profile = eligibility.SignalSet{Probe: probe, Self: self, Outcomes: outcomes}
		return c
	}
	for name, c := range map[string]struct {
		declared eligibility.Contract
		called   bool
		classes  string
		finding  string
	}{
		"profile matches":         {profile(false, true, true), true, "", ""},
		"no traffic":              {profile(false, true, true), false, "", "no requests were reported: the service is idle"},
		"probers are optional":    {profile(true, true, false), false, "", ""},
		"missing probes":          {profile(true, false, true), true, "s probes, s self", "expects probes, but no results were received: start a prober"},
		"undeclared self-reports": {profile(false, false, true), true, "s self", "set profile.self to true"},
		"undeclared outcomes":     {profile(false, true, false), true, "s outcomes", "set profile.outcomes to true"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.setContract(c.declared)
				r.hosts.run(2)
				l := r.startLeader()
				defer l.stop()
				caller := l.NewClientReceiver("caller/a")
				for n := range 40 {
					if c.called {
						caller.submit(uint64(n+1), []outcome.Observation{{Instance: "i1", OK: 3}, {Instance: "i2", OK: 3}})
					}
					time.Sleep(time.Second)
				}
				if classes, findings := r.mismatches(l); classes != c.classes || !strings.Contains(findings, c.finding) || c.finding == "" && findings != "" {
					t.Errorf("mismatches = %q, findings = %q; want %q, %q", classes, findings, c.classes, c.finding)
				}
			})
		})
	}
}

func TestProfileMismatch_ProberStopsReporting(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		synctest.Wait()
		stream, err := l.ConnectProber("p", "a")
		if err != nil {
			t.Fatal(err)
		}
		stream.Close()
		for _, wait := range []time.Duration{time.Minute, scheduler.ForgetAfter + time.Minute} {
			time.Sleep(wait)
			if classes, _ := r.mismatches(l); classes != "s probes" {
				t.Errorf("mismatches after another %s = %q, want probes", wait, classes)
			}
		}
	})
}

func TestProfileMismatch_NoneDuringGracePeriod(t *testing.T) {
	withFixture(t, func(r *fixture) {
		c := eligibility.DefaultContract()
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(time.Duration(c.StaleAfter-5) * time.Second)
		if classes, findings := r.mismatches(l); classes != "" || findings != "" {
			t.Errorf("%q, %q", classes, findings)
		}
	})
}
