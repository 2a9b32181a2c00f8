// Package policy defines a service's discovery policy: its owner, labels, protocol, zone preference,
// minimum healthy fraction, slow start, allowed callers, disruption budget and failover.
package policy

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// Kind holds the policies, by service. A corrupt one must not fall back to the default, which allows
// every caller.
var Kind = kind.Define(kind.Of[Policy]{Name: "policy", Default: DefaultPolicy, Check: Policy.Validate, KeepLastValid: true})

// ZonePolicy selects the zones from which a caller picks endpoints.
type ZonePolicy string

const (
	PreferZone ZonePolicy = "prefer" // the default: the caller's zone, unless it lacks capacity or is degraded
	AnyZone    ZonePolicy = "any"
)

// Readiness selects what a source's report that an instance is not ready means.
type Readiness string

const (
	// ReadinessIsEvidence, the default, treats it as a failure, with damping and the fraction guard.
	ReadinessIsEvidence Readiness = "evidence"
	// FollowReadiness treats the instance as a standby, which gets traffic only while it is ready.
	FollowReadiness Readiness = "follow"
)

// Policy holds a service's routing and access settings. [DefaultPolicy] applies if none is declared.
type Policy struct {
	Owner     string            `json:"owner,omitempty"` // a team, whose users' grants then cover the service
	Labels    map[string]string `json:"labels,omitempty"`
	Protocol  view.Protocol     `json:"protocol"`
	MTLS      bool              `json:"mtls,omitempty"` // instances that Fairlead does not deploy serve mutual TLS
	Zones     ZonePolicy        `json:"zonePolicy"`
	Guard     FractionGuard     `json:"guard"`               // protects against ejecting too many instances
	Readiness Readiness         `json:"readiness,omitempty"` // empty leaves it to the service's sources
	// Ramp, if set, overrides the health contract's slow start.
	Ramp *Ramp `json:"ramp,omitempty"`
	// AllowedCallers lists "role/name", "role/*", "agent/name/workload" or "namespace/name" patterns, or "*" for
	// everyone. If it is empty, the region's [authz.Mode] applies.
	AllowedCallers []string `json:"allowedCallers,omitempty"`
	// DisruptionBudget limits how many instances may be unavailable after an override.
	DisruptionBudget Budget `json:"disruptionBudget,omitzero"`
	// Failover, if set, lets other regions serve the service's requests.
	Failover *Failover `json:"failover,omitempty"`
	// DrainSeconds is how long proxies keep TCP connections to an instance that has left rotation. Zero
	// selects the default.
	DrainSeconds int `json:"drainSeconds,omitempty"`
	// SessionAffinity keeps the requests of a session on one instance. A deployment can turn it on too.
	SessionAffinity bool `json:"sessionAffinity,omitempty"`
	// Compression makes gateways compress responses.
	Compression bool `json:"compression,omitempty"`
	// StreamRequests makes proxies forward request bodies as they arrive.
	StreamRequests bool `json:"streamRequests,omitempty"`
	// NoRehearsal keeps gateways from sending a new revision requests of their own.
	NoRehearsal bool `json:"noRehearsal,omitempty"`
	// NoRescue keeps proxies from sending a request that a new revision fails, or stalls on, to its baseline.
	NoRescue bool `json:"noRescue,omitempty"`
	// Ports, Aliases and ConsulTags are fields of the service itself, which are stored with its policy.
	Ports      []view.Port `json:"ports,omitempty"`
	Aliases    []string    `json:"aliases,omitempty"` // sorted
	ConsulTags []string    `json:"consulTags,omitempty"`
	// Paths is a field of the service too. It has the hashes of passwords.
	Paths rules.Paths `json:"paths,omitempty"`
	// Leftover marks the policy of a deleted service, until someone sets the policy again.
	Leftover bool `json:"leftover,omitempty"`
}

// FractionGuard configures what happens when too few of a service's instances are healthy.
type FractionGuard struct {
	Fraction float64   `json:"fraction"` // minimum healthy fraction, per zone and request group
	Mode     GuardMode `json:"mode"`
}

// GuardMode selects what the fraction guard does when too few instances are healthy.
type GuardMode string

const (
	// ServeAll, the default, keeps all instances in rotation while too few are healthy. The fewer
	// signals there are against an instance, the higher its weight.
	ServeAll GuardMode = "serve-all"
	// HoldForOperator suspends ejections until an operator accepts them.
	HoldForOperator GuardMode = "hold"
	// HonorVerdicts ejects unhealthy instances even if none remain.
	HonorVerdicts GuardMode = "honor"
)

