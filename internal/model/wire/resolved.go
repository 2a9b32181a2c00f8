package wire

import (
	"fmt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

// ResolvedProto encodes a view as a ResolveResponse. The caller sets its source and age.
func ResolvedProto(v *view.Service) *pb.ResolveResponse {
	m := &pb.ResolveResponse{
		Service: v.Name, Version: VersionText(v.Version), Incarnation: v.Version.Incarnation,
		Deleted: v.Deleted, Empty: v.Empty, Zones: convert(v.Zones, zoneStatusProto), AllowedCallers: v.Callers, AnyZone: v.AnyZone,
		Shares: convert(v.Shares, shareProto), Tags: convert(v.Tags, tagProto),
		Protocol: string(v.Protocol), Owner: v.Owner, Labels: v.Labels, Region: v.Version.Region,
	}
	for i := range v.Endpoints {
		m.Endpoints = append(m.Endpoints, ResolvedEndpointProto(&v.Endpoints[i]))
	}
	return m
}

// VersionText formats v as EPOCH/COUNTER, or returns "" for the zero version.
func VersionText(v view.Version) string {
	if v.IsZero() {
		return ""
	}
	return fmt.Sprintf("%d/%d", v.Epoch, v.Counter)
}

// ResolvedEndpointProto encodes an endpoint for the resolve and agent APIs.
func ResolvedEndpointProto(e *view.Endpoint) *pb.ResolvedEndpoint {
	return &pb.ResolvedEndpoint{
		Instance: e.ID, Address: e.Address, Zone: e.Zone, Revision: e.Revision, Weight: clampUint32(e.Weight),
		Verdict: string(e.Verdict), HealthUnknown: e.HealthUnknown,
		Region: e.Region, RemovalReason: e.RemovalReason.String(),
	}
}
