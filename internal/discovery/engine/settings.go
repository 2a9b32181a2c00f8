package engine

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// settings holds the declared health contracts and policies, including those of services that have
// no instances yet.
type settings struct {
	contracts map[string]eligibility.Contract
	policies  map[string]policy.Policy
	declared  *atomic.Pointer[source.Declarations]
	// redeclared has the services whose sources have changed since their views' routes were built.
	redeclared map[string]bool
	mode       authz.Mode      // for policies that list no callers
	snapshot   *table.Snapshot // from which the settings were read; only the tick loop uses it

	services serviceMap
	probes   *scheduler.Scheduler
}

// reloadSettings reads the health contracts and policies if they have changed. Only the tick loop may
// call it, because it reads ls.settings without the lock.
func (ls *leaderState) reloadSettings() {
	old, s := ls.settings, ls.leader.Snapshot()
	if !s.ChangedSince(old.snapshot, KindContract, policy.Kind, policy.KindSources, authz.KindMode) {
		ls.settings.snapshot = s
		return
	}
	contracts, policies := settingsOfKind(s, KindContract, ls.log), settingsOfKind(s, policy.Kind, ls.log)
	mode, _, _ := LoadDefaultAccess(context.Background(), s) // a snapshot cannot fail
	ls.engine.callerRules.Store(&callerRules{mode, policies})
	declared := &source.Declarations{Sources: map[string]policy.Sources{}, Policies: policies, Unreadable: map[string]bool{}}
	for r := range table.All(s, policy.KindSources, "") {
		declared.Sources[r.Name], declared.Unreadable[r.Name] = r.Value, r.Err != nil && !r.Value.Declared()
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	before := ls.settings.declared.Swap(declared)
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(before.Sources)), maps.Keys(declared.Sources)) {
		if !reflect.DeepEqual(before.Sources[name], declared.Sources[name]) {
			ls.settings.redeclared[name] = true
		}
	}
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

// baseContract returns a service's stored health contract, or the default.
func (s *settings) baseContract(service string) eligibility.Contract {
	if c, ok := s.contracts[service]; ok {
		return c
	}
	return eligibility.DefaultContract()
}

// declaredSignals returns the signals of a service's stored health contract that a source can supply.
func (s *settings) declaredSignals(service string, source registry.Source) eligibility.SignalSet {
	return evaluate.ContractFor(s.baseContract(service), source).Profile
}

// effectiveContract returns a service's health contract, adjusted for its policy and the available probers.
func (s *settings) effectiveContract(service string) eligibility.Contract {
	return s.adjustContract(service, s.baseContract(service))
}

// contractFor returns the effective contract as it applies to the service's instances from one source.
func (s *settings) contractFor(service string, source registry.Source) eligibility.Contract {
	return evaluate.ContractFor(s.effectiveContract(service), source)
}

// adjustContract returns the contract with the slow start and readiness settings from the service's policy, and
// with the availability of probers.
func (s *settings) adjustContract(service string, c eligibility.Contract) eligibility.Contract {
	p := s.policy(service)
	c.FollowReadiness = p.Readiness == policy.FollowReadiness || p.Readiness == "" && s.services.get(service).declared.FollowReadiness
	c.NoProbers = !s.probes.HasProbers()
	if r := p.Ramp; r != nil {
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

// protocol returns the protocol of a service that is not deployed. A policy that has the default, HTTP,
// leaves the choice to the service's sources.
func (s *settings) protocol(name string) view.Protocol {
	return cmp.Or(s.policy(name).DeclaredProtocol(), s.services.get(name).declared.Protocol, view.HTTP)
}

// callerRules is an immutable copy of the settings that decide who may resolve each name.
type callerRules struct {
	mode     authz.Mode
	policies map[string]policy.Policy
}

// LoadDefaultAccess reads the region's mode for services that list no callers. version is 0 if none is
// stored.
func LoadDefaultAccess(ctx context.Context, st store.Getter) (mode authz.Mode, version uint64, err error) {
	d, err := st.Get(ctx, store.Key{Kind: authz.KindMode.Name, Name: authz.ModeRecordName})
	if errors.Is(err, store.ErrNotFound) {
		return authz.Allow, 0, nil
	}
	return authz.DecodeMode(d.Body), d.Version, err
}

// AllowedCallers returns the list that a view with this name has or would have, whether or not the
// service exists. loaded is false until this replica has been the leader. It takes no lock, so a view's
// consumer may call it.
func (e *Engine) AllowedCallers(service string) (list []string, loaded bool) {
	r := e.callerRules.Load()
	if r == nil {
		return nil, false
	}
	return r.mode.Publish(r.policies[service].AllowedCallers), true
}

// recordGatewayUse records that a gateway sends requests to a service in report mode. Default deny
// affects those requests if the service is cluster-local.
func (r *ClientReceiver) recordGatewayUse(service string, list []string) {
	if record := r.engine.cfg.OnUnlisted; record != nil && r.id.gateway != "" && authz.IsReporting(list) {
		record(authz.Use{Service: service, Caller: r.identity.String(), Anonymous: true})
	}
}
