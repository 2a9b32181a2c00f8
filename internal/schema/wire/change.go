package wire

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// ChangeProto encodes a view change. It omits the change's epoch if that equals handshakeEpoch, which
// the receiver already has.
func ChangeProto(c viewdiff.Change, handshakeEpoch view.Epoch) *pb.ViewChange {
	p := &pb.ViewChange{
		Service: c.Service, BaseEpoch: c.Base.Epoch, BaseCounter: c.Base.Counter, Counter: c.To.Counter,
		Deleted: c.Deleted, Empty: c.Empty, Shed: c.Shed, Kind: uint32(c.Kind),
		Put: MapSlice(c.Put, endpointProto), Removed: MapSlice(c.Removed, removalProto),
		Zones: MapSlice(c.Zones, zoneStatusProto), ZonesUnchanged: c.SameZones, Digest: c.Digest.Bytes(),
	}
	if c.Epoch != handshakeEpoch {
		p.Epoch = EpochProto(c.Epoch)
	}
	if a := c.Attributes; a != nil {
		allowed, withPaths := viewdiff.SwapCallers(a.CallerPaths, a.Callers, a.CallersOnAllPaths)
		p.Attributes = withUnknownFields(a.Unrecognized, &pb.ViewAttributes{
			Protocol: string(a.Protocol), Owner: a.Owner, Labels: a.Labels,
			AllowedCallers: allowed, CallerPaths: a.CallerPaths, CallersWithPaths: withPaths, AnyZone: a.AnyZone, GuardFloor: int32(a.GuardFloor),
			Tags: MapSlice(a.Tags, tagProto), Shares: MapSlice(a.Shares, shareProto),
			Deployed: a.Deployed, Gateways: a.Gateways, ScaledToZero: a.ScaledToZero, Revoked: a.Revoked,
			Failover: FailoverProto(&a.Failover), FailureCodes: failureCodesProto(a.FailureCodes), Slow: slowThresholdProto(a.Slow),
			Unconfirmed: a.Unconfirmed, Ports: MapSlice(a.Ports, portProto), Aliases: a.Aliases, ConsulTags: a.ConsulTags,
			Protocols: MapSlice(a.Protocols, revisionProtocolProto), DrainSeconds: clampUint32(a.DrainSeconds),
			Directory: MapSlice(a.Directory, directoryEntryProto), ServicePort: clampUint32(a.ServicePort),
			Concurrency: clampUint32(a.Concurrency), TimeoutMillis: clampUint32(a.TimeoutMillis), Idempotent: a.Idempotent,
			Rules: a.Rules, SessionAffinity: a.SessionAffinity, Application: a.Application, Claimant: a.Claimant,
			FurtherPorts: a.FurtherPorts, AllPorts: a.AllPorts, Compression: a.Compression, StreamRequests: a.StreamRequests,
			NoRehearsal: a.NoRehearsal, NoRescue: a.NoRescue, TemplateTrial: templateTrialProto(a.TemplateTrial),
		})
	}
	return p
}

