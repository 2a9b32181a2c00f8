package assemble

import (
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAmend_EqualsAssemble(t *testing.T) {
	amended := 0
	rapid.Check(t, func(t *rapid.T) {
		policy := policy.FractionGuard{Mode: rapid.SampledFrom([]policy.GuardMode{policy.ServeAll, policy.HoldForOperator, policy.HonorVerdicts}).Draw(t, "mode")}
		r := route("r")
		if rapid.Bool().Draw(t, "two sets") {
			r.Splits = append(r.Splits, routing.Split{Group: "s", Revision: "s", Allowed: []string{"s"}, Tag: "s"})
		}
		instances := make([]Instance, rapid.IntRange(1, 24).Draw(t, "members"))
		for i := range instances {
			instances[i] = Instance{
				Endpoint: view.Endpoint{
					ID: fmt.Sprintf("%03d", i), Revision: rapid.SampledFrom([]string{"r", "r", "r", "s", "old"}).Draw(t, "revision"),
					Zone: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "zone"), Weight: 1000, Verdict: view.Eligible,
				},
				SlowStartFactor: 1000, SlowStartDone: true, EverReady: true,
			}
		}
		incremental, full := Assembler{Policy: policy}, Assembler{Policy: policy}
		var before *view.Service
		for range rapid.IntRange(1, 12).Draw(t, "views") {
			var changed []int32
			for i := range instances {
				if rapid.IntRange(0, 3).Draw(t, "changes") == 0 {
					changed = append(changed, int32(i))
					mutateMember(t, &instances[i])
				}
			}
			got, ok := incremental.AssembleIncremental(instances, changed)
			if !ok {
				got = incremental.Assemble(r, instances)
			} else if len(changed) > 0 {
				amended++
			}
			if d := cmp.Diff(full.Assemble(r, instances), got, cmpopts.IgnoreUnexported(Result{})); d != "" {
				t.Fatalf("amended = %t (-assembled +got):\n%s", ok, d)
			}
			short, long := got.DiffFrom(before), viewdiff.Between(before, &got.View)
			if !reflect.DeepEqual(short, long) {
				t.Fatalf("amended (%t): diff = %v, want %v", ok, short, long)
			}
			if rapid.IntRange(0, 3).Draw(t, "published") > 0 {
				before = &got.View
			}
		}
	})
	if amended == 0 {
		t.Error("AssembleIncremental never succeeded")
	}
}

func mutateMember(t *rapid.T, m *Instance) {
	switch rapid.IntRange(0, 12).Draw(t, "mutation") {
	case 8:
		m.Unproven = !m.Unproven
	case 9:
		m.AwaitsProbe = !m.AwaitsProbe
	case 10:
		m.Standby, m.Verdict = !m.Standby, view.Ineligible
	case 11:
		m.SignalsAgainst = (m.SignalsAgainst + 1) % 4
	case 12:
		m.HalfOpen = !m.HalfOpen
	case 0:
		m.Terminating = !m.Terminating
	case 1:
		m.EverReady = !m.EverReady
	case 2:
		m.SlowStartDone, m.SlowStartFactor = false, 250
	case 3:
		m.SlowStartDone, m.SlowStartFactor = true, 1000
	case 4, 5:
		m.Verdict, m.Weight = view.Ineligible, 0
	case 6:
		m.Verdict, m.Weight = view.Degraded, 500
	default:
		m.Verdict, m.Weight = view.Eligible, 1000
	}
}

func TestAmend_DoesNotMutatePublishedView(t *testing.T) {
	a := Assembler{}
	instances := healthyInstances("r", "a", 4)
	before := a.Assemble(route("r"), instances).View
	digest := viewdiff.DigestOf(&before)
	instances[2].Verdict, instances[2].Weight = view.Ineligible, 0
	after, ok := a.AssembleIncremental(instances, []int32{2})
	if !ok || after.View.Endpoints[2].InRotation() || after.View.Zones[0].InRotation != 3 {
		t.Fatalf("amended %t: %+v", ok, after.View)
	}
	if viewdiff.DigestOf(&before) != digest {
		t.Error("the published view was changed")
	}
}

func TestApply_RejectsUnsortedChange(t *testing.T) {
	for name, c := range map[string]viewdiff.Change{
		"put":   {Put: []view.Endpoint{{ID: "b"}, {ID: "a"}}},
		"twice": {Put: []view.Endpoint{{ID: "a"}, {ID: "a"}}},
		"gone":  {Removed: []view.Removal{{ID: "b"}, {ID: "a"}}},
	} {
		c.Service = "s"
		next := view.Service{Name: "s", Endpoints: c.Put}
		c.Digest = viewdiff.DigestOf(&next)
		if _, err := viewdiff.Apply(nil, c); !errors.Is(err, viewdiff.ErrMalformed) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
