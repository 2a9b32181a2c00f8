package shiftback

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

var (
	zoneA, zoneB = Target{Zone: "a"}, Target{Zone: "b"}
	eu, us       = Target{Region: "eu"}, Target{Region: "us"}
)

// newEnvironment returns region eu, with peer us, and a service that is healthy in zones a and b.
func newEnvironment() Environment {
	v := &view.Service{Name: "web"}
	v.Failover.Regions = []view.RegionStatus{{Name: "eu", HealthyPercent: 100, AdmitPercent: 100}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100}}
	return Environment{
		Now: time.Unix(1000, 0), Region: "eu",
		Federation: &federation.State{Peers: map[string]federation.Peer{"us": {Connected: true, AdmitPercent: 100}}},
		Services:   []Service{{View: v, Total: Health{Instances: 4, Healthy: 4}, Zones: map[string]Health{"a": {2, 2, 0, 0}, "b": {2, 2, 0, 0}}}},
	}
}

func start(t *testing.T, l *Ledger, target Target, env Environment) {
	t.Helper()
	if err := l.Start(StartRequest{Target: target, Reason: "test"}, env); err != nil {
		t.Fatal(err)
	}
}

func state(l *Ledger, t Target) string {
	if r := l.Find(t); r != nil {
		return fmt.Sprint(r.Phase, " ", r.AdmitPercent)
	}
	return "none"
}

func TestStart_Refusals(t *testing.T) {
	peer := func(p federation.Peer) func(Environment) {
		return func(e Environment) { e.Federation.Peers["us"] = p }
	}
	for _, tc := range []struct {
		name          string
		first, target Target
		change        func(Environment)
		force         bool
		want          string
	}{
		{name: "unknown zone", target: Target{Zone: "x"}, want: RefusedUnknownZone},
		{name: "unknown region", target: Target{Region: "x"}, want: RefusedUnknownRegion},
		{name: "last zone", first: zoneB, target: zoneA, force: true, want: RefusedLastZone},
		{name: "last healthy zone", target: zoneA, change: func(e Environment) { e.Services[0].Zones["b"] = Health{Instances: 2} }, want: RefusedLastZone},
		{name: "repeated", first: zoneA, target: zoneA},
		{name: "no peer", target: eu, change: func(e Environment) { clear(e.Federation.Peers) }, force: true, want: RefusedLastRegion},
		{name: "evacuated peer", target: eu, change: peer(federation.Peer{Connected: true}), force: true, want: RefusedLastRegion},
		{name: "disconnected peer", target: eu, change: peer(federation.Peer{AdmitPercent: 100}), want: RefusedPeersDisconnected},
		{name: "disconnected peer, forced", target: eu, change: peer(federation.Peer{AdmitPercent: 100}), force: true},
		{name: "peer that takes our traffic", first: eu, target: us, want: RefusedLastRegion},
		{name: "peer that we evacuated", first: us, target: eu, want: RefusedLastRegion},
		{name: "peer that the signal turns off", target: eu, want: RefusedLastRegion, change: func(e Environment) {
			e.Federation.Signal.Regions = map[string]federation.RegionSignal{"us": {Off: true}}
		}},
	} {
		l, env := &Ledger{}, newEnvironment()
		if tc.first != (Target{}) {
			start(t, l, tc.first, env)
		}
		if tc.change != nil {
			tc.change(env)
		}
		before := l.Clone()
		err := l.Start(StartRequest{Target: tc.target, Reason: "test", Force: tc.force}, env)
		if errcode.ReasonOf(err) != tc.want || (err == nil) != (tc.want == "") || err != nil && !reflect.DeepEqual(l, before) {
			t.Errorf("%s: error = %v, want reason %q and no change", tc.name, err, tc.want)
		}
	}
}

func TestInvalidInput(t *testing.T) {
	l, env := &Ledger{}, newEnvironment()
	for i, err := range []error{
		l.Start(StartRequest{Target: zoneA, Reason: " "}, env),
		l.Start(StartRequest{Target: zoneA, Reason: strings.Repeat("x", 501)}, env),
		l.Start(StartRequest{Reason: "test"}, env),
		l.Start(StartRequest{Target: Target{"a", "eu"}, Reason: "test"}, env),
		l.Restore(zoneA, Schedule{Steps: []int{25, 10}}, "", env),
		l.Restore(zoneA, Schedule{Steps: []int{100}}, "", env),
		l.Restore(zoneA, Schedule{Interval: -time.Second}, "", env),
	} {
		if !errors.Is(err, errcode.Invalid) {
			t.Errorf("request %d: error = %v, want Invalid", i, err)
		}
	}
}