// Change decodes a view change, given the region and leader epoch from the stream's handshake.
func Change(p *pb.ViewChange, region string, e view.Epoch) (viewdiff.Change, error) {
	if n := len(p.GetDigest()); n != 16 {
		return viewdiff.Change{}, fmt.Errorf("cannot decode a view change for %s: digest has %d bytes, expected 16", p.GetService(), n)
	}
	if p.Epoch != nil {
		e = Epoch(p.Epoch)
	}
	c := viewdiff.Change{
		Service: p.Service, Epoch: e, Digest: viewdiff.DigestFromBytes([16]byte(p.Digest)),
		To:      view.Version{Region: region, Incarnation: e.Incarnation, Epoch: e.Number, Counter: p.Counter},
		Deleted: p.Deleted, Empty: p.Empty, Shed: p.Shed, Kind: viewdiff.ChangeKind(p.Kind),
		Put: decodeEndpoints(p.Put), Removed: MapSlice(p.Removed, decodeRemoval),
		Zones: MapSlice(p.Zones, decodeZoneStatus), SameZones: p.ZonesUnchanged,
	}
	if p.BaseCounter != 0 {
		c.Base = view.Version{Region: region, Incarnation: e.Incarnation, Epoch: p.BaseEpoch, Counter: p.BaseCounter}
	}
	if a := p.Attributes; a != nil {
		callers, onAllPaths := viewdiff.SwapCallers(a.CallerPaths, a.AllowedCallers, a.CallersWithPaths)
		c.Attributes = &view.Attributes{
			Protocol: view.Protocol(a.Protocol), Owner: a.Owner, Labels: a.Labels,
			Callers: callers, CallerPaths: a.CallerPaths, CallersOnAllPaths: onAllPaths, AnyZone: a.AnyZone, GuardFloor: view.GuardFloor(a.GuardFloor),
			Tags: MapSlice(a.Tags, decodeTag), Shares: MapSlice(a.Shares, decodeShare),
			Deployed: a.Deployed, Gateways: a.Gateways, ScaledToZero: a.ScaledToZero, Revoked: a.Revoked,
			Failover:     Failover(a.Failover),
			FailureCodes: decodeFailureCodes(a.FailureCodes), Slow: decodeSlowThreshold(a.Slow),
			Unconfirmed: a.Unconfirmed, Ports: MapSlice(a.Ports, decodePort), Aliases: a.Aliases, ConsulTags: a.ConsulTags,
			Protocols: MapSlice(a.Protocols, decodeRevisionProtocol), DrainSeconds: int(a.DrainSeconds),
			ServicePort: int(a.ServicePort), Concurrency: int(a.Concurrency), TimeoutMillis: int(a.TimeoutMillis), Idempotent: a.Idempotent,
			Rules: a.Rules, SessionAffinity: a.SessionAffinity, Application: a.Application, Claimant: a.Claimant,
			FurtherPorts: a.FurtherPorts, AllPorts: a.AllPorts, Compression: a.Compression, StreamRequests: a.StreamRequests,
			NoRehearsal: a.NoRehearsal, NoRescue: a.NoRescue, TemplateTrial: decodeTemplateTrial(a.TemplateTrial),
			Directory: MapSlice(a.Directory, decodeDirectoryEntry), Unrecognized: unknownFields(a),
		}
	}
	return c, nil
}

func endpointProto(e view.Endpoint) *pb.Endpoint {
	return withUnknownFields(e.Unrecognized, &pb.Endpoint{
		Id: e.ID, Revision: e.Revision, Address: e.Address, Region: e.Region, Zone: e.Zone,
		Weight: clampUint32(e.Weight), Verdict: pb.Verdict(viewdiff.VerdictNumber(e.Verdict)),
		HealthUnknown: e.HealthUnknown, RemovalReason: pb.RemovalReason(e.RemovalReason), Mtls: e.MTLS, Capped: e.Capped,
		Ephemeral: e.Ephemeral, Stopped: e.Stopped, Metadata: string(e.Metadata), FailingRoutes: e.FailingRoutes,
	})
}

// decodeEndpoints shares the strings that endpoints have in common, because clients keep them in memory.
func decodeEndpoints(list []*pb.Endpoint) []view.Endpoint {
	seen := map[string]string{}
	share := func(s string) string {
		if first, ok := seen[s]; ok {
			return first
		}
		seen[s] = s
		return s
	}
	return MapSlice(list, func(p *pb.Endpoint) view.Endpoint {
		e := decodeEndpoint(p)
		e.Revision, e.Region, e.Zone = share(e.Revision), share(e.Region), share(e.Zone)
		e.Metadata = view.EncodedMetadata(share(p.Metadata))
		return e
	})
}

