package fleet

import "time"

// ProbeType is the mechanism of a [Probe].
type ProbeType string

const (
	ProbeHTTP ProbeType = "http" // GET; any 2xx or 3xx response passes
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
}

// HTTPProbe returns a probe of path with default settings, or no probe if path is empty.
func HTTPProbe(path string) Probe {
	if path == "" {
		return Probe{}
	}
	return Probe{Type: ProbeHTTP, Path: path}
}
