package routing

import (
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// OutageReport counts the calls that a client made while it was cut off from endpoint updates.
type OutageReport struct {
	Duration                  time.Duration
	Calls, Failed, Unroutable uint64
}

// Router is a gateway or caller that may route a service's requests.
type Router struct {
	Role, Name string
	// Via is the relay that it subscribes through, or empty for the control plane.
	Via string
	// Serving and Persisted are the versions of a gateway's active and on-disk route tables, or zero if
	// unknown.
	Serving, Persisted view.Version
	// View is the version of the service's endpoint list that it last acknowledged, or zero.
	View      view.Version
	Connected bool
	// SinceLastSeen is zero for a disconnected router that this leader has never seen.
	SinceLastSeen time.Duration
	State         SyncState
	// StatusText describes State for display.
	StatusText string
	// MayRoute lists the revisions outside the current traffic plan that it may still route to.
	MayRoute []string
	// RoutesUnknown is set if its route table is unknown, so that it may route to any revision.
	RoutesUnknown bool
	// Outage is the report that a caller sent on reconnecting, or nil.
	Outage *OutageReport
	// StaleUntil describes when the control plane will stop waiting for this router. It is empty if
	// there is no wait.
	StaleUntil string
}

// Status is a snapshot of the gateways and callers that may route one service's requests.
type Status struct {
	Service string
	// Published is the latest version of the service's endpoint list, or zero.
	Published view.Version
	Routers   []Router
	// Callers counts all connected callers, and Omitted those not listed in Routers.
	Callers, Omitted int
	// UnreachableRelays did not report their subscribers.
	UnreachableRelays []string
	// Deleting is true if an operator has deleted the service.
	Deleting bool
}
