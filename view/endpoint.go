package view

// Endpoint is an instance as its clients see it.
type Endpoint struct {
	// ID identifies one process and is never reused.
	ID       string `json:"id"`
	Revision string `json:"revision,omitempty"`
	// Address is host:port or a URL.
	Address string `json:"address"`
	Region  string `json:"region,omitempty"`
	Zone    string `json:"zone,omitempty"`
	// Weight is in thousandths and includes slow start. Zero means out of rotation.
	Weight int `json:"weight"`
	// Verdict is the endpoint's health. An unhealthy endpoint keeps its weight if too few would remain.
	Verdict Verdict `json:"verdict"`
	// RemovalReason is set if Weight is zero.
	RemovalReason RemovalReason `json:"removalReason,omitempty"`
	// HealthUnknown is set if the endpoint has neither probes nor self-reports.
	HealthUnknown bool `json:"healthUnknown,omitempty"`

	Unrecognized RawFields `json:"unrecognized,omitempty"`
}

// FullWeight is the weight of a healthy endpoint that has completed slow start.
const FullWeight = 1000

// InRotation reports whether the endpoint may receive requests, that is, has a positive weight.
func (e Endpoint) InRotation() bool { return e.Weight > 0 }

// Verdict is the control plane's assessment of an endpoint's health. A newer server may send
// values that are not listed here.
type Verdict string

const (
	Eligible   Verdict = "eligible"
	Degraded   Verdict = "degraded"
	Ineligible Verdict = "ineligible"
	Unknown    Verdict = "unknown" // there is no recent evidence, which is not a failure
)

// InRotation reports whether an endpoint with this verdict may receive requests.
func (v Verdict) InRotation() bool { return v != Ineligible }

// RemovalReason is why an endpoint left rotation. After a health or override removal the endpoint
// stays in the view with weight 0. After a source or planned removal it is no longer listed.
type RemovalReason int32

const (
	RemovedByHealth   RemovalReason = iota + 1 // it failed its health contract
	RemovedBySource                            // its source reported that it no longer exists
	RemovedByPlan                              // it is stopping, or its revision is not routed
	RemovedByOverride                          // an operator took it out of rotation
)

// String returns the reason's name, or "" if it is unspecified or unrecognized.
func (r RemovalReason) String() string {
	if r < RemovedByHealth || r > RemovedByOverride {
		return ""
	}
	return [...]string{"health", "source", "planned", "override"}[r-1]
}

// Removal records why an endpoint is no longer listed. Reason is zero if the removal is older
// than the history that the server retains.
type Removal struct {
	ID     string
	Reason RemovalReason
}
