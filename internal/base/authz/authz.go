// Package authz decides which callers may use a service. The control plane, relays and agents apply
// the same check to every subscription, query and report. The allow list comes from the service's
// policy and is distributed along with its endpoints. The region's [Mode] applies to services
// that list no callers.
package authz

import (
	"fmt"
	"slices"
)

const (
	// RoleSink is the role under which a policy allows a sink. No certificate has it.
	RoleSink = "sink"
	// RoleAgent is the only role whose workloads a policy can name.
	RoleAgent = "agent"
	// RoleHost subscribes to views for the workloads that it runs, which have RoleService.
	RoleHost, RoleService = "host", "service"
)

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
	// Concealed is set under default deny. The error is then the same for a name that does not exist.
	Concealed bool
}

func (e *DeniedError) Error() string {
	if e.Concealed {
		return fmt.Sprintf("service %s does not exist or does not allow %s; run `fairlead status default-access` to see denied callers", e.Service, e.Caller)
	}
	return fmt.Sprintf("service %s does not allow %s; run `fairlead get %s --settings` to see the allowed callers", e.Service, e.Caller, e.Service)
}

// Check returns a [*DeniedError] unless c may use the service. allowList is the published list; see
// [Mode.Publish]. Its entries are ROLE/NAME, agent/NAME/WORKLOAD or namespace/NAME, where NAME and WORKLOAD may be *.
func Check(c Caller, service string, allowList []string) error {
	if IsOpen(allowList) || c.Exempt() || c.listedIn(allowList) {
		return nil
	}
	return &DeniedError{c, service, IsConcealed(allowList)}
}

// Exempt reports whether caller policies do not apply to c. A relay authorizes its own subscribers
// and a host its workloads, routes determine what a gateway serves, and package rbac authorizes operators and users.
func (c Caller) Exempt() bool {
	return c.Role == "relay" || c.Role == RoleHost || c.Role == "gateway" || c.Role == "operator" || c.Role == "user"
}

func (c Caller) listedIn(allowList []string) bool {
	return slices.ContainsFunc(allowList, c.matchesAllowEntry)
}

func (c Caller) matchesAllowEntry(text string) bool {
	e := parseEntry(text)
	if c.Workload == "" { // an agent subscribes on behalf of its workloads
		e.Workload = "*"
	}
	return e.includes(c)
}
