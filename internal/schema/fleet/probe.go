package fleet

import (
	"cmp"
	"time"
)

// ProbeType is the mechanism of a [Probe].
type ProbeType string

const (
	ProbeHTTP ProbeType = "http" // GET; 2xx or 3xx passes, after following redirects within the instance
	ProbeTCP  ProbeType = "tcp"  // a connection is accepted
	ProbeGRPC ProbeType = "grpc" // grpc.health.v1 reports SERVING
	ProbeExec ProbeType = "exec" // a command exits with status 0
)

// Probe is a periodic check of an instance, with the fields of a Kubernetes probe. The zero value
// means no probe, and other zero fields select the defaults.
type Probe struct {
	Type        ProbeType         `json:"type,omitempty"`
	Path        string            `json:"path,omitempty"`
	Headers     map[string]string `json:"headers,omitempty"`
	GRPCService string            `json:"grpcService,omitempty"`
	Command     []string          `json:"command,omitempty"`

	InitialDelay     time.Duration `json:"initialDelay,omitempty"`
	Period           time.Duration `json:"period,omitempty"`
	Timeout          time.Duration `json:"timeout,omitempty"`
	SuccessThreshold int           `json:"successThreshold,omitempty"`
	FailureThreshold int           `json:"failureThreshold,omitempty"`
	// StartInterval is the time between attempts until the instance is first ready. The default is at most a second.
	StartInterval time.Duration `json:"startInterval,omitempty"`
}

// HTTPProbe returns a probe of path with default settings, or no probe if path is empty.
func HTTPProbe(path string) Probe {
	if path == "" {
		return Probe{}
	}
	return Probe{Type: ProbeHTTP, Path: path}
}

// WithDefaults fills in the unset fields. The defaults are those of Kubernetes, except that the
// timeout is long enough for a single-threaded server to finish a slow request first.
func (p Probe) WithDefaults() Probe {
	p.Period = cmp.Or(p.Period, 10*time.Second)
	p.Timeout = cmp.Or(p.Timeout, 3*time.Second)
	p.SuccessThreshold = cmp.Or(p.SuccessThreshold, 1)
	p.FailureThreshold = cmp.Or(p.FailureThreshold, 3)
	return p
}

// WithReadinessDefaults is like WithDefaults, but a probe without a period is tuned to detect a hung
// instance within eight seconds.
func (p Probe) WithReadinessDefaults() Probe {
	if p.Period == 0 {
		p.Period, p.FailureThreshold = 2*time.Second, cmp.Or(p.FailureThreshold, 2)
	}
	return p.WithDefaults()
}

// StartupBudget returns how long after its launch an instance may fail p as its startup probe.
func (p Probe) StartupBudget() time.Duration {
	if p.Type == "" {
		return 0
	}
	p = p.WithDefaults()
	return p.InitialDelay + time.Duration(p.FailureThreshold)*p.Period
}

// NetworkCheck is an HTTP, TCP or gRPC probe together with the service's settings that it depends on.
type NetworkCheck struct {
	Probe
	// HostNames lists the host names that the instance may expect, in order of preference.
	HostNames []string
	// HTTP2 makes an HTTP probe use HTTP/2.
	HTTP2 bool
	// TLS makes the probe use TLS. As in Kubernetes, the certificate is not verified. The server name
	// is the first host name.
	TLS bool
	// MTLSService, if set, makes the probe use mutual TLS and accept only the identity of this service.
	// It overrides TLS.
	MTLSService string
}
