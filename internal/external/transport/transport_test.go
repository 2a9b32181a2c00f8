package transport

import (
	"context"
	"net"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/view"
)

type oneInstance engine.InstanceStatus

func (s oneInstance) InstanceVerdicts(string) ([]engine.InstanceStatus, bool) {
	return []engine.InstanceStatus{engine.InstanceStatus(s)}, true
}

func (oneInstance) SourceSettings(string) engine.SourceSettings { return engine.SourceSettings{} }

func TestReplacingTheOnlyInstanceWithADeadAddress(t *testing.T) {
	const live, dead = "127.0.0.1:1", "127.0.0.1:2"
	dial := func(_ context.Context, address string) (net.Conn, error) {
		if address == dead {
			return nil, syscall.ECONNREFUSED
		}
		conn, _ := net.Pipe()
		return conn, nil
	}
	for name, tc := range map[string]struct {
		instance oneInstance
		refused  bool
	}{
		"it has traffic":                 {oneInstance{PublishedWeight: view.FullWeight}, true},
		"it has none":                    {oneInstance{}, false},
		"a new leader does not yet know": {oneInstance{WeightUnknown: true}, true},
	} {
		s := tc.instance
		s.Source, s.Address, s.Verdict = registry.Static, live, view.Eligible
		k := &Checker{Discovery: s, Dial: dial}
		kept, dropped, _ := k.splitInstances(Change{Service: "web", Exists: true})
		err := k.checkReplacement(t.Context(), kept, dropped, []trialTarget{{name: dead, address: dead}})
		if errcode.HasReason(err, "NoHealthyInstances") != tc.refused {
			t.Errorf("%s: error = %v, want refused = %t", name, err, tc.refused)
		}
	}
}