func decodeEndpoint(p *pb.Endpoint) view.Endpoint {
	return view.Endpoint{
		ID: p.Id, Revision: p.Revision, Address: p.Address, Region: p.Region, Zone: p.Zone,
		Weight: int(p.Weight), Verdict: viewdiff.VerdictOf(int32(p.Verdict)), Unrecognized: unknownFields(p),
		HealthUnknown: p.HealthUnknown, RemovalReason: view.RemovalReason(p.RemovalReason), MTLS: p.Mtls, Capped: p.Capped,
		Ephemeral: p.Ephemeral, Stopped: p.Stopped, Metadata: view.EncodedMetadata(p.Metadata), FailingRoutes: p.FailingRoutes,
	}
}

func templateTrialProto(t view.TemplateTrial) *pb.TemplateTrial {
	if t == (view.TemplateTrial{}) {
		return nil
	}
	return withUnknownFields(t.Unrecognized, &pb.TemplateTrial{Revision: t.Revision, Baseline: t.Baseline})
}

func decodeTemplateTrial(p *pb.TemplateTrial) view.TemplateTrial {
	if p == nil {
		return view.TemplateTrial{}
	}
	return view.TemplateTrial{Revision: p.Revision, Baseline: p.Baseline, Unrecognized: unknownFields(p)}
}

func removalProto(r view.Removal) *pb.EndpointRemoval {
	return &pb.EndpointRemoval{Id: r.ID, Reason: pb.RemovalReason(r.Reason)}
}

func decodeRemoval(p *pb.EndpointRemoval) view.Removal {
	return view.Removal{ID: p.Id, Reason: view.RemovalReason(p.Reason)}
}

func zoneStatusProto(m view.ZoneStatus) *pb.ZoneStatus {
	return withUnknownFields(m.Unrecognized, &pb.ZoneStatus{
		Group: m.Group, Zone: m.Zone, DegradedConfidence: m.DegradedConfidence,
		Counted: clampUint32(m.Counted), InRotation: clampUint32(m.InRotation),
	})
}

func decodeZoneStatus(p *pb.ZoneStatus) view.ZoneStatus {
	return view.ZoneStatus{
		Group: p.Group, Zone: p.Zone, DegradedConfidence: p.DegradedConfidence,
		Counted: int(p.Counted), InRotation: int(p.InRotation), Unrecognized: unknownFields(p),
	}
}

func tagProto(t view.Tag) *pb.RouteTag {
	return withUnknownFields(t.Unrecognized, &pb.RouteTag{Name: t.Name, Revisions: t.Revisions})
}

func decodeTag(p *pb.RouteTag) view.Tag {
	return view.Tag{Name: p.Name, Revisions: p.Revisions, Unrecognized: unknownFields(p)}
}

func shareProto(s view.Share) *pb.RouteShare {
	return withUnknownFields(s.Unrecognized, &pb.RouteShare{
		Percent: clampUint32(s.Percent), Revisions: s.Revisions, Source: s.Source, SessionsOnly: s.SessionsOnly, Baseline: s.Baseline,
		AssetsOnly: s.AssetsOnly,
	})
}

func decodeShare(p *pb.RouteShare) view.Share {
	return view.Share{
		Percent: int(min(p.Percent, 100)), Revisions: p.Revisions, Source: p.Source, SessionsOnly: p.SessionsOnly, Baseline: p.Baseline,
		AssetsOnly: p.AssetsOnly, Unrecognized: unknownFields(p),
	}
}

func portProto(p view.Port) *pb.ViewPort {
	return withUnknownFields(p.Unrecognized, &pb.ViewPort{Name: p.Name, Number: clampUint32(p.Number), Protocol: string(p.Protocol)})
}

func decodePort(p *pb.ViewPort) view.Port {
	return view.Port{Name: p.Name, Number: int(p.Number), Protocol: view.Protocol(p.Protocol), Unrecognized: unknownFields(p)}
}

