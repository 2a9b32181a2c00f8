// Package authz decides which callers may use a service. The control plane, relays and agents apply
// the same check to every subscription, query and report. The allow list comes from the service's
// policy and is distributed along with its endpoints. By default all callers are allowed.
package authz

import (
	"fmt"
	"strings"
)

// RoleSink is the role under which a policy allows a sink. No certificate has it.
const RoleSink = "sink"

// Caller identifies the origin of a request, by its certificate or by the agent socket it used.
type Caller struct {
	Role, Name string
	// Workload names the local program that called through an agent. It is empty for the agent itself.
	Workload string
}

// String returns the form used in policies: role/name or agent/name/workload.
func (c Caller) String() string {
	s := c.Role + "/" + c.Name
	if c.Workload != "" {
		s += "/" + c.Workload
	}
	return s
}

// DeniedError reports that a service's policy does not allow a caller.
type DeniedError struct {
	Caller  Caller
	Service string
}

func (e *DeniedError) Error() string {
	return fmt.Sprintf("service %s does not allow %s; run `fairlead policy get %s` to see the allowed callers", e.Service, e.Caller, e.Service)
}

// Check returns a [*DeniedError] unless c may use the service. Each allowList entry is ROLE/NAME or
// agent/NAME/WORKLOAD, where NAME and WORKLOAD may be *. An empty list allows everyone. Operators,
// relays and gateways are always allowed.
func Check(c Caller, service string, allowList []string) error {
	// A relay authorizes its own subscribers, and routes determine what a gateway serves.
	switch {
	case len(allowList) == 0, c.Role == "relay", c.Role == "gateway", c.Role == "operator":
		return nil
	}
	for _, entry := range allowList {
		if c.matchesAllowEntry(entry) {
			return nil
		}
	}
	return &DeniedError{c, service}
}

func (c Caller) matchesAllowEntry(entry string) bool {
	role, rest, _ := strings.Cut(entry, "/")
	name, workload, hasWorkload := strings.Cut(rest, "/")
	if role != c.Role || name != "*" && name != c.Name {
		return false
	}
	// An entry for an agent covers all its workloads. An entry for a workload also covers the agent,
	// which subscribes on the workload's behalf.
	return !hasWorkload || c.Workload == "" || workload == "*" || workload == c.Workload
}
