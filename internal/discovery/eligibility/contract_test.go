package eligibility

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestValidate_RejectsUnsafeContract(t *testing.T) {
	if err := DefaultContract().Validate(); err != nil {
		t.Fatalf("the default contract: %v", err)
	}
	no := false
	for _, x := range []struct {
		name string
		edit func(c *Contract)
		want string
	}{
		{"shared dependency with effect unready", func(c *Contract) { c.Dependencies = []Dependency{{Name: "db", Effect: EffectUnready}} }, "cannot have effect: unready"},
		{"unknown effect", func(c *Contract) { c.Dependencies = []Dependency{{Name: "db", Effect: "all"}} }, "informational, weight or unready"},
		{"duplicate dependency", func(c *Contract) { c.Dependencies = []Dependency{{Name: "db"}, {Name: "db"}} }, "duplicated"},
		{"dependencies without a self-report", func(c *Contract) { c.Profile.Self = false; c.Dependencies = []Dependency{{Name: "db"}} }, "enable self"},
		{"no signal", func(c *Contract) { c.Profile = SignalSet{} }, "no signal"},
		{"half-life too long", func(c *Contract) { c.HalfLife = 20 }, "would be delayed"},
		{"probe interval too long", func(c *Contract) { c.ProbeInterval = 30 }, "probeInterval"},
		{"recovery threshold too high", func(c *Contract) { c.RecoveryThreshold = 500 }, "prevent flapping"},
		{"ramp too short", func(c *Contract) { c.Ramp = 5 }, "ramp"},
		{"staleAfter too short", func(c *Contract) { c.StaleAfter = 15 }, "staleAfter"},
		{"recovery period too short", func(c *Contract) { c.RecoveryPeriod = 1 }, "recoveryPeriod"},
		{"request volume too low", func(c *Contract) { c.MinRequestVolume = 1 }, "minRequestVolume"},
		{"unknown check kind", func(c *Contract) { c.Check = &ProbeCheck{Kind: "ping"} }, "tcp, http or grpc"},
		{"tcp check with path", func(c *Contract) { c.Check = &ProbeCheck{Kind: "tcp", Path: "/"} }, "not allowed with kind tcp"},
		{"path with whitespace", func(c *Contract) { c.Check = &ProbeCheck{Kind: "http", Path: "/no slash\n"} }, "invalid HTTP path"},
		{"path with invalid escape", func(c *Contract) { c.Check = &ProbeCheck{Kind: "http", Path: "/%zz"} }, "invalid HTTP path"},
		{"check without probes", func(c *Contract) { c.Profile.Probe = false; c.Check = &ProbeCheck{Kind: "http"} }, "check requires probe"},
		{"both minimum weights", func(c *Contract) { c.MinWeightOnProbeFailure, c.MinWeightOnErrors = 500, 500 }, "cannot both be set"},
		{"minimum weight too low", func(c *Contract) { c.MinWeightOnProbeFailure = 50 }, "between 0.1 and 1"},
		{"minimum weight without probes", func(c *Contract) { c.Profile.Probe = false; c.MinWeightOnErrors = 500 }, "requires both probe and outcomes"},
		{"zero outlier margin", func(c *Contract) { c.OutlierMargin = 0 }, "outlierMargin"},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := DefaultContract()
			x.edit(&c)
			if err := c.Validate(); err == nil || !strings.Contains(err.Error(), x.want) {
				t.Errorf("Validate = %v, want an error containing %q", err, x.want)
			}
		})
	}
	for _, path := range []string{"", "/", "healthz", "/a%20b?deep=1"} {
		c := DefaultContract()
		c.Check = &ProbeCheck{Kind: "http", Path: path}
		if err := c.Validate(); err != nil {
			t.Errorf("valid path %q rejected: %v", path, err)
		}
	}
	own := DefaultContract()
	own.Dependencies = []Dependency{{Name: "cache", Effect: EffectUnready, Shared: &no}}
	if err := own.Validate(); err != nil {
		t.Errorf("unshared dependency with effect unready rejected: %v", err)
	}
}

func TestPermille_MarshalsAsFraction(t *testing.T) {
	text, err := json.Marshal(DefaultContract())
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), `"errorRateThreshold":0.24`) {
		t.Errorf("got %s", text)
	}
	var back Contract
	if err := json.Unmarshal(text, &back); err != nil {
		t.Fatal(err)
	}
	if back.ErrorRateThreshold != 240 || back.Validate() != nil {
		t.Errorf("read back: %+v", back)
	}
	for _, bad := range []string{"1.5", "-0.1", "NaN", `"a"`} {
		var p Permille
		if p.UnmarshalJSON([]byte(bad)) == nil {
			t.Errorf("UnmarshalJSON(%s) succeeded, want an error", bad)
		}
	}
}