func revisionProtocolProto(p view.RevisionProtocol) *pb.RevisionProtocol {
	return withUnknownFields(p.Unrecognized, &pb.RevisionProtocol{Revision: p.Revision, Protocol: string(p.Protocol)})
}

func decodeRevisionProtocol(p *pb.RevisionProtocol) view.RevisionProtocol {
	return view.RevisionProtocol{Revision: p.Revision, Protocol: view.Protocol(p.Protocol), Unrecognized: unknownFields(p)}
}

func directoryEntryProto(e view.DirectoryEntry) *pb.DirectoryEntry {
	allowed, withPaths := viewdiff.SwapCallers(e.CallerPaths, e.Callers, e.CallersOnAllPaths)
	return withUnknownFields(e.Unrecognized, &pb.DirectoryEntry{
		Name: e.Name, Aliases: e.Aliases, Tags: e.Tags, AllowedCallers: allowed, Application: e.Application, Claimant: e.Claimant,
		CallerPaths: e.CallerPaths, CallersWithPaths: withPaths,
	})
}

func decodeDirectoryEntry(p *pb.DirectoryEntry) view.DirectoryEntry {
	callers, onAllPaths := viewdiff.SwapCallers(p.CallerPaths, p.AllowedCallers, p.CallersWithPaths)
	return view.DirectoryEntry{
		Name: p.Name, Aliases: p.Aliases, Tags: p.Tags, Callers: callers, Application: p.Application, Claimant: p.Claimant,
		CallerPaths: p.CallerPaths, CallersOnAllPaths: onAllPaths, Unrecognized: unknownFields(p),
	}
}

// FailoverProto encodes f. It returns nil if f has neither regions nor gateways.
func FailoverProto(f *view.Failover) *pb.ViewFailover {
	if !f.Enabled() && len(f.Gateways) == 0 {
		return nil
	}
	return withUnknownFields(f.Unrecognized, &pb.ViewFailover{
		MaxSpillPercent: clampUint32(f.MaxSpillPercent), Gateways: f.Gateways,
		Regions: MapSlice(f.Regions, func(r view.RegionStatus) *pb.RegionStatus {
			return withUnknownFields(r.Unrecognized, &pb.RegionStatus{
				Name: r.Name, HealthyPercent: clampUint32(r.HealthyPercent), AdmitPercent: clampUint32(r.AdmitPercent),
				SignalSequence: r.SignalSequence,
			})
		}),
	})
}

// Failover is the inverse of [FailoverProto].
func Failover(p *pb.ViewFailover) view.Failover {
	if p == nil {
		return view.Failover{}
	}
	return view.Failover{
		MaxSpillPercent: int(min(p.MaxSpillPercent, 100)), Gateways: p.Gateways, Unrecognized: unknownFields(p),
		Regions: MapSlice(p.Regions, func(r *pb.RegionStatus) view.RegionStatus {
			return view.RegionStatus{
				Name: r.Name, HealthyPercent: int(min(r.HealthyPercent, 100)), AdmitPercent: int(min(r.AdmitPercent, 100)),
				SignalSequence: r.SignalSequence, Unrecognized: unknownFields(r),
			}
		}),
	}
}

func failureCodesProto(f view.FailureCodes) *pb.ViewFailureCodes {
	if len(f.HTTP)+len(f.GRPC) == 0 && f.Unrecognized == "" {
		return nil
	}
	return withUnknownFields(f.Unrecognized, &pb.ViewFailureCodes{Http: f.HTTP, Grpc: f.GRPC})
}

func decodeFailureCodes(p *pb.ViewFailureCodes) view.FailureCodes {
	return view.FailureCodes{HTTP: p.GetHttp(), GRPC: p.GetGrpc(), Unrecognized: unknownFields(p)}
}

