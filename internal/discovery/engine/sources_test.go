package engine

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// differences formats DiffSources with one line per source and per difference.
func (l *runningEngine) differences() string {
	synctest.Wait()
	sources, differences, observing := l.DiffSources()
	var out []string
	for _, s := range sources {
		out = append(out, fmt.Sprintf("%s %s: %d listed, %d registered, reachable %t", s.Source, s.Scope, s.Listed, s.Registered, s.IsFresh()))
	}
	for _, d := range differences {
		out = append(out, fmt.Sprintf("%s %s %s: %s %s", d.Scope, d.Instance, d.Kind, d.SourceValue, d.RegistryValue))
	}
	if !observing {
		out = append(out, "not observing")
	}
	return strings.Join(out, "\n")
}

func TestDiffSources_ComparesHostWithRegistry(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		expect := func(want string) {
			t.Helper()
			if d := cmp.Diff(want, l.differences()); d != "" {
				t.Error(d)
			}
		}
		time.Sleep(3500 * time.Millisecond)
		expect("host a: 4 listed, 4 registered, reachable true")
		r.hosts.edit(func() {
			r.hosts.all[0].Address = "127.0.0.1:2"
			r.hosts.all[1].ID = "i9"
			r.hosts.all[2].State = fleet.InstanceExited
		})
		time.Sleep(3 * time.Second)
		expect("host a: 3 listed, 3 registered, reachable true")
		r.hosts.edit(func() { r.hosts.all = r.hosts.all[:1] }) // a large unexplained removal
		time.Sleep(time.Second)
		expect("host a: 1 listed, 3 registered, reachable true\na i4 unconfirmed: - registered\na i9 unconfirmed: - registered")
		l.inspect("s", func(x *shard) {
			if x.inventory.DeferredRemovals() != 2 {
				t.Errorf("DeferredRemovals = %d, want 2", x.inventory.DeferredRemovals())
			}
		})
		r.hosts.edit(func() { r.hosts.sinceLastSeen = inventory.DefaultMaxLag })
		if got := l.differences(); !strings.HasPrefix(got, "host a: 1 listed, 3 registered, reachable false") {
			t.Errorf("host is not shown as unreachable:\n%s", got)
		}
	})
}

func TestDiffSources_UnseenHostIsUnreachable(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(3 * time.Second)
		first.stop()
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		second := r.startLeader()
		defer second.stop()
		if got := second.differences(); got != "host a: 0 listed, 2 registered, reachable false" {
			t.Errorf("host is not shown as unreachable:\n%s", got)
		}
	})
}

func TestQuarantines_ListCauses(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		for range 3 {
			r.hosts.set("i2", fleet.InstanceStarting)
			time.Sleep(3 * time.Second)
			r.hosts.set("i2", fleet.InstanceLive)
			time.Sleep(40 * time.Second)
		}
		synctest.Wait()
		all := history.FindQuarantines(r.history())
		if len(all) != 1 || all[0].Instance != "i2" || all[0].Seconds != 60 {
			t.Fatalf("quarantines = %+v, want i2 for 60s", all)
		}
		var rules []string
		for _, x := range all[0].Causes {
			rules = append(rules, x.From.String()+" → "+x.To.String())
		}
		if d := cmp.Diff("eligible → ineligible, ineligible → eligible, eligible → ineligible, ineligible → eligible, eligible → ineligible", strings.Join(rules, ", ")); d != "" {
			t.Error(d)
		}
		l.inspect("s", func(x *shard) {
			if changes, quarantined := x.eval.Health("s").Flapping(); quarantined != 1 || changes != 0 {
				t.Errorf("Flapping = %d, %d, want 0, 1", changes, quarantined)
			}
		})
		for range 5 {
			time.Sleep(100 * time.Second)
			r.hosts.set("i2", fleet.InstanceStarting)
			time.Sleep(3 * time.Second)
			r.hosts.set("i2", fleet.InstanceLive)
		}
		synctest.Wait()
		all = history.FindQuarantines(r.history())
		if len(all) != 2 || all[0].Seconds != 120 || len(all[0].Causes) != 5 || !all[0].At.After(all[1].At) { // the flap count was reset
			t.Errorf("quarantines = %+v, want a second of 120s with 5 causes", all)
		}
	})
}

func TestMetrics_SourceLagDifferencesAndFlaps(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		r.hosts.edit(func() { r.hosts.all = r.hosts.all[:1]; r.hosts.sinceLastSeen = 2 * time.Second })
		time.Sleep(100 * time.Millisecond)
		reg := prometheus.NewRegistry()
		reg.MustRegister(newStateCollector(l.Engine))
		families, err := reg.Gather()
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]float64{}
		for _, f := range families {
			for _, m := range f.GetMetric() {
				got[strings.TrimPrefix(f.GetName(), "fairlead_discovery_")] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
		want := map[string]float64{"source_lag_seconds": 2, "source_differences": 3, "unconfirmed_removals_total": 3, "changes": 0, "quarantined_instances": 0, "unarchived_transitions": 4, "unarchived_ticks": 3, "bucket_unavailable_seconds": 0}
		if d := cmp.Diff(want, got); d != "" {
			t.Error(d)
		}
	})
}

func TestDiffSources_LeaseAndStatic(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		r.declareStatic("pay", policy.Endpoint{ID: "e1", Address: "192.0.2.1:443"}, policy.Endpoint{ID: "e2", Address: "192.0.2.2:443"})
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2500 * time.Millisecond) // avoid racing with a tick
		one, err := l.Register(t.Context(), lease.Registration{Service: "lamp", Address: "10.0.0.1:80", Registrant: "caller/x"})
		if err != nil {
			t.Fatal(err)
		}
		two, err := l.Register(t.Context(), lease.Registration{Service: "lamp", Address: "10.0.0.2:80", Registrant: "caller/x"})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		expect := func(want string) {
			t.Helper()
			if d := cmp.Diff(want, l.differences()); d != "" {
				t.Error(d)
			}
		}
		expect("lease caller/x: 2 listed, 2 registered, reachable true\nstatic pay: 2 listed, 2 registered, reachable true")
		for range 4 {
			time.Sleep(10 * time.Second)
			if err := l.Renew("caller/x", one, fleet.SelfReport{}); err != nil {
				t.Fatal(err)
			}
		}
		expect("lease caller/x: 1 listed, 2 registered, reachable true\nstatic pay: 2 listed, 2 registered, reachable true\ncaller/x " + two + " expired: renewed 41s ago registered")
		time.Sleep(31 * time.Second)
		if got := l.differences(); !strings.HasPrefix(got, "lease caller/x: 0 listed, 2 registered, reachable false\n") {
			t.Errorf("differences after all leases expired:\n%s", got)
		}
		l.inspect("pay", func(x *shard) { x.eval.Health("pay").Find("e1").Address = "elsewhere:443" })
		if got := l.differences(); !strings.Contains(got, "pay e1 address: 192.0.2.1:443 elsewhere:443") {
			t.Errorf("differences omit the modified static endpoint:\n%s", got)
		}
	})
}
