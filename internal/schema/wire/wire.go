// Package wire converts model types to and from protobuf. XProto encodes a value and X decodes it. A
// round trip preserves the value, except that empty slices and maps become nil. Validating routes is
// left to the receiver.
package wire

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// EpochProto encodes an epoch. It returns nil for the zero epoch.
func EpochProto(e view.Epoch) *pb.Epoch {
	if e.IsZero() {
		return nil
	}
	return &pb.Epoch{Incarnation: e.Incarnation, Number: e.Number, Nonce: e.Nonce}
}

// Epoch decodes an epoch. It returns the zero epoch for nil.
func Epoch(p *pb.Epoch) view.Epoch {
	return view.Epoch{Incarnation: p.GetIncarnation(), Number: p.GetNumber(), Nonce: p.GetNonce()}
}

// VersionProto encodes a version. It returns nil for the zero version.
func VersionProto(v view.Version) *pb.Version {
	if v.IsZero() {
		return nil
	}
	return &pb.Version{Region: v.Region, Incarnation: v.Incarnation, Epoch: v.Epoch, Counter: v.Counter}
}

// Version decodes a version. It returns the zero version for nil.
func Version(p *pb.Version) view.Version {
	return view.Version{
		Region: p.GetRegion(), Incarnation: p.GetIncarnation(),
		Epoch: p.GetEpoch(), Counter: p.GetCounter(),
	}
}

// SnapshotRefProto encodes a reference to a route table or view. It returns nil for the zero version.
func SnapshotRefProto(v view.Version, digest string) *pb.SnapshotRef {
	if v.IsZero() {
		return nil
	}
	return &pb.SnapshotRef{Version: VersionProto(v), Digest: digest}
}

// RouteProto encodes a route, clamping its int fields to 32 bits.
func RouteProto(r routing.Route) *pb.Route {
	visibility, withPaths := r.EncodedVisibility()
	p := withUnknownFields(r.Unrecognized, &pb.Route{
		Service: r.Service, Sequence: r.Sequence, Deleted: r.Deleted,
		Hosts: r.Hosts, Rules: r.Rules, Limits: limitsProto(r.Limits),
		Visibility: pb.Visibility(visibility), ViewConcurrency: ClampInt32(r.ViewConcurrency), Tcp: TCPPortProto(r.TCP),
		Paths: r.Paths, VisibilityWithPaths: pb.Visibility(withPaths),
	})
	for _, s := range r.Revoked {
		p.Revoked = append(p.Revoked, withUnknownFields(s.Unrecognized, &pb.SlotRange{
			Revision: s.Revision, Start: ClampInt32(s.Start), End: ClampInt32(s.End),
		}))
	}
	for _, s := range r.Splits {
		p.Splits = append(p.Splits, withUnknownFields(s.Unrecognized, &pb.Split{
			Revision: s.Revision, Percent: ClampInt32(s.Percent), Group: s.Group,
			Allowed: s.Allowed, RevisionUids: s.RevisionUIDs, Tag: s.Tag, Hold: s.Hold, SessionsOnly: s.SessionsOnly, Baseline: s.Baseline,
			AssetsOnly: s.AssetsOnly,
		}))
	}
	return p
}

// TCPPortProto encodes a port, or returns nil if there is none.
func TCPPortProto(p routing.TCPPort) *pb.TCPPort {
	if p == (routing.TCPPort{}) {
		return nil
	}
	return withUnknownFields(p.Unrecognized, &pb.TCPPort{Number: ClampInt32(p.Number), Internal: p.Internal})
}

// TCPPort decodes a port. p may be nil.
func TCPPort(p *pb.TCPPort) routing.TCPPort {
	return routing.TCPPort{Number: int(p.GetNumber()), Internal: p.GetInternal(), Unrecognized: unknownFields(p)}
}

// Route decodes a route. The result shares slices with p, so p must not be modified afterwards.
func Route(p *pb.Route) routing.Route {
	r := routing.Route{
		Service: p.GetService(), Sequence: p.GetSequence(), Deleted: p.GetDeleted(), Rules: p.GetRules(),
		Hosts: NilIfEmpty(p.GetHosts()), Limits: decodeLimits(p.GetLimits()), Unrecognized: unknownFields(p),
		Visibility: routing.Visibility(p.GetVisibility()), ViewConcurrency: int(p.GetViewConcurrency()), TCP: TCPPort(p.GetTcp()),
	}
	if r.Paths = p.GetPaths(); r.Paths != "" {
		r.Visibility = routing.Visibility(p.GetVisibilityWithPaths())
	}
	for _, s := range p.GetRevoked() {
		r.Revoked = append(r.Revoked, routing.SlotRange{
			Revision: s.GetRevision(), Start: int(s.GetStart()), End: int(s.GetEnd()), Unrecognized: unknownFields(s),
		})
	}
	for _, s := range p.GetSplits() {
		r.Splits = append(r.Splits, routing.Split{
			Revision: s.GetRevision(), Percent: int(s.GetPercent()), Group: s.GetGroup(),
			Allowed: NilIfEmpty(s.GetAllowed()), RevisionUIDs: NilIfEmpty(s.GetRevisionUids()), Tag: s.GetTag(), Hold: s.GetHold(),
			SessionsOnly: s.GetSessionsOnly(), AssetsOnly: s.GetAssetsOnly(), Baseline: s.GetBaseline(), Unrecognized: unknownFields(s),
		})
	}
	return r
}

