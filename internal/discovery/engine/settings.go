package engine

import (
	"context"
	"encoding/json"
	"log/slog"
	"reflect"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
)

// settings holds the declared health contracts and policies, including those of services that have
// no instances yet.
type settings struct {
	contracts map[string]eligibility.Contract
	policies  map[string]policy.Policy
	mode      authz.Mode      // for policies that list no callers
	snapshot  *table.Snapshot // from which the settings were read; only the tick loop uses it

	outcomesOnly func(service string) bool // whether request results are the only health signal
	orchestrated func(service string) bool // whether another system starts and stops the instances
	declared     func(service string) SourceSettings
	canProbe     func() bool // whether any prober is registered
}

// reloadSettings reads the health contracts and policies if they have changed. Only the tick loop may
// call it, because it reads ls.settings without the lock.
func (ls *leaderState) reloadSettings() {
	old, s := ls.settings, ls.leader.Snapshot()
	if !s.ChangedSince(old.snapshot, KindContract, policy.Kind, authz.KindMode) {
		ls.settings.snapshot = s
		return
	}
	contracts, policies := settingsOfKind(s, KindContract, ls.log), settingsOfKind(s, policy.Kind, ls.log)
	mode, _, _ := LoadDefaultAccess(context.Background(), s) // a snapshot cannot fail
	ls.engine.callerRules.Store(&callerRules{mode, policies})
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.settings.mode = mode
	ls.settings.contracts, ls.settings.policies, ls.settings.snapshot = contracts, policies, s
	ls.failover.setPolicies(policies)
	for service := range ls.services {
		if !reflect.DeepEqual(old.contracts[service], contracts[service]) ||
			!reflect.DeepEqual(old.policies[service], policies[service]) {
			ls.reconfigure(service)
		} else if mode != old.mode {
			ls.applyAttributes(service)
		}
	}
}

// settingsOfKind returns every service's health contract or policy, by service.
func settingsOfKind[T any](s *table.Snapshot, k kind.Of[T], log *slog.Logger) map[string]T {
	out := map[string]T{}
	for r := range table.All(s, k, "") {
		if out[r.Name] = r.Value; r.Err != nil {
			log.Warn("ignoring a service's invalid health contract or policy", "kind", k.Name, "service", r.Name, "error", r.Err)
		}
	}
	return out
}

func (s *settings) policy(service string) policy.Policy {
	if p, ok := s.policies[service]; ok {
		return p
	}
	return policy.DefaultPolicy()
}

// baseContract returns a service's stored health contract, or the default. For static endpoints, the
// result enables only request outcomes.
func (s *settings) baseContract(service string) eligibility.Contract {
	c, ok := s.contracts[service]
	if !ok {
		c = eligibility.DefaultContract()
	}
	return s.withSupportedSignals(service, c)
}

// withSupportedSignals disables probes and self-reports in c if the service's source cannot supply them.
func (s *settings) withSupportedSignals(service string, c eligibility.Contract) eligibility.Contract {
	if s.outcomesOnly(service) {
		c.Profile = eligibility.SignalSet{Outcomes: true}
	}
	return c
}

// effectiveContract returns a service's health contract, adjusted for its policy and the available probers.
func (s *settings) effectiveContract(service string) eligibility.Contract {
	return s.adjustContract(service, s.baseContract(service))
}

// adjustContract returns the contract with the slow start and readiness settings from the service's policy. It
// disables probes if no prober is registered and self-reports can replace them.
func (s *settings) adjustContract(service string, c eligibility.Contract) eligibility.Contract {
	c = s.withSupportedSignals(service, c)
	c.Orchestrated = s.orchestrated(service)
	p := s.policy(service)
	if (p.Readiness == policy.FollowReadiness || p.Readiness == "" && s.declared(service).FollowReadiness) && !s.outcomesOnly(service) {
		c.FollowReadiness, c.Profile.Self, c.Ramp = true, true, 0
	}
	if c.Profile.Self && !s.canProbe() {
		c.Profile.Probe, c.Check = false, nil
	}
	if r := p.Ramp; r != nil && !c.FollowReadiness {
		c.Ramp, c.Steps = r.Seconds, nil
		for _, x := range r.Steps {
			c.Steps = append(c.Steps, eligibility.Permille(x*1000+0.5))
		}
	}
	return c
}

// Policy returns a service's current policy. leading is false unless this replica is the active
// leader.
func (e *Engine) Policy(service string) (out policy.Policy, leading bool) {
	leading = e.withLeaderState(func(t *leaderState) { out = t.settings.policy(service) })
	return out, leading
}

func mustMarshalJSON(x any) []byte {
	b, err := json.Marshal(x)
	if err != nil { // unreachable: all stored types are encodable
		panic("discovery: cannot encode a store document: " + err.Error())
	}
	return b
}
