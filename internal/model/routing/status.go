package routing

import "github.com/fairlead-platform/fairlead/view"

// Status is a snapshot of the gateways and callers that may route one service's requests.
type Status struct {
	Service string
	// Published is the latest view version, or zero.
	Published view.Version
	Routers   []Router
	// Callers counts all connected callers, and Omitted those not listed in Routers.
	Callers, Omitted int
	// UnreachableRelays did not report their subscribers.
	UnreachableRelays []string
	// Deleting is true if an operator has deleted the service.
	Deleting bool
}
