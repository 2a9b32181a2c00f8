package evaluate

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// refuseProbes reports a refused connection from both probers.
func (p *pipeline) refuseProbes(h uint32) {
	for prober := range uint32(2) {
		p.probe(h, prober+1, eligibility.Refused)
	}
}

func TestApplyEarly_EjectsClosedPortMidTick(t *testing.T) {
	p := newPipeline(4, "a")
	p.run(60, good)
	before := p.published(t)
	x, slow := p.records()[0], p.records()[1]
	p.refuseProbes(x.NumericID)
	p.probe(slow.NumericID, 1, eligibility.Refused)
	ejected := p.applyEarly()
	if len(ejected) != 1 || ejected[0].Instance != x.ID || ejected[0].Rule != eligibility.ProbeConnectionRefused || ejected[0].Tick != p.Now()+1 {
		t.Fatalf("ejections = %+v, want only the closed port", ejected)
	}
	out := p.Publish("s", false)
	if e, listed := out.View.Endpoint(x.ID); !out.Changed || !listed || e.InRotation() || out.View.InRotation() != 3 {
		t.Errorf("view = %+v after version %s, want one instance ejected", out.View, before.Version)
	}
	if again := p.applyEarly(); len(again) != 0 {
		t.Errorf("repeated ejections: %+v", again)
	}
	for _, tr := range p.tick() {
		if tr.NumericID == x.NumericID {
			t.Errorf("the tick repeated the transition: %+v", tr)
		}
	}
}

func TestApplyEarly_NeedsBothProbers(t *testing.T) {
	p := newPipeline(4, "a")
	p.run(60, good)
	p.probe(1, 1, eligibility.Refused)
	if ejected := p.applyEarly(); len(ejected) != 0 {
		t.Errorf("ejections after one refusal = %+v, want none", ejected)
	}
	p.probe(1, 2, eligibility.Refused)
	if ejected := p.applyEarly(); len(ejected) != 1 {
		t.Errorf("ejections after two refusals = %+v, want one", ejected)
	}
}

func TestApplyEarly_NeedsTwoReporters(t *testing.T) {
	p := newPipeline(4, "a")
	p.run(60, good)
	report := func(name string) {
		rows := []outcometest.Counts{{Instance: 1, Failed: 1, Refused: 1}, {Instance: 2, OK: 5}, {Instance: 3, OK: 5}}
		p.relay.Add(outcometest.NewStream(name), outcometest.Batch{Sequence: 1, Instances: rows})
	}
	report("gateway/x")
	if ejected := p.applyEarly(); len(ejected) != 0 {
		t.Errorf("ejections after one refusal = %+v, want none", ejected)
	}
	report("gateway/y")
	if ejected := p.applyEarly(); len(ejected) != 1 || ejected[0].Rule != eligibility.ClientConnectionRefused {
		t.Errorf("ejections after two refusals = %+v, want one", ejected)
	}
}

func TestApplyEarly_EqualsWholeTicks(t *testing.T) {
	early := 0
	rapid.Check(t, func(t *rapid.T) {
		p := newPipeline(3, "a")
		feedRandomEvidence(t, p)
		for _, tr := range p.history {
			if tr.Rule.IsHardFailure() {
				early++
			}
		}
		whole := New(p.Version, p.Epoch, 0)
		whole.SetService("s", contract, policy.FractionGuard{})
		for _, row := range p.records() {
			row.EverReady = false
			whole.SetInstance(row, nil)
		}
		var history []Transition
		for _, tick := range p.ticks {
			history = append(history, whole.Advance(tick)...)
		}
		for _, row := range p.records() {
			if d := cmp.Diff(p.instances[row.NumericID].state, whole.instances[row.NumericID].state); d != "" {
				t.Fatal(d)
			}
		}
		if len(history) != len(p.history) {
			t.Fatalf("%d transitions from whole ticks, want %d", len(history), len(p.history))
		}
	})
	if early == 0 {
		t.Error("no hard failure was generated")
	}
}

func TestApplyEarly_ExplanationIsNotOlderThanItsEvidence(t *testing.T) {
	p := newPipeline(4, "a")
	p.run(10, good)
	p.refuseProbes(1)
	ejected := p.applyEarly()
	if len(ejected) != 1 {
		t.Fatalf("%d ejections, want 1", len(ejected))
	}
	x := ejected[0]
	if diff := cmp.Diff(x.Explain(), x.State.Explain(x.params, p.Now())); diff != "" {
		t.Errorf("explanation before the tick ends (-want +got):\n%s", diff)
	}
}
