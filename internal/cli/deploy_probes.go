package cli

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type probeFlags struct {
	ReadyPath *string `xor:"readiness" placeholder:"PATH" help:"HTTP path of the readiness probe. It must return 2xx or 3xx; redirects in the service are followed."`
	Startup   *string `name:"startup-probe" placeholder:"PROBE" help:"Check that must pass before the others begin. PROBE is a path, or Kubernetes fields such as httpGet.path=/up,periodSeconds=2. An empty value removes it."`
	Readiness *string `name:"readiness-probe" xor:"readiness" placeholder:"PROBE" help:"Check that decides whether an instance receives traffic."`
	Liveness  *string `name:"liveness-probe" placeholder:"PROBE" help:"Check that restarts an instance when it fails."`
}

func (f probeFlags) apply(t *workload.Template) error {
	p := &t.Probes
	switch {
	case f.ReadyPath == nil:
	case *f.ReadyPath != "" && p.Readiness.Type == fleet.ProbeHTTP:
		p.Readiness.Path = *f.ReadyPath
	default:
		p.Readiness = fleet.HTTPProbe(*f.ReadyPath)
	}
	parse := func(text string) (fleet.Probe, error) { return parseProbe(text, t.Container.Port) }
	return cmp.Or(
		parseIfGiven(&p.Startup, "--startup-probe", f.Startup, parse),
		parseIfGiven(&p.Readiness, "--readiness-probe", f.Readiness, parse),
		parseIfGiven(&p.Liveness, "--liveness-probe", f.Liveness, parse),
	)
}

const probeHint = "use one of httpGet.path=PATH, tcpSocket, grpc[.service=NAME] and exec.command=WORDS, with any of " +
	"initialDelaySeconds, periodSeconds, timeoutSeconds, successThreshold and failureThreshold"

var probeTypes = map[string]fleet.ProbeType{
	"httpGet": fleet.ProbeHTTP, "tcpSocket": fleet.ProbeTCP, "grpc": fleet.ProbeGRPC, "exec": fleet.ProbeExec,
}

// parseProbe parses comma-separated KEY=VALUE settings. port is the container's port, if declared.
func parseProbe(text string, port int) (p fleet.Probe, err error) {
	if text == "" {
		return p, nil
	}
	if text[0] == '/' {
		text = "httpGet.path=" + text
	}
	for setting := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(setting, "=")
		handler, field, _ := strings.Cut(key, ".")
		kind, isHandler := probeTypes[handler]
		p.Type = cmp.Or(p.Type, kind)
		switch {
		case isHandler && kind != p.Type:
			return p, naming.Invalidf(probeHint, "the probe has more than one type")
		case isHandler && field == "port" && kind != fleet.ProbeExec:
			if port == 0 {
				return p, naming.Invalidf("omit "+key+", or declare a container's port with --port", "a probe can only use the serving port, $PORT")
			}
			if value != strconv.Itoa(port) {
				return p, naming.Invalidf("omit "+key, "a probe can only use the serving port, %d", port)
			}
		case isHandler && setting == handler:
		case !setProbeField(&p, key, value):
			return p, naming.Invalidf(probeHint, "invalid probe setting %q", setting)
		}
	}
	switch p.Type {
	case "":
		return p, naming.Invalidf(probeHint, "the probe has no type")
	case fleet.ProbeHTTP:
		p.Path = cmp.Or(p.Path, "/")
	}
	return p, nil
}

// setProbeField sets one field of p, and reports whether key and value are valid.
func setProbeField(p *fleet.Probe, key, value string) bool {
	n, err := strconv.ParseUint(value, 10, 31)
	switch key {
	case "httpGet.path":
		p.Path, err = value, nil
	case "grpc.service":
		p.GRPCService, err = value, nil
	case "exec.command":
		p.Command, err = strings.Fields(value), nil
	case "initialDelaySeconds":
		p.InitialDelay = time.Duration(n) * time.Second
	case "periodSeconds":
		p.Period = time.Duration(n) * time.Second
	case "timeoutSeconds":
		p.Timeout = time.Duration(n) * time.Second
	case "successThreshold":
		p.SuccessThreshold = int(n)
	case "failureThreshold":
		p.FailureThreshold = int(n)
	default:
		return false
	}
	return err == nil
}