func TestProberHealth_SuspectWhenMostTargetsFail(t *testing.T) {
	w := NewProberHealth(5)
	for i := range uint32(10) {
		w.Observe(i, "web", TargetReached, 1)
	}
	for i := range uint32(5) {
		w.Observe(i, "web", TargetUnreachable, 3)
	}
	if w.Suspect(3) {
		t.Error("suspect with only 5 of 10 targets failing")
	}
	w.Observe(5, "web", TargetUnreachable, 4)
	if !w.Suspect(4) {
		t.Error("not suspect with 6 of 10 targets failing")
	}
	for i := range uint32(10) {
		w.Observe(i, "web", TargetReached, 8)
	}
	if w.Suspect(8) {
		t.Error("still suspect after all targets recovered")
	}
	few := NewProberHealth(5)
	for i := range uint32(4) {
		few.Observe(i, "web", TargetUnreachable, 1)
	}
	if few.Suspect(1) {
		t.Error("suspect with only 4 targets")
	}
	if few.Observe(3, "db", TargetUnreachable, 1); !few.Suspect(1) {
		t.Error("not suspect with 4 failing targets of two services")
	}
	for i := range uint32(5) {
		few.Observe(i, "web", TargetUnreachable, 20)
	}
	if !few.Suspect(20) {
		t.Error("not suspect with 5 of 5 targets failing")
	}
	if few.Suspect(26) {
		t.Error("still suspect after the failures expired")
	}
}

func TestReferenceDoc_MatchesCode(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/health-contract.md")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), DefaultContract().DampingTable()) {
		t.Errorf("reference lacks the damping table:\n%s", DefaultContract().DampingTable())
	}
	c := DefaultContract()
	for field, value := range map[string]any{
		"probeInterval": c.ProbeInterval, "halfLife": c.HalfLife, "probeFailureThreshold": c.ProbeFailureThreshold, "errorRateThreshold": c.ErrorRateThreshold, "degradedThreshold": c.DegradedThreshold, "recoveryThreshold": c.RecoveryThreshold,
		"minWeightOnProbeFailure": c.MinWeightOnProbeFailure, "minWeightOnErrors": c.MinWeightOnErrors,
		"outlierMargin": c.OutlierMargin, "recoveryPeriod": c.RecoveryPeriod, "minRequestVolume": c.MinRequestVolume, "staleAfter": c.StaleAfter, "failWhenStale": c.FailWhenStale, "ramp": c.Ramp,
	} {
		shown, err := json.Marshal(value)
		if err != nil {
			t.Fatal(err)
		}
		if row := fmt.Sprintf("| `%s` | %s |", field, shown); !strings.Contains(string(text), row) {
			t.Errorf("reference lacks the row %q", row)
		}
	}
	for r := range Rule(len(rules)) {
		if row := fmt.Sprintf("| `%s` |", r); !strings.Contains(string(text), row) || !strings.Contains(string(text), r.Description()) {
			t.Errorf("reference lacks rule %s or its description: %s", r, r.Description())
		}
	}
}

func TestProberHealth_StaysSuspectUntilItReachesATarget(t *testing.T) {
	h := NewProberHealth(5)
	for id, service := range []string{"web", "db", "pay"} {
		h.Observe(uint32(id), service, TargetUnreachable, 1)
	}
	if !h.Suspect(1) {
		t.Fatal("not suspect with 3 of 3 targets failing")
	}
	if h.Observe(2, "pay", TargetDown, 2); !h.Suspect(2) {
		t.Error("trusted because one of its targets has really failed")
	}
	if h.Observe(0, "web", TargetReached, 3); h.Suspect(3) {
		t.Error("still suspect after it has reached a target")
	}
}

func TestProberHealth_ExcusesTargetsThatAreDown(t *testing.T) {
	for _, tc := range []struct {
		reached, unreachable, down int
		suspect                    bool
	}{{2, 0, 4, false}, {0, 2, 4, false}, {0, 3, 3, true}, {3, 3, 3, false}} {
		h, id := NewProberHealth(5), uint32(0)
		for outcome, n := range []int{TargetReached: tc.reached, TargetUnreachable: tc.unreachable, TargetDown: tc.down} {
			for range n {
				id++
				h.Observe(id, "web", TargetOutcome(outcome), 1)
			}
		}
		if h.Suspect(1) != tc.suspect {
			t.Errorf("%+v: got the opposite", tc)
		}
	}
}
