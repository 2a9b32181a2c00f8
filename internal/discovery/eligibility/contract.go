package eligibility

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	ruleset "github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// DependencyEffect specifies how a degraded dependency affects the instance that reports it.
type DependencyEffect string

const (
	EffectInformational DependencyEffect = "informational" // displayed only
	EffectWeight        DependencyEffect = "weight"        // lowers the weight; the default
	EffectUnready       DependencyEffect = "unready"       // ejects the instance; not allowed for a shared dependency
)

// Dependency declares something that instances need and report on, such as a database.
type Dependency struct {
	Name   string           `json:"name"`
	Effect DependencyEffect `json:"effect,omitempty"` // the default is to lower the instance's weight
	Shared *bool            `json:"shared,omitempty"` // whether all instances use the same one; default true
	// Routes, if set, names the routing rules that need it. It then affects no other requests.
	Routes []string `json:"routes,omitempty"`
}

func (d *Dependency) isShared() bool { return d.Shared == nil || *d.Shared }

// SignalSet is a set of health signals: probes, instances' self-reports and request outcomes.
type SignalSet struct {
	Probe    bool `json:"probe"`
	Self     bool `json:"self"`
	Outcomes bool `json:"outcomes"`
}

// ProbeCheck specifies how an instance is probed.
type ProbeCheck struct {
	Kind string `json:"kind"`           // tcp, http or grpc
	Path string `json:"path,omitempty"` // HTTP path or gRPC service name
	// TLS makes the probe use TLS, without verifying the certificate.
	TLS bool `json:"tls,omitempty"`
	// Host is the HTTP host name, gRPC authority and TLS server name to send.
	Host string `json:"host,omitempty"`
}

// Contract is a service's health contract: the thresholds that turn evidence into verdicts. See
// [DefaultContract] for the default values.
type Contract struct {
	Profile SignalSet `json:"profile"` // the health signals to use
	// Check specifies the probe. If nil, probers request the service's readiness path, or open a TCP
	// connection if it has none.
	Check *ProbeCheck `json:"check,omitempty"`

	ProbeInterval int `json:"probeInterval"` // seconds between probes by one prober
	HalfLife      int `json:"halfLife"`      // seconds in which a sample's weight halves

	ProbeFailureThreshold Permille `json:"probeFailureThreshold"`
	ErrorRateThreshold    Permille `json:"errorRateThreshold"`
	DegradedThreshold     Permille `json:"degradedThreshold"` // request failure rate that lowers the weight
	// Lowest routing weights for an instance that fails only probes, or only requests. Zero allows such
	// an instance to be ejected.
	MinWeightOnProbeFailure Permille `json:"minWeightOnProbeFailure"`
	MinWeightOnErrors       Permille `json:"minWeightOnErrors"`
	RecoveryThreshold       Permille `json:"recoveryThreshold"` // failure rate below which an instance recovers
	// OutlierMargin is how far an instance's error rate must exceed the other instances' for ejection.
	OutlierMargin Permille `json:"outlierMargin"`

	Latency LatencyCheck `json:"latency"`
	// FailureCodes is applied by clients, before they report outcomes.
	FailureCodes FailureCodes `json:"failureCodes,omitzero"`

	RecoveryPeriod   int    `json:"recoveryPeriod"`   // seconds of health before an ejected instance returns
	MinRequestVolume uint32 `json:"minRequestVolume"` // requests in the last 10 to 20 s needed to judge errors
	StaleAfter       int    `json:"staleAfter"`       // seconds without a sample until a signal is stale
	// FailWhenStale ejects an instance when all its signals are stale. It suits services that prefer
	// unavailability to routing to a dead instance.
	FailWhenStale bool `json:"failWhenStale,omitempty"`

	Ramp int `json:"ramp"` // seconds of slow start: 0, or at least 60
	// Steps lists the slow start weights, ending with 1000. It comes from the service's policy and is
	// not stored with the contract. Nil selects the default steps.
	Steps        []Permille   `json:"-"`
	Dependencies []Dependency `json:"dependencies,omitempty"`
	// Orchestrated is true if an orchestrator replaces the instance without waiting for its verdict. Static is
	// true if it is a declared address, for which nothing vouches. Both come from the instance's source, and are
	// not stored with the contract.
	Orchestrated, Static bool `json:"-"`
	// NoProbers is true while the region has no prober. It is not stored with the contract.
	NoProbers bool `json:"-"`
	// FollowReadiness makes an unready instance a standby, which enters rotation as soon as it is ready.
	// It comes from the service's policy and is not stored with the contract.
	FollowReadiness bool `json:"-"`
}