func slowThresholdProto(t view.SlowThreshold) *pb.ViewSlowThreshold {
	if t == (view.SlowThreshold{}) {
		return nil
	}
	return withUnknownFields(t.Unrecognized, &pb.ViewSlowThreshold{Disabled: t.Disabled, RatioPercent: t.RatioPercent, FloorMillis: t.FloorMillis})
}

func decodeSlowThreshold(p *pb.ViewSlowThreshold) view.SlowThreshold {
	return view.SlowThreshold{
		Disabled: p.GetDisabled(), RatioPercent: p.GetRatioPercent(), FloorMillis: p.GetFloorMillis(), Unrecognized: unknownFields(p),
	}
}

// unknownFields returns the fields of m that this program does not recognize.
func unknownFields(m proto.Message) view.RawFields {
	return view.RawFields(m.ProtoReflect().GetUnknown())
}

func withUnknownFields[M proto.Message](f view.RawFields, m M) M {
	if f != "" {
		m.ProtoReflect().SetUnknown([]byte(f))
	}
	return m
}

// MapSlice applies f to each item. It returns nil if there are none.
func MapSlice[A, B any](items []A, f func(A) B) []B {
	out := slices.Grow([]B(nil), len(items))
	for i := range items {
		out = append(out, f(items[i]))
	}
	return out
}

func clampUint32(n int) uint32 { return uint32(max(0, min(math.MaxUint32, n))) }

// ResolvedProto encodes a view as a ResolveResponse. The caller fills in where the view came from and
// how old it is.
func ResolvedProto(v *view.Service) *pb.ResolveResponse {
	m := &pb.ResolveResponse{
		Service: v.Name, Version: VersionText(v.Version), Incarnation: v.Version.Incarnation,
		Deleted: v.Deleted, Empty: v.Empty, Zones: MapSlice(v.Zones, zoneStatusProto), AllowedCallers: v.Callers, AnyZone: v.AnyZone,
		Shares: MapSlice(v.Shares, shareProto), Tags: MapSlice(v.Tags, tagProto),
		Protocol: string(v.Protocol), Owner: v.Owner, Labels: v.Labels, Region: v.Version.Region,
		FailureCodes: failureCodesProto(v.FailureCodes), Slow: slowThresholdProto(v.Slow),
		Ports: MapSlice(v.Ports, portProto), Aliases: v.Aliases, Degraded: v.Degraded(),
	}
	for i := range v.Endpoints {
		e := resolvedEndpointProto(&v.Endpoints[i])
		if p := v.ProtocolOf(e.Revision); p != v.ProtocolOf("") {
			e.Protocol = string(p)
		}
		e.Standby = v.Standby != nil && !v.Endpoints[i].IsActivator()
		m.Endpoints = append(m.Endpoints, e)
	}
	if f := FailoverProto(&v.Failover); v.Failover.Enabled() {
		m.FailoverGateways = f.GetGateways()
		for i, share := range federation.Shares(&v.Failover) {
			m.RegionShares = append(m.RegionShares, &pb.RegionShare{Region: f.GetRegions()[i], Share: share})
		}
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

func resolvedEndpointProto(e *view.Endpoint) *pb.ResolvedEndpoint {
	metadata, ports := e.Metadata.Decode(), map[string]int32{}
	for name, number := range metadata.Ports {
		ports[name] = ClampInt32(number)
	}
	return &pb.ResolvedEndpoint{
		HostName: metadata.HostName, Ports: ports, FailingRoutes: strings.FieldsFunc(e.FailingRoutes, func(r rune) bool { return r == ',' }),
		Instance: e.ID, Address: e.Address, Zone: e.Zone, Revision: e.Revision, Weight: clampUint32(e.Weight),
		Verdict: string(e.Verdict), HealthUnknown: e.HealthUnknown,
		Region: e.Region, RemovalReason: e.RemovalReason.String(), Mtls: e.MTLS, Stopped: e.Stopped,
	}
}
