package engine

import (
	"context"
	"encoding/json"
	"reflect"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// settings holds the declared health contracts and policies, including those of services that have
// no instances yet.
type settings struct {
	contracts map[string]eligibility.Contract
	policies  map[string]policy.Policy
	readAt    uint64 // store sequence

	outcomesOnly func(service string) bool // whether request results are the only health signal
	canProbe     func() bool               // whether any prober is registered
}

// readSettings reloads the settings if they have changed. It returns false if the store fails.
// Only the tick loop writes settings, so it can read them without the lock.
func (t *term) readSettings(ctx context.Context) bool {
	old, at := t.settings, t.leader.Sequence(KindContract, KindPolicy)
	if at == old.readAt && at != 0 {
		return true
	}
	contracts, ok := readDeclared(ctx, t.engine.cfg, KindContract, eligibility.Default, nil)
	if !ok {
		return false
	}
	// An invalid policy must not fall back to the default, which allows every caller.
	policies, ok := readDeclared(ctx, t.engine.cfg, KindPolicy, policy.DefaultPolicy, old.policies)
	if !ok {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.settings.contracts, t.settings.policies, t.settings.readAt = contracts, policies, at
	for name := range t.services {
		if !reflect.DeepEqual(old.contracts[name], contracts[name]) ||
			!reflect.DeepEqual(old.policies[name], policies[name]) {
			t.reconfigure(name)
		}
	}
	return true
}

// readDeclared decodes the stored documents of a kind, by name, with defaults for omitted fields. An
// invalid one is replaced by its entry in fallback, if any. It returns false if the store fails.
func readDeclared[T interface{ Validate() error }](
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
		cfg.Logger.Warn("ignoring invalid settings", "kind", kind, "service", d.Name, "error", err)
		if old, ok := fallback[d.Name]; ok {
			out[d.Name] = old
		}
	}
	return out, true
}

func (s *settings) policy(name string) policy.Policy {
	if p, ok := s.policies[name]; ok {
		return p
	}
	return policy.DefaultPolicy()
}

// declared returns a service's health contract, without the signals its instances cannot supply.
func (s *settings) declared(name string) eligibility.Contract {
	c, ok := s.contracts[name]
	if !ok {
		c = eligibility.Default()
	}
	if s.outcomesOnly(name) {
		c.Profile = eligibility.Profile{Outcomes: true}
	}
	return c
}

// effective returns a service's health contract, adjusted for its policy and the available probers.
func (s *settings) effective(name string) eligibility.Contract {
	return s.adjust(name, s.declared(name))
}

// adjust returns contract c with the slow start settings from the service's policy. If no prober is
// registered, the result relies on self-reports instead of probes.
func (s *settings) adjust(name string, c eligibility.Contract) eligibility.Contract {
	if c.Profile.Self && !s.canProbe() {
		c.Profile.Probe, c.Check = false, nil
	}
	if r := s.policy(name).Ramp; r != nil {
		c.Ramp, c.Steps = r.Seconds, nil
		for _, x := range r.Steps {
			c.Steps = append(c.Steps, eligibility.Permille(x*1000+0.5))
		}
	}
	return c
}

// Policy returns a service's current policy. It returns false if this replica is not the leader or is
// still rebuilding.
func (e *Engine) Policy(name string) (out policy.Policy, leading bool) {
	leading = e.withTerm(func(t *term) { out = t.settings.policy(name) })
	return out, leading
}

func encode(x any) []byte {
	b, err := json.Marshal(x)
	if err != nil { // unreachable: all stored types are encodable
		panic("discovery: cannot encode a store document: " + err.Error())
	}
	return b
}