// DefaultContract returns the health check settings for services that do not declare their own.
func DefaultContract() Contract {
	return Contract{
		Profile:               SignalSet{Probe: true, Self: true, Outcomes: true},
		ProbeInterval:         5,
		HalfLife:              5,
		ProbeFailureThreshold: 500, // two failed probe rounds after a perfect history
		ErrorRateThreshold:    240, // the average reaches it in five seconds if half of the requests fail
		DegradedThreshold:     150, // well above a healthy fleet's background error rate
		RecoveryThreshold:     100,
		OutlierMargin:         100,
		Latency:               defaultLatencyCheck(),
		RecoveryPeriod:        30,
		MinRequestVolume:      50,
		StaleAfter:            25, // more than two 10 s batches of successful results
		Ramp:                  60,
	}
}

// Limits on health contracts, which keep failure detection fast and prevent flapping.
const (
	maxEjectionDelay   = 5  // seconds to eject an instance that fails completely
	minRecoveryPeriod  = 10 // seconds
	minSlowStart       = 60 // seconds
	maxProbeInterval   = 10 // seconds; the detection time objective
	requestVolumeFloor = 10 // lowest allowed MinRequestVolume
	minStaleAfter      = 21 // seconds; clients report successes every 10 s, and one report may be lost
)

// Validate returns an error that lists every problem with the contract.
func (c Contract) Validate() error {
	var errs []error
	rejectIf := func(bad bool, format string, a ...any) {
		if bad {
			errs = append(errs, fmt.Errorf(format, a...))
		}
	}
	rejectIf(!c.Profile.Probe && !c.Profile.Self && !c.Profile.Outcomes, "profile has no signals: enable at least one of probe, self and outcomes")
	rejectIf(c.ProbeInterval < 1 || c.ProbeInterval > maxProbeInterval, "probeInterval is %d s: must be between 1 and %d", c.ProbeInterval, maxProbeInterval)
	rejectIf(c.HalfLife < 1 || c.HalfLife > 60, "halfLife is %d s: must be between 1 and 60", c.HalfLife)
	rejectIf(c.ProbeFailureThreshold < 1 || c.ProbeFailureThreshold >= 1000,
		"probeFailureThreshold is %g: must be between 0.001 and 0.999", c.ProbeFailureThreshold.fraction())
	rejectIf(c.ErrorRateThreshold < 1 || c.ErrorRateThreshold >= 1000,
		"errorRateThreshold is %g: must be between 0.001 and 0.999", c.ErrorRateThreshold.fraction())
	rejectIf(c.RecoveryThreshold >= c.DegradedThreshold,
		"recoveryThreshold (%g) must be below degradedThreshold (%g) to prevent flapping",
		c.RecoveryThreshold.fraction(), c.DegradedThreshold.fraction())
	rejectIf(c.RecoveryThreshold >= c.ProbeFailureThreshold,
		"recoveryThreshold (%g) must be below probeFailureThreshold (%g) to prevent flapping",
		c.RecoveryThreshold.fraction(), c.ProbeFailureThreshold.fraction())
	rejectIf(c.DegradedThreshold > c.ErrorRateThreshold, "degradedThreshold (%g) must not exceed errorRateThreshold (%g)",
		c.DegradedThreshold.fraction(), c.ErrorRateThreshold.fraction())
	rejectIf(c.OutlierMargin < 50,
		"outlierMargin is %g: must be at least 0.05, or a shared failure could eject instances one by one",
		c.OutlierMargin.fraction())
	rejectIf(c.RecoveryPeriod < minRecoveryPeriod,
		"recoveryPeriod is %d s: must be at least %d so that recovery is slower than ejection", c.RecoveryPeriod, minRecoveryPeriod)
	rejectIf(c.MinRequestVolume < requestVolumeFloor,
		"minRequestVolume is %d: must be at least %d so that random errors do not eject instances",
		c.MinRequestVolume, requestVolumeFloor)
	rejectIf(c.StaleAfter < minStaleAfter || c.StaleAfter < 3*c.ProbeInterval,
		"staleAfter is %d s: must be at least %d and at least three times probeInterval", c.StaleAfter, minStaleAfter)
	rejectIf(c.Ramp != 0 && c.Ramp < minSlowStart, "ramp is %d s: must be 0 (disabled) or at least %d", c.Ramp, minSlowStart)
	errs = append(errs, c.validateMinWeights()...)
	errs = append(errs, c.validateProbeSettings()...)
	errs = append(errs, c.validateDependencies()...)
	errs = append(errs, c.Latency.validate()...)
	if _, err := c.FailureCodes.expand(); err != nil {
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		if d := c.EjectionDelay(1000); d.Probes > maxEjectionDelay && c.Profile.Probe && c.probesCanEject() ||
			d.Outcomes > maxEjectionDelay && c.Profile.Outcomes && c.outcomesCanEject() {
			rejectIf(true, "detection of a total failure would be delayed by %d s for probes and %d s for outcomes (limit %d s): "+
				"shorten halfLife or lower the failure thresholds", d.Probes, d.Outcomes, maxEjectionDelay)
		}
	}
	return errors.Join(errs...)
}

