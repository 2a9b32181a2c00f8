package engine

import (
	"context"
	"errors"
	"log/slog"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// settings holds the declared health contracts and policies, including those of services that have no instances
// yet. It is immutable.
type settings struct {
	contracts map[string]eligibility.Contract
	policies  map[string]policy.Policy
	declared  *source.Declarations
	mode      authz.Mode // for policies that list no callers
	noProbers bool
	// routeNames has the sorted names of the routing rules that lead to each service.
	routeNames map[string][]string
}

func loadSettings(snapshot *table.Snapshot, log *slog.Logger) *settings {
	s := &settings{contracts: settingsOfKind(snapshot, KindContract, log), policies: settingsOfKind(snapshot, policy.Kind, log)}
	s.mode, _, _ = LoadDefaultAccess(context.Background(), snapshot) // a snapshot cannot fail
	s.routeNames = loadRouteNames(snapshot)
	s.declared = &source.Declarations{Sources: map[string]policy.Sources{}, Policies: s.policies, Unreadable: map[string]bool{}}
	for r := range table.All(snapshot, policy.KindSources, "") {
		s.declared.Sources[r.Name], s.declared.Unreadable[r.Name] = r.Value, r.Err != nil && !r.Value.Declared()
	}
	return s
}

// reload returns the settings in a snapshot. It returns s if they are as in the one from which s was read.
func (s *settings) reload(snapshot *table.Snapshot, read table.Position, log *slog.Logger) *settings {
	if !snapshot.ChangedSince(read, KindContract, policy.Kind, policy.KindSources, authz.KindMode, rules.Kind) {
		return s
	}
	next := loadSettings(snapshot, log)
	next.noProbers = s.noProbers
	return next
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

// adjust returns the contract with the slow start and readiness settings from the service's policy, and
// with the availability of probers. followReadiness is what the service's sources declare.
func (s *settings) adjust(service string, c eligibility.Contract, followReadiness bool) eligibility.Contract {
	p := s.policy(service)
	c.FollowReadiness = p.Readiness == policy.FollowReadiness || p.Readiness == "" && followReadiness
	c.NoProbers = s.noProbers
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
	if t := e.currentLeaderState(); t != nil {
		return t.inputs.Load().policy(service), true
	}
	return out, false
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
// service exists. loaded is false until this replica has been the leader. It never waits, so a view's
// consumer may call it.
func (e *Engine) AllowedCallers(service string) (list []string, loaded bool) {
	r := e.settings.Load()
	if r == nil {
		return nil, false
	}
	return r.mode.Publish(r.policies[service].AllowedCallers), true
}
