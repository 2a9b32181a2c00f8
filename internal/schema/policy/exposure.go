package policy

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

// KindExposure holds the exposures, by service.
var KindExposure = kind.New[Exposure]("exposure")

// KindTCPPort holds the last service that took each TCP port, by number. The port is free unless that
// service's exposure still has it.
var KindTCPPort = kind.New[string]("tcpport")

// Exposure records an operator's decision to route gateway traffic to a service.
type Exposure struct {
	Service string `json:"service"`
	// ClusterLocal limits the exposure to the internal listener.
	ClusterLocal bool   `json:"clusterLocal,omitempty"`
	By           string `json:"by,omitempty"` // for display only
	// TCPPort is the gateways' port for a service whose protocol is tcp.
	TCPPort int `json:"tcpPort,omitempty"`

	// External is set if Fairlead does not deploy the service. The fields below apply only then.
	External       bool          `json:"external,omitempty"`
	Source         string        `json:"source,omitempty"`         // owns or last owned the name; see ownership.Claim
	HostNames      []string      `json:"hostNames,omitempty"`      // in addition to NAME.localhost
	Concurrency    int           `json:"concurrency,omitempty"`    // per gateway and instance
	RequestTimeout time.Duration `json:"requestTimeout,omitempty"` // zero means 60 s
	Idempotent     bool          `json:"idempotent,omitempty"`     // every HTTP method is safe to retry
}
