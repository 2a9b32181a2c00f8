package engine

import (
	"context"
	"encoding/json"
	"reflect"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// settings holds the declared health contracts and policies, including those of services that have
// no instances yet.
type settings struct {
	contracts map[string]eligibility.Contract
	policies  map[string]policy.Policy
	mode      authz.Mode // for policies that list no callers
	sequence  uint64     // store sequence at which the settings were read

	outcomesOnly func(service string) bool // whether request results are the only health signal
	orchestrated func(service string) bool // whether another system starts and stops the instances
	declared     func(service string) SourceSettings
	canProbe     func() bool // whether any prober is registered
}

// reloadSettings reads the health contracts and policies if they have changed. It returns false if
// the store fails. Only the tick loop may call it, because it reads ls.settings without the lock.
func (ls *leaderState) reloadSettings(ctx context.Context) bool {
	old, at := ls.settings, ls.leader.LastChange(KindContract, KindPolicy, authz.KindMode)
	if at == old.sequence && at != 0 {
		return true
	}
	contracts, ok := loadSettingsOfKind(ctx, ls.engine.cfg, KindContract, eligibility.DefaultContract, nil)
	if !ok {
		return false
	}
	// An invalid policy must not fall back to the default, which allows every caller.
	policies, ok := loadSettingsOfKind(ctx, ls.engine.cfg, KindPolicy, policy.DefaultPolicy, old.policies)
	if !ok {
		return false
	}
	mode, _, err := LoadDefaultAccess(ctx, ls.engine.cfg.Store)
	if err != nil {
		ls.log.Warn("cannot read settings; keeping the current ones", "kind", authz.KindMode, "error", err)
		return false
	}
	ls.engine.callerRules.Store(&callerRules{mode, policies})
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.settings.mode = mode
	ls.settings.contracts, ls.settings.policies, ls.settings.sequence = contracts, policies, at
	ls.failover.setPolicies(policies)
	for service := range ls.services {
		if !reflect.DeepEqual(old.contracts[service], contracts[service]) ||
			!reflect.DeepEqual(old.policies[service], policies[service]) {
			ls.reconfigure(service)
		} else if mode != old.mode {
			ls.applyAttributes(service)
		}
	}
	return true
}

// loadSettingsOfKind reads every service's health contract or policy, keyed by service. An invalid
// document is replaced by its entry in fallback, if any. It returns false if the store fails.
func loadSettingsOfKind[T interface{ Validate() error }](
	ctx context.Context, cfg Config, kind string, defaults func() T, fallback map[string]T,
) (map[string]T, bool) {
	docs, _, err := cfg.Store.List(ctx, store.Query{Kind: kind})
	if err != nil {
		cfg.Logger.Warn("cannot read settings; keeping the current ones", "kind", kind, "error", err)
		return nil, false
	}
	out := map[string]T{}
	for _, d := range docs {
		x := defaults()
		err := json.Unmarshal(d.Body, &x)
		if err == nil {
			err = x.Validate()
		}
		if err == nil {
			out[d.Name] = x
			continue
		}
		cfg.Logger.Warn("ignoring a service's invalid health contract or policy", "kind", kind, "service", d.Name, "error", err)
		if old, ok := fallback[d.Name]; ok {
			out[d.Name] = old
		}
	}
	return out, true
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