func TestShiftBack_Manual(t *testing.T) {
	l, env := &Ledger{}, newEnvironment()
	start(t, l, zoneA, env)
	if err := l.Restore(zoneA, DefaultSchedule(), "", env); err != nil {
		t.Fatal(err)
	}
	healthy, failing := Observation{Acknowledged: true}, Observation{true, alert.Alert{Reason: PauseErrorRate}}
	for i, step := range []struct {
		after time.Duration
		saw   Observation
		want  string
	}{
		{0, failing, "paused 0"},
		{0, healthy, "restoring 0"},
		{0, Observation{}, "restoring 10"},
		{59 * time.Second, healthy, "restoring 10"},
		{time.Second, Observation{}, "restoring 10"},
		{0, healthy, "restoring 25"},
		{time.Minute, failing, "paused 25"},
		{time.Hour, healthy, "restoring 25"},
		{59 * time.Second, healthy, "restoring 25"},
		{time.Second, healthy, "restoring 50"},
		{time.Minute, healthy, "awaiting-confirmation 50"},
		{time.Hour, failing, "paused 50"},
		{0, healthy, "restoring 50"},
		{time.Minute, healthy, "awaiting-confirmation 50"},
		{time.Hour, healthy, "awaiting-confirmation 50"},
	} {
		env.Now = env.Now.Add(step.after)
		if l.Advance(zoneA, step.saw, env.Now); state(l, zoneA) != step.want {
			t.Fatalf("step %d: %s, want %s", i, state(l, zoneA), step.want)
		}
		if _, err := l.Clone().Confirm(Target{}, "", env.Now); (err == nil) != (l.Find(zoneA).Phase == AwaitingConfirmation) {
			t.Fatalf("step %d: Confirm returned %v while %s", i, err, step.want)
		}
	}
	if a := l.Find(zoneA).Alerts(env.Now); len(a) != 2 || a[0].Reason != condition.EvacuationUnfinished.Reason || a[1].Reason != condition.ShiftBackUnconfirmed.Reason {
		t.Errorf("alerts = %v", a)
	}
	if start(t, l, zoneA, env); state(l, zoneA) != "evacuated 0" {
		t.Errorf("after another start: %s", state(l, zoneA))
	}
}

func TestApplySignal(t *testing.T) {
	type entry = federation.RegionSignal
	type step struct {
		sequence uint64
		entry    entry
		want     string
	}
	for name, steps := range map[string][]step{
		"off and on":   {{1, entry{Off: true, OffSequence: 1}, "evacuated 0"}, {2, entry{OffSequence: 1}, "awaiting-confirmation 50"}},
		"automatic":    {{1, entry{Off: true, OffSequence: 1, Automatic: true}, "evacuated 0"}, {2, entry{OffSequence: 1}, "none"}, {3, entry{OffSequence: 1}, "none"}},
		"missed":       {{2, entry{OffSequence: 1}, "awaiting-confirmation 50"}},
		"off again":    {{2, entry{OffSequence: 1}, "awaiting-confirmation 50"}, {3, entry{Off: true, OffSequence: 3}, "evacuated 0"}},
		"older signal": {{3, entry{Off: true, OffSequence: 3}, "evacuated 0"}, {0, entry{}, "evacuated 0"}, {2, entry{OffSequence: 1}, "evacuated 0"}},
		"other region": {{1, entry{}, "none"}},
		"operator":     {{2, entry{OffSequence: 1, Automatic: true}, "evacuated 0"}},
	} {
		l, env := &Ledger{}, newEnvironment()
		if name == "operator" {
			start(t, l, eu, env)
		}
		for i, s := range steps {
			env.Federation.Signal = federation.Signal{Sequence: s.sequence, Regions: map[string]entry{"eu": s.entry}}
			if l.ApplySignal(DefaultSchedule(), env); l.SignalPending("eu", env.Federation.Signal) {
				t.Errorf("%s, step %d: the signal is still pending", name, i)
			}
			if err := l.Clone().Restore(eu, DefaultSchedule(), "", env); errcode.HasReason(err, RefusedHeldBySignal) != s.entry.Off {
				t.Errorf("%s, step %d: Restore returned %v", name, i, err)
			}
			for l.Find(eu) != nil && l.Advance(eu, Observation{Acknowledged: true}, env.Now) {
				env.Now = env.Now.Add(time.Minute)
			}
			if got := state(l, eu); got != s.want {
				t.Errorf("%s, step %d: %s, want %s", name, i, got, s.want)
			}
		}
	}
}