// probesCanEject reports whether failing probes can eject an instance even if no requests fail.
func (c *Contract) probesCanEject() bool {
	return c.MinWeightOnProbeFailure == 0 || !c.Profile.Outcomes
}

// outcomesCanEject reports whether failing requests eject an instance without confirmation by probes.
func (c *Contract) outcomesCanEject() bool { return c.MinWeightOnErrors == 0 || !c.Profile.Probe }

// validateMinWeights checks MinWeightOnProbeFailure and MinWeightOnErrors. Each prevents one kind of
// ejection, so at most one may be set.
func (c Contract) validateMinWeights() (errs []error) {
	for _, x := range []struct {
		name   string
		weight Permille
	}{{"minWeightOnProbeFailure", c.MinWeightOnProbeFailure}, {"minWeightOnErrors", c.MinWeightOnErrors}} {
		if x.weight > 0 && x.weight < minWeight {
			errs = append(errs,
				fmt.Errorf("%s is %g: must be between %g and 1, or 0 to let this signal eject instances without confirmation",
					x.name, x.weight.fraction(), Permille(minWeight).fraction()))
		}
		if x.weight > 0 && !(c.Profile.Probe && c.Profile.Outcomes) {
			errs = append(errs, fmt.Errorf("%s requires both probe and outcomes in the profile: enable both or remove the field", x.name))
		}
	}
	if c.MinWeightOnProbeFailure > 0 && c.MinWeightOnErrors > 0 {
		errs = append(errs, errors.New("minWeightOnProbeFailure and minWeightOnErrors cannot both be set, "+
			"because a failure that only one signal detects would never eject an instance: set one to 0"))
	}
	return errs
}

func (c Contract) validateProbeSettings() (errs []error) {
	if c.Check == nil {
		return nil
	}
	if u, err := url.Parse("//" + c.Check.Host); err != nil || u.Host != c.Check.Host {
		errs = append(errs, fmt.Errorf("check: invalid host %q: use a name such as api.example.com", c.Check.Host))
	}
	switch c.Check.Kind {
	case "http":
		if p := strings.TrimPrefix(c.Check.Path, "/"); !isValidHTTPPath("/" + p) {
			errs = append(errs, fmt.Errorf("check: invalid HTTP path %q: use a path such as /healthz", c.Check.Path))
		}
	case "grpc":
	case "tcp":
		if c.Check.Path != "" {
			errs = append(errs, fmt.Errorf("check: path %q is not allowed with kind tcp: use kind http or remove the path", c.Check.Path))
		}
	default:
		errs = append(errs, fmt.Errorf("check: unknown kind %q: use tcp, http or grpc", c.Check.Kind))
	}
	if !c.Profile.Probe {
		errs = append(errs, errors.New("check requires probe in the profile: enable probe or remove check"))
	}
	return errs
}

func isValidHTTPPath(p string) bool {
	_, err := url.ParseRequestURI(p)
	return err == nil && !strings.ContainsAny(p, " #\t\r\n")
}

func (c Contract) validateDependencies() (errs []error) {
	seen := map[string]bool{}
	for _, d := range c.Dependencies {
		switch d.Effect {
		case "", EffectInformational, EffectWeight:
		case EffectUnready:
			if d.isShared() {
				errs = append(errs, fmt.Errorf("shared dependency %q cannot have effect: unready, "+
					"because its failure would eject every instance: "+
					"use effect: weight, or set shared: false if each instance has its own", d.Name))
			}
		default:
			errs = append(errs, fmt.Errorf("dependency %q has unknown effect %q: use informational, weight or unready", d.Name, d.Effect))
		}
		if d.Name == "" || seen[d.Name] {
			errs = append(errs, fmt.Errorf("dependency name %q is empty or duplicated", d.Name))
		}
		if len(d.Routes) > ruleset.MaxNames || slices.ContainsFunc(d.Routes, func(name string) bool { return name == "" || strings.ContainsAny(name, ", /") }) {
			errs = append(errs, fmt.Errorf("dependency %q has invalid routes %q: "+
				"list up to %d names of HTTPRoute or GRPCRoute rules, such as checkout", d.Name, d.Routes, ruleset.MaxNames))
		}
		seen[d.Name] = true
	}
	if len(c.Dependencies) > 0 && !c.Profile.Self {
		errs = append(errs, errors.New("dependencies require self in the profile: enable self or remove the dependencies"))
	}
	return errs
}
