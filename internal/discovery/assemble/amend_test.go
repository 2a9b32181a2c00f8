package assemble

import (
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAmend_EqualsAssemble(t *testing.T) {
	amended := 0
	rapid.Check(t, func(t *rapid.T) {
		policy := GuardPolicy{Mode: rapid.SampledFrom([]GuardMode{ServeAll, HoldForOperator, Honor}).Draw(t, "mode")}
		r := route("r")
		if rapid.Bool().Draw(t, "two sets") {
			r.Splits = append(r.Splits, routetable.Split{Group: "s", Revision: "s", Allowed: []string{"s"}, Tag: "s"})
		}
		members := make([]Member, rapid.IntRange(1, 24).Draw(t, "members"))
		for i := range members {
			members[i] = Member{
				Endpoint: view.Endpoint{
					ID: fmt.Sprintf("%03d", i), Revision: rapid.SampledFrom([]string{"r", "r", "r", "s", "old"}).Draw(t, "revision"),
					Zone: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "zone"), Weight: 1000, Verdict: view.Eligible,
				},
				Ramp: 1000, Settled: true, EverReady: true,
			}
		}
		incremental, full := Assembler{Policy: policy}, Assembler{Policy: policy}
		var before *view.Service
		for range rapid.IntRange(1, 12).Draw(t, "views") {
			var changed []int32
			for i := range members {
				if rapid.IntRange(0, 3).Draw(t, "changes") == 0 {
					changed = append(changed, int32(i))
					mutateMember(t, &members[i])
				}
			}
			got, ok := incremental.Amend(members, changed)
			if !ok {
				got = incremental.Assemble(r, members)
			} else if len(changed) > 0 {
				amended++
			}
			if d := cmp.Diff(full.Assemble(r, members), got, cmpopts.IgnoreUnexported(Assembly{})); d != "" {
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
		t.Error("Amend never succeeded")
	}
}

func mutateMember(t *rapid.T, m *Member) {
	switch rapid.IntRange(0, 7).Draw(t, "mutation") {
	case 0:
		m.Terminating = !m.Terminating
	case 1:
		m.EverReady = !m.EverReady
	case 2:
		m.Settled, m.Ramp = false, 250
	case 3:
		m.Settled, m.Ramp = true, 1000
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
	members := healthyMembers("r", "a", 4)
	before := a.Assemble(route("r"), members).View
	digest := viewdiff.DigestOf(&before)
	members[2].Verdict, members[2].Weight = view.Ineligible, 0
	after, ok := a.Amend(members, []int32{2})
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