func TestProblem(t *testing.T) {
	for _, tc := range []struct {
		name         string
		a, b         Health
		zone, region alert.Reason
	}{
		{"no traffic", Health{2, 2, 0, 0}, Health{2, 2, 0, 0}, "", ""},
		{"two errors", Health{2, 2, 2, 2}, Health{2, 2, 0, 0}, "", ""},
		{"errors in the zone", Health{2, 2, 20, 10}, Health{2, 2, 500, 0}, PauseErrorRate, ""},
		{"usual errors", Health{2, 2, 100, 9}, Health{2, 2, 1000, 80}, "", ""},
		{"errors everywhere", Health{2, 2, 100, 50}, Health{2, 2, 1000, 500}, "", PauseErrorRate},
		{"unhealthy zone", Health{2, 1, 0, 0}, Health{2, 2, 0, 0}, PauseUnhealthy, ""},
		{"unhealthy everywhere", Health{2, 1, 0, 0}, Health{2, 1, 0, 0}, "", PauseUnhealthy},
	} {
		env := newEnvironment()
		s := &env.Services[0]
		s.Zones = map[string]Health{"a": tc.a, "b": tc.b}
		s.Total = Health{4, tc.a.Healthy + tc.b.Healthy, tc.a.Requests + tc.b.Requests, tc.a.Errors + tc.b.Errors}
		zone, region := env.Problem(Record{Target: zoneA}), env.Problem(Record{Target: eu, Baselines: map[string]float64{"web": 0.08}})
		if zone.Reason != tc.zone || region.Reason != tc.region {
			t.Errorf("%s: zone %q and region %q, want %q and %q", tc.name, zone.Reason, region.Reason, tc.zone, tc.region)
		}
	}
}

func TestStaying(t *testing.T) {
	env := newEnvironment()
	env.Services[0].View.Endpoints = []view.Endpoint{{Zone: "a"}, {Zone: "b"}}
	local := &view.Service{Name: "local", Endpoints: []view.Endpoint{{Zone: "a"}, {Zone: "b", Verdict: view.Ineligible}}}
	unexported := &view.Service{Name: "unexported"}
	unexported.Failover.Regions = []view.RegionStatus{{Name: "eu", HealthyPercent: 100, AdmitPercent: 100}, {Name: "us", AdmitPercent: 100}}
	env.Services = append(env.Services, Service{View: local}, Service{View: unexported})
	for target, want := range map[Target]string{zoneA: "local=NoOtherZone ", eu: "local=NoFailoverPolicy unexported=NoHealthyPeer ", us: ""} {
		l, got := &Ledger{}, ""
		start(t, l, target, env)
		for _, a := range env.Staying(l, target) {
			got += a.Details["service"] + "=" + string(a.Reason) + " "
		}
		if got != want {
			t.Errorf("%s: %q, want %q", target, got, want)
		}
	}
}

func TestStart_ReturnsAnEmptiedZoneToZero(t *testing.T) {
	l, env := &Ledger{}, newEnvironment()
	start(t, l, zoneA, env)
	l.Find(zoneA).AdmitPercent = 25
	delete(env.Services[0].Zones, "a")
	if start(t, l, zoneA, env); l.Find(zoneA).AdmitPercent != 0 {
		t.Errorf("state = %s, want 0%%", state(l, zoneA))
	}
}

func TestProblem_ErrorPauseNeedsSuccesses(t *testing.T) {
	problem := func(r Record, a Health) alert.Alert {
		env := newEnvironment()
		env.Services[0].Zones = map[string]Health{"a": a, "b": {2, 2, 0, 0}}
		env.Services[0].Total = Health{4, 4, a.Requests, a.Errors}
		return env.Problem(r)
	}
	for _, target := range []Target{zoneA, eu} {
		r := Record{Target: target, Phase: Paused, AdmitPercent: 25}
		r.Pause = problem(r, Health{2, 2, 100, 50})
		for h, want := range map[Health]alert.Reason{{2, 2, 4, 2}: PauseErrorRate, {2, 2, 0, 0}: PauseErrorRate, {2, 2, 50, 1}: ""} {
			if got := problem(r, h).Reason; got != want {
				t.Errorf("%s with %+v: %q, want %q", target, h, got, want)
			}
		}
		if r.AdmitPercent = 0; problem(r, Health{2, 2, 0, 0}).Reason != "" {
			t.Errorf("%s stays paused at 0%%, where it gets no requests", target)
		}
	}
}
