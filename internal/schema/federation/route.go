package federation

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

// Route returns the view by which a client that calls instances directly routes, given the published
// view and a signal that may be newer. It returns v itself, which may be nil, if nothing changes.
//
// While some requests go to another region, the local gateways receive all of them, as activators.
// The instances stay listed, for tags and as standby; see [view.Service.Standby].
func Route(v *view.Service, signal Signal) *view.Service {
	if v == nil || !v.Failover.Enabled() || v.Deleted {
		return v
	}
	f := v.Failover
	f.Regions = slices.Clone(f.Regions)
	if applySignal(f.Regions, signal); !slices.Equal(f.Regions, v.Failover.Regions) {
		updated := *v
		updated.Failover, updated.Sum = f, [2]uint64{}
		v = &updated
	}
	if !leavesRegion(&f) {
		return v
	}
	return ThroughGateways(v)
}

// ThroughGateways returns v with all of its traffic assigned to the gateways of its Failover attribute, if it has any.
func ThroughGateways(v *view.Service) *view.Service {
	f, region := &v.Failover, v.Version.Region
	// The endpoints of a service that is scaled to zero are gateways already.
	if len(f.Gateways) == 0 || v.ScaledToZero || v.Standby != nil {
		return v
	} else if f.Enabled() {
		region = f.Regions[0].Name
	}
	if !view.RequireMTLS(f.Gateways) && slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.MTLS }) {
		return v // the list of gateways has yet to follow a change of the service
	}
	out := *v
	out.Standby, out.Empty, out.Sum = v, false, [2]uint64{}
	out.Shares = []view.Share{{Percent: 100, Revisions: []string{view.FailoverRevision}}}
	for _, s := range v.Shares {
		out.Shares = append(out.Shares, view.Share{Revisions: s.Revisions})
	}
	out.Endpoints = slices.Clip(v.Endpoints)
	for _, address := range f.Gateways {
		out.Endpoints = append(out.Endpoints, view.Activator(address, view.FailoverRevision, region))
	}
	slices.SortFunc(out.Endpoints, func(a, b view.Endpoint) int { return cmp.Compare(a.ID, b.ID) })
	return &out
}

// SetServing promotes e if it is a standby, or makes it one if it is in rotation. It reports whether e changed.
func SetServing(e *view.Endpoint, serves bool) bool {
	switch {
	case serves && e.RemovalReason == view.RemovedAsStandby:
		e.Weight, e.Verdict, e.RemovalReason = view.FullWeight, view.Eligible, 0
	case !serves && e.InRotation():
		e.Weight, e.Verdict, e.RemovalReason, e.Capped = 0, view.Ineligible, view.RemovedAsStandby, false
	default:
		return false
	}
	return true
}

func leavesRegion(f *view.Failover) bool {
	return slices.ContainsFunc(Plan(f, Signal{}).Peers, func(p PeerShare) bool { return p.Share > 0 })
}

const gatewayPrefix = view.ActivatorPrefix + view.FailoverRevision + "/"

// IsGateway reports whether id names one of the endpoints that [Route] adds.
func IsGateway(id string) bool { return strings.HasPrefix(id, gatewayPrefix) }