// Ramp configures slow start, which raises an instance's weight gradually.
type Ramp struct {
	Seconds int `json:"seconds"` // 0 disables slow start; otherwise at least 60
	// Steps are increasing fractions of the full weight, ending with 1. Nil selects the default.
	Steps []float64 `json:"steps,omitempty"`
}

// DefaultPolicy returns the policy for services that declare none.
func DefaultPolicy() Policy {
	return Policy{Protocol: view.HTTP, Zones: PreferZone, Guard: FractionGuard{Fraction: 0.5, Mode: ServeAll}}
}

// Attributes returns the parts of the policy that are published in the service's view.
func (p Policy) Attributes() view.Attributes {
	return view.Attributes{
		Protocol: p.Protocol, Owner: p.Owner, Labels: p.Labels, Callers: p.AllowedCallers, AnyZone: p.Zones == AnyZone,
		Ports: p.Ports, Aliases: p.Aliases, ConsulTags: p.ConsulTags, DrainSeconds: p.DrainSeconds, SessionAffinity: p.SessionAffinity,
		Compression: p.Compression, StreamRequests: p.StreamRequests, NoRehearsal: p.NoRehearsal, NoRescue: p.NoRescue,
	}
}

// Published is like [Policy.Attributes], with the lists of callers that apply in the region's mode.
func (p Policy) Published(mode authz.Mode) view.Attributes {
	a := p.Attributes()
	a.Callers = mode.Publish(a.Callers)
	if a.CallerPaths = p.Paths.OnlyCallers().Encode(); a.CallerPaths != "" {
		a.CallersOnAllPaths = authz.Narrow(a.Callers, p.Paths.CallerLists()...)
	}
	return a
}

// WithoutDeployedFields returns p as it is stored for a deployed service, which takes its protocol and
// labels from its deployment. It returns a [*naming.InputError] if they differ from those in effective.
func (p Policy) WithoutDeployedFields(service string, effective Policy) (Policy, error) {
	if p.Protocol != effective.Protocol || len(p.Labels) > 0 && !maps.Equal(p.Labels, effective.Labels) {
		return p, naming.Invalidf("omit them here, and use `fairlead deploy "+service+"` with --protocol or --label",
			"service %s takes its protocol and labels from its deployment", service)
	}
	if p.MTLS && !effective.MTLS {
		return p, naming.Invalidf("omit it here, and use `fairlead deploy "+service+"` with --mtls",
			"service %s takes its mtls setting from its deployment", service)
	}
	p.Protocol, p.Labels, p.MTLS = view.HTTP, nil, false
	return p, nil
}

// Limits on policy fields.
const (
	minFraction = 0.1 // lowest valid guard.fraction
	// A guard.fraction outside this range is valid, but Policy.Risks warns about it.
	minSafeFraction, maxSafeFraction = 0.2, 0.9
	minRampSeconds, maxRampSeconds   = 60, 3600
	maxRampSteps                     = 20
	maxFirstRampStep                 = 0.5 // the first step is also the weight at which an ejected instance is retried
	maxAllowedCallers                = 500
	maxDrainSeconds                  = 24 * 3600
	maxOwnerBytes                    = 200
)

// CallerRoles returns the roles that are valid in AllowedCallers.
func CallerRoles() []string {
	return []string{"service", "caller", "gateway", "agent", "relay", "sink", authz.RoleNamespace}
}

// problems collects the errors of a validation.
type problems []error

func (p *problems) addIf(bad bool, format string, a ...any) {
	if bad {
		*p = append(*p, fmt.Errorf(format, a...))
	}
}

