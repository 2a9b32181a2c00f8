package workload

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	minProbePeriod    = 100 * time.Millisecond
	maxProbeDuration  = 24 * time.Hour
	maxProbeThreshold = 10_000
	maxProbeBytes     = 8 << 10
)

var headerName = regexp.MustCompile(`^[\w.-]+$`)

// timeToReady returns how long the probes allow an instance to take until it is first ready.
func (p Probes) timeToReady() time.Duration {
	r := p.Readiness.WithReadinessDefaults()
	return max(p.Startup.StartupBudget(), r.InitialDelay) + time.Duration(r.SuccessThreshold-1)*r.Period
}

// CheckReadyTimeout returns an error if no instance could stay live for minReady in time.
func (t Template) CheckReadyTimeout(minReady time.Duration) error {
	if timeout := t.EffectiveReadyTimeout(); timeout <= minReady {
		return naming.Invalidf("raise --ready-timeout", "ready timeout %s is too short: "+
			"instances must stay live for %s (the control plane's --min-ready)", timeout, minReady)
	}
	return nil
}

func (p Probes) validate() error {
	for _, x := range []struct {
		name         string
		probe        fleet.Probe
		maxSuccesses int
	}{{"startup", p.Startup, 1}, {"readiness", p.Readiness, maxProbeThreshold}, {"liveness", p.Liveness, 1}} {
		if err := cmp.Or(validateProbeAction(x.probe), validateProbeTiming(x.probe, x.maxSuccesses)); err != nil {
			return naming.Invalidf("", "invalid %s probe: %v", x.name, err)
		}
	}
	return nil
}

func validateProbeAction(p fleet.Probe) error {
	types := []fleet.ProbeType{fleet.ProbeHTTP, fleet.ProbeTCP, fleet.ProbeGRPC, fleet.ProbeExec}
	switch size := len(encodeProbe(p)); {
	case size == 0:
		return nil
	case size > maxProbeBytes:
		return fmt.Errorf("it is larger than %d bytes", maxProbeBytes)
	case !slices.Contains(types, p.Type):
		return fmt.Errorf("type %q is not http, tcp, grpc or exec", p.Type)
	case p.Type != fleet.ProbeHTTP && (p.Path != "" || len(p.Headers) > 0):
		return errors.New("only an http probe has a path and headers")
	case p.Type != fleet.ProbeGRPC && p.GRPCService != "":
		return errors.New("only a grpc probe has a service name")
	case p.Type != fleet.ProbeExec && len(p.Command) > 0:
		return errors.New("only an exec probe has a command")
	case p.Type == fleet.ProbeExec && (len(p.Command) == 0 || p.Command[0] == ""):
		return errors.New("an exec probe needs a command")
	case strings.Contains(strings.Join(p.Command, ""), "\x00"):
		return errors.New("the command contains a NUL byte")
	}
	if _, err := url.ParseRequestURI(p.Path); p.Path != "" && (err != nil || p.Path[0] != '/' || strings.ContainsAny(p.Path, " #")) {
		return fmt.Errorf("path %q must start with / and be a valid URL path, such as /healthz", p.Path)
	}
	for name, value := range p.Headers {
		if !headerName.MatchString(name) || strings.ContainsFunc(value, unicode.IsControl) {
			return fmt.Errorf("header %q has an invalid name or value", name)
		}
	}
	return nil
}

func validateProbeTiming(p fleet.Probe, maxSuccesses int) error {
	switch p = p.WithDefaults(); {
	case min(p.InitialDelay, p.Timeout) < 0 || max(p.InitialDelay, p.Timeout) > maxProbeDuration:
		return fmt.Errorf("the initial delay and timeout must be between 0 and %s", maxProbeDuration)
	case p.Period < minProbePeriod || p.Period > maxProbeDuration:
		return fmt.Errorf("the period must be between %s and %s", minProbePeriod, maxProbeDuration)
	case p.StartInterval != 0 && (p.StartInterval < minProbePeriod || p.StartInterval > maxProbeDuration):
		return fmt.Errorf("the start interval must be between %s and %s", minProbePeriod, maxProbeDuration)
	case p.FailureThreshold < 1 || p.FailureThreshold > maxProbeThreshold:
		return fmt.Errorf("the failure threshold must be between 1 and %d", maxProbeThreshold)
	case p.SuccessThreshold < 1 || p.SuccessThreshold > maxSuccesses:
		return fmt.Errorf("the success threshold must be positive and at most %d", maxSuccesses)
	}
	return nil
}

// NetworkCheck returns how to run p against an instance of t.
func (t Template) NetworkCheck(p fleet.Probe, hostNames []string) fleet.NetworkCheck {
	return fleet.NetworkCheck{Probe: p, HostNames: hostNames, HTTP2: t.Protocol == view.HTTP2 || t.Protocol == view.GRPC}
}
