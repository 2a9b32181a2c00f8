package lease

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

const vm1, vm2, batch = "spiffe://fairlead/agent/vm-1", "spiffe://fairlead/agent/vm-2", "spiffe://fairlead/caller/web"

// fixture is a Source whose instances serve, or not, as the test says.
type fixture struct {
	*Source
	*sourcetest.Harness
	t                            *testing.T
	failing, revoked, otherOwner atomic.Bool
}

type servingSink struct {
	source.Sink
	f *fixture
}

func (s servingSink) Serves(string) bool { return !s.f.failing.Load() }

func (f *fixture) Run(ctx context.Context, sink source.Sink) { f.Source.Run(ctx, servingSink{sink, f}) }

func withFixture(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t}
		f.Source = New(Config{
			Revoked: func(string) bool { return f.revoked.Load() }, HasOtherOwner: func(string) bool { return f.otherOwner.Load() },
		})
		f.Harness = sourcetest.NewHarness(t, f)
		test(f)
	})
}

func (f *fixture) register(r Registration) string {
	f.t.Helper()
	id, err := f.Register(f.t.Context(), r)
	if err != nil {
		f.t.Fatal(err)
	}
	return id
}

func (f *fixture) expired(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.leases[id] == nil || f.leases[id].Expired
}

func TestRegister_AgentCannotShareWithOthers(t *testing.T) {
	admin := view.Metadata{Ports: map[string]int{"admin": 80}}.Encode()
	for name, tc := range map[string]struct {
		holder string
		next   Registration
		want   string
	}{
		"another agent's service":       {vm1, Registration{Service: "web", Address: "10.0.0.2:80", Registrant: vm2}, ""},
		"its own address":               {vm1, Registration{Service: "api", Address: "10.0.0.1:80", Registrant: vm1}, ""},
		"another agent's address":       {vm1, Registration{Service: "api", Address: "10.0.0.1:80", Registrant: vm2}, ReasonAddressInUse},
		"a caller's address":            {batch, Registration{Service: "api", Address: "10.0.0.1:80", Registrant: vm1}, ReasonAddressInUse},
		"the same as a further port":    {batch, Registration{Service: "api", Address: "10.0.0.1:81", Registrant: vm1, Metadata: admin}, ReasonAddressInUse},
		"a caller's service":            {batch, Registration{Service: "web", Address: "10.0.0.2:80", Registrant: vm1}, ReasonNameInUse},
		"a caller joins agents":         {vm1, Registration{Service: "web", Address: "10.0.0.2:80", Registrant: batch}, ReasonNameInUse},
		"a service that lists a source": {batch, Registration{Service: "web", Address: "10.0.0.2:80", Registrant: vm1, Listed: true}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				f.register(Registration{Service: "web", Address: "10.0.0.1:80", Registrant: tc.holder})
				if _, err := f.Register(f.t.Context(), tc.next); errcode.ReasonOf(err) != tc.want || (err == nil) != (tc.want == "") {
					f.t.Errorf("Register = %v, want the reason %q", err, tc.want)
				}
			})
		})
	}
}

func TestRegister_AgentChangesKeepTheInstance(t *testing.T) {
	withFixture(t, func(f *fixture) {
		r := Registration{Service: "web", Address: "10.0.0.1:80", Registrant: vm1}
		first := f.register(r)
		r.Revision, r.Metadata = "v2", view.Metadata{Tags: []string{"blue"}}.Encode()
		if f.Resume(r) != "" || f.register(r) != first {
			f.t.Fatal("a change was taken for a renewal, or replaced the instance")
		}
		if f.Restart(); f.Resume(r) != first {
			f.t.Error("the next leader does not have the change")
		}
		if err := f.Deregister(vm2, "web/10.0.0.1:80"); errcode.CodeOf(err) != errcode.NotFound {
			f.t.Errorf("Deregister by another agent = %v, want NotFound", err)
		}
		if err := f.Deregister(vm1, "web/10.0.0.1:80"); err != nil {
			f.t.Fatal(err)
		}
		f.Tick(drainTicks + 1)
		f.Expect()
	})
}

func TestLease_EndsWhenSourcesExcludeIt(t *testing.T) {
	registered := func(revision string, agents ...string) source.Declarations {
		x := policy.Source{Name: "vms", Type: policy.RegisteredSource, Revision: revision, Agents: agents}
		return source.Declarations{Sources: map[string]policy.Sources{"web": {List: []policy.Source{x}}}}
	}
	for name, tc := range map[string]struct {
		declared   source.Declarations
		otherOwner bool
		want       []string
	}{
		"all agents":       {registered(""), false, []string{"10.0.0.1:80", "10.0.0.2:80"}},
		"a prefix":         {registered("", "vm-*"), false, []string{"10.0.0.1:80", "10.0.0.2:80"}},
		"one agent":        {registered("", "vm", "vm-2"), false, []string{"10.0.0.2:80"}},
		"one revision":     {registered("v1"), false, []string{"10.0.0.1:80"}},
		"no list":          {source.Declarations{}, false, []string{"10.0.0.1:80", "10.0.0.2:80"}},
		"only deployments": {source.Declarations{}, true, nil},
		"a corrupt list":   {source.Declarations{Unreadable: map[string]bool{"web": true}}, true, []string{"10.0.0.1:80", "10.0.0.2:80"}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				f.Declare(registered(""))
				f.register(Registration{Service: "web", Address: "10.0.0.1:80", Revision: "v1", Registrant: vm1})
				f.register(Registration{Service: "web", Address: "10.0.0.2:80", Revision: "v2", Registrant: vm2})
				f.Tick(3)
				f.otherOwner.Store(tc.otherOwner)
				f.Declare(tc.declared)
				f.Tick(drainTicks + 2)
				f.Expect(tc.want...)
			})
		})
	}
}

func TestLease_OutlastsItsAgentWhileItServes(t *testing.T) {
	other := Registration{Service: "api", Address: "10.0.0.1:81", Registrant: vm1}
	for name, tc := range map[string]struct {
		registrant string
		disturb    func(*fixture)
		expires    bool
	}{
		"it serves":            {vm1, func(*fixture) {}, false},
		"the leader changes":   {vm1, func(f *fixture) { f.Restart() }, false},
		"it has no agent":      {batch, func(*fixture) {}, true},
		"it fails for a time":  {vm1, func(f *fixture) { f.failing.Store(true); f.Tick(1); f.failing.Store(false) }, true},
		"its agent is revoked": {vm1, func(f *fixture) { f.revoked.Store(true) }, true},
		"a day passes":         {vm1, func(f *fixture) { f.Tick(maxExtensionTicks) }, true},
		"another agent proves the address": {vm1, func(f *fixture) {
			f.register(Registration{Service: "api", Address: "10.0.0.1:80", Registrant: vm2})
		}, true},
		"its agent renews only another lease": {vm1, func(f *fixture) {
			for range 4 {
				f.register(other)
				f.Tick(10)
			}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				id := f.register(Registration{Service: "web", Address: "10.0.0.1:80", Registrant: tc.registrant})
				f.Tick(2 * TTLTicks)
				tc.disturb(f)
				if f.Tick(TTLTicks + GraceTicks); f.expired(id) != tc.expires {
					f.t.Errorf("expired = %v, want %v", !tc.expires, tc.expires)
				}
			})
		})
	}
}
