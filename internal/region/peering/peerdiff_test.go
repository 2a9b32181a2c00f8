package peering

import (
	"context"
	"fmt"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// side is the configuration of one region. Its service web is exported unless unexported is set.
type side struct {
	unexported bool
	edit       func(*policy.Policy)
	evacuated  string // a region
}

func (s side) policy() policy.Policy {
	p := policy.DefaultPolicy()
	if s.edit != nil {
		s.edit(&p)
	}
	return p
}

func (s side) state(peer string, other side) *federation.State {
	state := &federation.State{Peers: map[string]federation.Peer{peer: {AdmitPercent: 100}}}
	if other.evacuated == peer {
		state.Peers[peer] = federation.Peer{}
	}
	if !s.unexported {
		state.Exports = map[string]federation.Export{"web": {To: []string{peer}}, "private": {To: []string{"ap"}}}
	}
	if s.evacuated != "" {
		state.Evacuations = []federation.Evacuation{{Region: s.evacuated}}
	}
	return state
}

func failOverTo(regions ...string) func(*policy.Policy) {
	return func(p *policy.Policy) { p.Failover = &policy.Failover{Regions: regions} }
}

// fakeEditor records changes.
type fakeEditor struct {
	policy policy.Policy
	change string
}

func (e *fakeEditor) record(format string, args ...any) error {
	e.change = fmt.Sprintf(format, args...)
	return nil
}

func (e *fakeEditor) Export(_ context.Context, service, region string) error {
	return e.record("export %s to %s", service, region)
}

func (e *fakeEditor) Evacuate(_ context.Context, region, _ string) error {
	return e.record("evacuate %s", region)
}

func (e *fakeEditor) Restore(_ context.Context, region string) error {
	return e.record("restore %s", region)
}

func (e *fakeEditor) EditPolicy(_ context.Context, service string, edit func(*policy.Policy) error) error {
	if err := edit(&e.policy); err != nil {
		return err
	}
	return e.record("%s: ramp %v, failover %v", service, e.policy.Ramp, e.policy.Failover)
}

// newReconciler returns the reconciler of eu, which is connected to us.
func newReconciler(t *testing.T, eu, us side) *Reconciler {
	r := &Reconciler{Region: "eu", Store: memory.Open(memory.Options{}), State: &federation.Holder{}}
	var tx records.Tx
	records.Put(&tx, policy.Kind, "web", 0, eu.policy())
	if err := tx.Commit(t.Context(), r.Store); err != nil {
		t.Fatal(err)
	}
	receive(r, eu, us, true)
	return r
}

func receive(r *Reconciler, eu, us side, connected bool) {
	state := eu.state("us", us)
	peer := state.Peers["us"]
	peer.Connected, peer.Declarations = connected, Declare("us", "eu", us.state("eu", eu), map[string]policy.Policy{"web": us.policy()})
	state.Peers["us"] = peer
	r.State.Update(func(s *federation.State) { *s = *state })
}

// reconcile makes alice's choice on a difference from the region us.
func reconcile(t *testing.T, r *Reconciler, editor Editor, id, keep string) error {
	r.Editor, r.CheckLeading = editor, func(context.Context) error { return nil }
	ctx := identity.ContextWithPeer(t.Context(), identity.Peer{ID: identity.ID{Name: "alice"}})
	_, err := r.ReconcilePeer(ctx, &pb.ReconcilePeerRequest{Name: "us", Id: id, Keep: keep, Reason: "test"})
	return err
}

func TestReconcile_AdoptsThePeersSide(t *testing.T) {
	steps := func(p *policy.Policy) { p.Ramp = &policy.Ramp{Seconds: 60, Steps: []float64{0.5, 1}} }
	seconds := func(p *policy.Policy) { p.Ramp = &policy.Ramp{Seconds: 90} }
	for _, c := range []struct {
		name         string
		eu, us       side
		item, change string
	}{
		{name: "mutual failover", eu: side{edit: failOverTo("us")}, us: side{edit: failOverTo("eu")}},
		{name: "an evacuation that the peer follows", eu: side{evacuated: "eu"}},
		{name: "policies of unshared services", eu: side{edit: steps}, us: side{unexported: true}},
		{"missing export", side{unexported: true}, side{edit: failOverTo("eu")}, "export/web", "export web to us"},
		{"withdrawn export", side{edit: failOverTo("us", "ap")}, side{unexported: true}, "import/web", "web: ramp <nil>, failover &{[ap] <nil>}"},
		{"only export withdrawn", side{edit: failOverTo("us")}, side{unexported: true}, "import/web", "web: ramp <nil>, failover <nil>"},
		{"policy", side{edit: steps}, side{edit: seconds}, "policy/web/ramp", "web: ramp &{90 []}, failover <nil>"},
		{"the peer evacuated this region", side{}, side{evacuated: "eu"}, "failover/eu", "evacuate eu"},
		{"this region evacuated the peer", side{evacuated: "us"}, side{}, "failover/us", "restore us"},
		{"each evacuated itself", side{evacuated: "eu"}, side{evacuated: "us"}, "failover/eu", "restore eu"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newReconciler(t, c.eu, c.us)
			all, _, err := r.Diff(t.Context(), "us")
			if err != nil || c.item == "" && len(all) == 0 {
				if err != nil {
					t.Fatal(err)
				}
				return
			}
			if len(all) != 1 || all[0].Item() != c.item {
				t.Fatalf("differences = %+v, want %q", all, c.item)
			}
			editor := &fakeEditor{policy: c.eu.policy()}
			if err := reconcile(t, r, editor, all[0].ID(), "peer"); err != nil || editor.change != c.change {
				t.Errorf("got change %q and error %v, want %q", editor.change, err, c.change)
			}
		})
	}
}

func TestReconcile_ChoiceAppliesOnlyToTheValuesShown(t *testing.T) {
	ramp := func(seconds int) side {
		return side{edit: func(p *policy.Policy) { p.Ramp = &policy.Ramp{Seconds: seconds} }}
	}
	r, editor := newReconciler(t, side{}, ramp(60)), &fakeEditor{}
	diff := func() []DiffStatus {
		all, _, err := r.Diff(t.Context(), "us")
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	id := diff()[0].ID()
	if err := reconcile(t, r, editor, id, "local"); err != nil || diff()[0].KeptBy != "alice" {
		t.Fatalf("after keeping the local value: error %v, differences %+v", err, diff())
	}
	for name, change := range map[string]func(){
		"disconnected":  func() { receive(r, side{}, ramp(60), false) },
		"value changed": func() { receive(r, side{}, ramp(120), true) },
	} {
		change()
		if err := reconcile(t, r, editor, id, "peer"); errcode.CodeOf(err) != errcode.Conflict || editor.change != "" {
			t.Errorf("%s: got error %v and change %q, want a conflict", name, err, editor.change)
		}
	}
	receive(r, side{}, ramp(120), true)
	if slices.ContainsFunc(diff(), func(s DiffStatus) bool { return s.KeptBy != "" }) {
		t.Error("a choice still applies after the peer's value changed")
	}
}
