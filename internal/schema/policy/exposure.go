package policy

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

// KindExposure holds the exposures, by service.
var KindExposure = kind.New[Exposure]("exposure")

// Exposure records an operator's decision to route gateway traffic to a service.
type Exposure struct {
	Service string `json:"service"`
	// ClusterLocal limits the exposure to the internal listener.
	ClusterLocal bool   `json:"clusterLocal,omitempty"`
	By           string `json:"by,omitempty"` // for display only

	// External is set if Fairlead does not deploy the service. The fields below apply only then.
	External       bool          `json:"external,omitempty"`
	Source         string        `json:"source,omitempty"`         // owns or last owned the name; see ownership.Claim
	HostNames      []string      `json:"hostNames,omitempty"`      // in addition to NAME.localhost
	Concurrency    int           `json:"concurrency,omitempty"`    // per gateway and instance
	RequestTimeout time.Duration `json:"requestTimeout,omitempty"` // zero means 60 s
	Idempotent     bool          `json:"idempotent,omitempty"`     // every HTTP method is safe to retry
}
