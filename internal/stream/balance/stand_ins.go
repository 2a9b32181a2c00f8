package balance

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// WithoutFeedback returns the view for clients that neither retry nor report a failed connection, as those of DNS and
// Consul's API. They would notice no pod's departure in time, so a degraded view gives them its stand-ins at once.
func WithoutFeedback(v *view.Service) *view.Service {
	return v.WithStandIns(func(e view.Endpoint) bool { return e.Verdict.InRotation() })
}

// WithoutFeedbackOrPorts is like [WithoutFeedback] for clients that learn only IP addresses, and know the pods' port.
func WithoutFeedbackOrPorts(v *view.Service) *view.Service {
	mapsPort := func(e view.Endpoint) bool { return e.Metadata.Decode().Service.MapsPort }
	v = withoutStandIns(v, mapsPort)
	return v.WithStandIns(func(e view.Endpoint) bool { return e.Verdict.InRotation() && !mapsPort(e) })
}

// WithoutStandIns returns the view for clients that need particular pods, such as those of one zone.
func WithoutStandIns(v *view.Service) *view.Service {
	return withoutStandIns(v, func(view.Endpoint) bool { return true })
}

func withoutStandIns(v *view.Service, selected func(view.Endpoint) bool) *view.Service {
	if v == nil || !v.Degraded() {
		return v
	}
	out := *v
	out.Endpoints = slices.DeleteFunc(slices.Clone(v.Endpoints), func(e view.Endpoint) bool { return e.IsStandIn() && selected(e) })
	out.Standby, out.Sum = withoutStandIns(v.Standby, selected), [2]uint64{}
	return &out
}
