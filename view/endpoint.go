package view

import "strings"

// Endpoint is an instance as its clients see it.
type Endpoint struct {
	// ID identifies one process and is never reused.
	ID string `json:"id"`
	// Revision is SOURCE or SOURCE/REVISION for an instance of a source that the service lists, unless it
	// is deployed.
	Revision string `json:"revision,omitempty"`
	// Address is host:port or a URL. See also [Endpoint.Origin].
	Address string `json:"address"`
	Region  string `json:"region,omitempty"`
	Zone    string `json:"zone,omitempty"`
	// Weight is the endpoint's relative share of requests, where [FullWeight] is normal. It is lower
	// while traffic to the endpoint ramps up. Zero means that it receives no requests.
	Weight int `json:"weight"`
	// Verdict is the endpoint's health. If too few endpoints are healthy, the unhealthy ones keep a
	// positive Weight and still receive requests.
	Verdict Verdict `json:"verdict"`
	// RemovalReason explains why Weight is zero. It is unset otherwise, except that a client that keeps the last
	// endpoints of a deployed service marks those that have exited with [RemovedBySource].
	RemovalReason RemovalReason `json:"removalReason,omitempty"`
	// HealthUnknown is set if the endpoint has neither probes nor self-reports.
	HealthUnknown bool `json:"healthUnknown,omitempty"`
	// MTLS is set if clients must use mutual TLS, and accept only the service's identity.
	MTLS bool `json:"mtls,omitempty"`
	// Capped is set while traffic shifts back to the endpoint's zone, or if several signals agree that
	// it fails. Weight is then an upper limit, however idle the endpoint is. Clients that cannot follow
	// weights should use other endpoints.
	Capped bool `json:"capped,omitempty"`
	// Ephemeral is set if Address passes to other workloads when the instance stops, as that of a pod
	// does. Once it has refused a connection, only a current view can vouch for it.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Stopped is set if the instance is stopping or has exited during an exclusive handover. The endpoint
	// keeps its weight, because the successor may take over Address, or the stop may not happen.
	Stopped bool `json:"stopped,omitempty"`
	// Metadata holds the DNS name, further ports and tags, if the endpoint has any.
	Metadata EncodedMetadata `json:"metadata,omitempty"`
	// FailingRoutes has the names for which [Endpoint.FailsRoute] is true, sorted and separated by commas.
	FailingRoutes string `json:"failingRoutes,omitempty"`

	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// FullWeight is the weight of a healthy endpoint whose traffic has finished ramping up.
const FullWeight = 1000

// InRotation reports whether the endpoint may receive requests, that is, has a positive weight.
func (e Endpoint) InRotation() bool { return e.Weight > 0 }

// FailsRoute reports whether the requests of the named routing rule should go to other endpoints.
func (e Endpoint) FailsRoute(name string) bool {
	for failing := range strings.SplitSeq(e.FailingRoutes, ",") {
		if failing == name {
			return name != ""
		}
	}
	return false
}

// IsLastResort reports whether the endpoint is out of rotation only because its zone is evacuated.
// Clients may use it if no other endpoint works.
func (e Endpoint) IsLastResort() bool {
	return e.RemovalReason == RemovedByEvacuation && e.Verdict.InRotation()
}

// IsForbidden reports whether clients must not use the endpoint even if no other works.
func (e Endpoint) IsForbidden() bool {
	return e.RemovalReason == RemovedByOverride || e.RemovalReason == RemovedAsStandby
}

// ActivatorPrefix starts the ID of an activator.
const ActivatorPrefix = "activator/"

// IsActivator reports whether the endpoint is a gateway that stands in for a service's instances. It
// either holds each request until a service that is scaled to zero has started, or chooses a region
// for it. The request's Host header must be [TAG---]SERVICE.fairlead.internal. If MTLS is set, so must the
// TLS server name, and the endpoint presents a gateway's identity instead of the service's.
func (e Endpoint) IsActivator() bool { return strings.HasPrefix(e.ID, ActivatorPrefix) }

// MTLSScheme precedes the IP:port address of a gateway listener that requires mutual TLS.
const MTLSScheme = "mtls://"

// Activator returns the endpoint at which a gateway listener stands in for a revision.
func Activator(listener, revision, region string) Endpoint {
	address, mtls := strings.CutPrefix(listener, MTLSScheme)
	return Endpoint{
		ID: ActivatorPrefix + revision + "/" + address, Revision: revision, Address: address, MTLS: mtls,
		Region: region, Weight: FullWeight, Verdict: Eligible,
	}
}

// RequireMTLS reports whether the addresses of gateway listeners have the [MTLSScheme]. All or none do.
func RequireMTLS(listeners []string) bool {
	return len(listeners) > 0 && strings.HasPrefix(listeners[0], MTLSScheme)
}

// Verdict is the control plane's assessment of an endpoint's health. A newer server may send
// values that are not listed here.
type Verdict string

const (
	Eligible   Verdict = "eligible"   // healthy; receives requests
	Degraded   Verdict = "degraded"   // impaired or recovering; receives fewer requests
	Ineligible Verdict = "ineligible" // should receive no requests
	Unknown    Verdict = "unknown"    // there is no recent evidence, which is not a failure
)

// InRotation reports whether the verdict allows requests, which every verdict but Ineligible does.
func (v Verdict) InRotation() bool { return v != Ineligible }

// RemovalReason is why an endpoint stopped receiving requests. With RemovedBySource or RemovedByPlan
// it is no longer listed. Otherwise it stays in Service.Endpoints with weight 0.
type RemovalReason int32

const (
	RemovedByHealth     RemovalReason = iota + 1 // it was judged unhealthy
	RemovedBySource                              // its source no longer lists it
	RemovedByPlan                                // it is stopping, or its revision is not routed
	RemovedByOverride                            // an operator took it out of rotation
	RemovedByEvacuation                          // its zone is evacuated
	RemovedAsStandby                             // it is not ready, and the service follows readiness
)

// String returns the reason's name, or "" if it is unspecified or unrecognized.
func (r RemovalReason) String() string {
	if r < RemovedByHealth || r > RemovedAsStandby {
		return ""
	}
	return [...]string{"health", "source", "planned", "override", "evacuation", "standby"}[r-1]
}

// Removal records why the endpoint with this ID was dropped from a service's endpoint list. Reason is
// zero if the removal is older than the history that the server retains.
type Removal struct {
	ID     string
	Reason RemovalReason
}