// ReparseRoute decodes the fields of a cached route that an older Fairlead saved as unknown bytes.
func ReparseRoute(r routing.Route) routing.Route {
	var p pb.Route
	if b, err := proto.Marshal(RouteProto(r)); err != nil || proto.Unmarshal(b, &p) != nil {
		return r
	}
	return Route(&p)
}

func limitsProto(l routing.Limits) *pb.Limits {
	if l == (routing.Limits{}) {
		return nil
	}
	return withUnknownFields(l.Unrecognized, &pb.Limits{
		MaxWaiting: ClampInt32(l.MaxWaiting), FirstByte: DurationProto(l.FirstByte),
		Drain: DurationProto(l.Drain), Idempotent: l.Idempotent,
	})
}

func decodeLimits(p *pb.Limits) routing.Limits {
	return routing.Limits{
		MaxWaiting: int(p.GetMaxWaiting()), FirstByte: p.GetFirstByte().AsDuration(),
		Drain: p.GetDrain().AsDuration(), Idempotent: p.GetIdempotent(), Unrecognized: unknownFields(p),
	}
}

// DeltaProto encodes a route table delta.
func DeltaProto(d routing.Delta) *pb.RouteDelta {
	return &pb.RouteDelta{
		Base: VersionProto(d.Base), To: VersionProto(d.To), Epoch: EpochProto(d.Epoch),
		Dropped: d.Dropped, Digest: d.Digest.String(),
		Changed: MapSlice(d.Changed, RouteProto),
	}
}

// Delta decodes a route table delta. It returns an error if the digest is malformed.
func Delta(p *pb.RouteDelta) (routing.Delta, error) {
	d := routing.Delta{
		Base: Version(p.GetBase()), To: Version(p.GetTo()), Epoch: Epoch(p.GetEpoch()),
		Dropped: NilIfEmpty(p.GetDropped()), Changed: MapSlice(p.GetChanged(), Route),
	}
	var err error
	if d.Digest, err = viewdiff.ParseDigest(p.GetDigest()); err != nil {
		return routing.Delta{}, fmt.Errorf("cannot decode the route update to version %s: %w", d.To, err)
	}
	return d, nil
}

// DurationProto encodes a duration. It returns nil for zero.
func DurationProto(d time.Duration) *durationpb.Duration {
	if d == 0 {
		return nil
	}
	return durationpb.New(d)
}

// OmitEmpty returns m, or nil if none of its fields is set.
func OmitEmpty[M proto.Message](m M) (result M) {
	if proto.Size(m) > 0 {
		result = m
	}
	return result
}

// ClampInt32 returns the int32 nearest to n.
func ClampInt32(n int) int32 { return int32(max(math.MinInt32, min(math.MaxInt32, n))) }

// NilIfEmpty returns s, or nil if s has no elements.
func NilIfEmpty(s []string) []string {
	if len(s) == 0 {
		return nil
	}
	return s
}

// SelfReportProto encodes a self-report. It returns nil for the zero report.
func SelfReportProto(w fleet.SelfReport) *pb.SelfReport {
	if w.Equal(fleet.SelfReport{}) {
		return nil
	}
	p := &pb.SelfReport{Unready: w.Unready, Draining: w.Draining}
	for _, d := range w.Dependencies {
		p.Dependencies = append(p.Dependencies, &pb.DependencyReport{Name: d.Name, Degraded: uint32(max(d.Degraded, 0)), Detail: d.Detail})
	}
	return p
}

// SelfReport decodes a self-report, dropping its dependencies if they are invalid. It returns the
// zero report for nil.
func SelfReport(p *pb.SelfReport) fleet.SelfReport {
	w := fleet.SelfReport{Unready: p.GetUnready(), Draining: p.GetDraining()}
	for _, d := range p.GetDependencies() {
		w.Dependencies = append(w.Dependencies, fleet.DependencyReport{Name: d.GetName(), Degraded: int(min(d.GetDegraded(), 1<<20)), Detail: d.GetDetail()})
	}
	if w.Validate() != nil {
		w.Dependencies = nil
	}
	return w
}
