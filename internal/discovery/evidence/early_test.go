package evidence

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

func TestSealEarly_DefersLaterEvidenceToNextTick(t *testing.T) {
	in := newIngest(3)
	refuse := func(prober, h uint32) {
		in.AddProbe(h, prober, eligibility.Refused)
	}
	x := outcometest.NewStream("x")
	in.relay.Add(x, outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, OK: 2, Failed: 3}, {Instance: 2, OK: 5}}})
	refuse(1, 1)
	refuse(1, 3)
	var sealed []InstanceEvidence
	in.EmitEarly(func(r InstanceEvidence) bool {
		if r.Instance == 1 {
			sealed = append(sealed, r)
		}
		return r.Instance == 1
	})
	if len(sealed) != 1 || len(sealed[0].Probes) != 1 || sealed[0].Outcomes[0].Failed != 3 {
		t.Fatalf("sealed early: %+v", sealed)
	}
	in.relay.Add(x, outcometest.Batch{Sequence: 2, Instances: []outcometest.Counts{{Instance: 1, Failed: 4}, {Instance: 2, OK: 5}}})
	refuse(2, 1)
	in.EmitEarly(func(r InstanceEvidence) bool { t.Errorf("row sealed twice in one tick: %+v", r); return true })
	first, next := in.EndTick(), in.EndTick()
	got, _ := first.row(1)
	if d := cmp.Diff(sealed[0].Evidence, got); d != "" {
		t.Errorf("row (-early +tick):\n%s", d)
	}
	if e, ok := first.row(3); !ok || len(e.Probes) != 1 {
		t.Errorf("declined row is missing from its tick: %+v", e)
	}
	late, ok := next.row(1)
	if !ok || len(late.Probes) != 1 || late.Probes[0].Prober != 2 || len(late.Outcomes) != 1 || late.Outcomes[0].Failed != 4 {
		t.Errorf("next tick = %+v, want the later evidence", late)
	}
	if late.Outcomes[0].Compared != 4 || late.Outcomes[0].ExpectedMilliFailures != 0 {
		t.Errorf("Compared = %d, Expected = %d, want 4, 0", late.Outcomes[0].Compared, late.Outcomes[0].ExpectedMilliFailures)
	}
	if n := len(in.EndTick().Instances); n != 0 {
		t.Errorf("idle tick has %d rows, want 0", n)
	}
}

func TestSealEarly_SkipsRemovedInstance(t *testing.T) {
	in := newIngest(2)
	in.AddProbe(1, 1, eligibility.Refused)
	in.RemoveInstance(1)
	in.EmitEarly(func(r InstanceEvidence) bool { t.Errorf("sealed: %+v", r); return true })
}