// Validate returns an error that lists every invalid field.
func (p Policy) Validate() error {
	var errs problems
	errs.addIf(len(p.Owner) > maxOwnerBytes, "owner has %d bytes: use at most %d", len(p.Owner), maxOwnerBytes)
	errs = append(errs, naming.CheckLabels(p.Labels), p.DisruptionBudget.Validate(), p.Failover.Validate())
	errs = append(errs, p.validateNames()...)
	errs.addIf(p.DrainSeconds < 0 || p.DrainSeconds > maxDrainSeconds, "drainSeconds is %d: use 1 to %d", p.DrainSeconds, maxDrainSeconds)
	errs.addIf(!slices.Contains(protocols, p.Protocol),
		"unknown protocol %q: use http, http2, grpc or tcp", p.Protocol)
	errs.addIf(p.Zones != PreferZone && p.Zones != AnyZone, "unknown zonePolicy %q: use prefer or any", p.Zones)
	errs.addIf(!slices.Contains([]GuardMode{ServeAll, HoldForOperator, HonorVerdicts}, p.Guard.Mode),
		"unknown guard.mode %q: use serve-all, hold or honor", p.Guard.Mode)
	errs.addIf(!slices.Contains([]Readiness{"", ReadinessIsEvidence, FollowReadiness}, p.Readiness),
		"unknown readiness %q: use evidence or follow", p.Readiness)
	errs.addIf(p.Readiness == FollowReadiness && p.Ramp != nil && p.Ramp.Seconds != 0,
		"readiness follow gives a ready instance its full weight at once: remove ramp")
	f := p.Guard.Fraction
	errs.addIf(!(f >= minFraction && f <= 1),
		"guard.fraction %v is out of range: use %v to 1, or set guard.mode to honor to always eject unhealthy instances",
		f, minFraction)
	errs = append(errs, p.Ramp.validate()...)
	errs = append(errs, validateCallers("allowedCallers", p.AllowedCallers)...)
	for i, path := range p.Paths {
		errs = append(errs, validateCallers(fmt.Sprintf("paths[%d].callers", i), path.Callers)...)
	}
	return errors.Join(errs...)
}

func validateCallers(field string, list []string) (errs problems) {
	errs.addIf(len(list) > maxAllowedCallers, "%s has %d entries: use at most %d; ROLE/* allows a whole role", field, len(list), maxAllowedCallers)
	for i, c := range list {
		errs.addIf(!validCaller(c), "%s: %q is invalid: use ROLE/NAME, ROLE/* or agent/NAME/WORKLOAD, "+
			"where ROLE is one of %s, or * for everyone", field, c, strings.Join(CallerRoles(), ", "))
		errs.addIf(slices.Contains(list[:i], c), "%s: %q is listed twice", field, c)
	}
	return errs
}

func validCaller(entry string) bool {
	role, name, _ := strings.Cut(entry, "/")
	agent, workload, hasWorkload := strings.Cut(name, "/")
	switch {
	case entry == authz.Everyone:
		return true
	case role == authz.RoleNamespace:
		return naming.IsDNSLabel(name)
	case role == authz.RoleAgent && hasWorkload:
		return validCallerName(agent) && validCallerName(workload)
	}
	return slices.Contains(CallerRoles(), role) && validCallerName(name)
}

func validCallerName(name string) bool {
	return name == "*" || name != "" && !strings.ContainsFunc(name, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("-_.", r))
	})
}

func (r *Ramp) validate() (errs problems) {
	if r == nil {
		return nil
	}
	errs.addIf(r.Seconds != 0 && (r.Seconds < minRampSeconds || r.Seconds > maxRampSeconds),
		"ramp.seconds is %d: use 0 to disable slow start, or %d to %d", r.Seconds, minRampSeconds, maxRampSeconds)
	n := len(r.Steps)
	if n == 0 {
		return errs
	}
	errs.addIf(n < 2 || n > maxRampSteps, "ramp.steps has %d steps: use 2 to %d", n, maxRampSteps)
	errs.addIf(!(r.Steps[0] >= 0.01 && r.Steps[0] <= maxFirstRampStep),
		"ramp.steps starts with %v: use 0.01 to %v, because ejected instances are retried at this weight",
		r.Steps[0], maxFirstRampStep)
	errs.addIf(r.Steps[n-1] != 1, "ramp.steps ends with %v: the last step must be 1 (full weight)", r.Steps[n-1])
	for i := 1; i < n; i++ {
		errs.addIf(!(r.Steps[i] > r.Steps[i-1]), "ramp.steps has %v after %v: steps must increase", r.Steps[i], r.Steps[i-1])
	}
	return errs
}

// Risks describes the settings that are valid but unsafe. Applying them needs operator confirmation.
func (p Policy) Risks() (risks []string) {
	switch f := p.Guard.Fraction; {
	case p.Guard.Mode == HonorVerdicts:
		risks = append(risks, "guard.mode honor lets one faulty health check eject every instance; mode hold asks an operator instead")
	case f < minSafeFraction:
		risks = append(risks, fmt.Sprintf("guard.fraction %v is below %v: "+
			"a faulty health check can eject almost all instances before ejections are stopped", f, minSafeFraction))
	case f > maxSafeFraction:
		risks = append(risks, fmt.Sprintf("guard.fraction %v is above %v: "+
			"a single unhealthy instance can put the service below this healthy minimum, and then keep receiving traffic",
			f, maxSafeFraction))
	}
	return risks
}
