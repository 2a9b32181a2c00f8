package engine

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// unfit are the classes by which the profile does not fit, as the metric shows them,
// and what is said of the first instance's.
func (r *rig) unfit(l *leading) (classes, selfReports string) {
	r.t.Helper()
	synctest.Wait()
	families, err := r.gathered.Gather()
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
	if n := len(l.CapabilityMismatches("s")); n != len(out) {
		r.t.Errorf("%d misfits are told, and the metric shows %d", n, len(out))
	}
	all, _ := l.InstanceStatuses("s")
	return strings.Join(out, ", "), strings.Join(all[0].Findings, "\n")
}

func TestAProfileThatDoesNotFitWhatComesIsAFindingThatSaysWhatToDoAndAMetric(t *testing.T) {
	profile := func(probe, self, outcomes bool) eligibility.Contract {
		c := DefaultContract()
		c.Profile = eligibility.Profile{Probe: probe, Self: self, Outcomes: outcomes}
		return c
	}
	for name, c := range map[string]struct {
		declared eligibility.Contract
		called   bool
		classes  string
		says     string
	}{
		"all of it comes":                     {profile(false, true, true), true, "", ""},
		"nobody calls it":                     {profile(false, true, true), false, "", "outcomes: nobody calls the service, or who does reports nothing"},
		"it names probes, and nobody probes":  {profile(true, true, false), false, "s probes", "the service's profile names probes, and none ever came: start a prober"},
		"it does not name what instances say": {profile(false, false, true), true, "s self", "set profile.self to true"},
		"it does not name what callers say":   {profile(false, true, false), true, "s outcomes", "set profile.outcomes to true"},
	} {
		t.Run(name, func(t *testing.T) {
			inRegion(t, func(r *rig) {
				r.declare(c.declared)
				r.hosts.run(2)
				l := r.begin()
				defer l.stop()
				caller := l.Reporter("caller/a")
				for n := range 40 {
					if c.called {
						caller.Submit(uint64(n+1), []outcome.Observation{{Instance: "i1", OK: 3}, {Instance: "i2", OK: 3}})
					}
					time.Sleep(time.Second)
				}
				if classes, selfReports := r.unfit(l); classes != c.classes || !strings.Contains(selfReports, c.says) || c.says == "" && selfReports != "" {
					t.Errorf("it does not fit by %q, and says %q; want %q and %q", classes, selfReports, c.classes, c.says)
				}
			})
		})
	}
}

func TestAProfileIsNoMisfitBeforeWhatItNamesHadTimeToCome(t *testing.T) {
	inRegion(t, func(r *rig) {
		c := DefaultContract()
		r.hosts.run(1)
		l := r.begin()
		defer l.stop()
		time.Sleep(time.Duration(c.StaleAfter-5) * time.Second)
		if classes, selfReports := r.unfit(l); classes != "" || selfReports != "" {
			t.Errorf("%q, %q", classes, selfReports)
		}
	})
}
