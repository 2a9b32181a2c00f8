package wire

import (
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// ChangeProto encodes a change. Its epoch is omitted if it equals that of the stream's welcome.
func ChangeProto(c viewdiff.Change, welcome view.Epoch) *pb.ViewChange {
	p := &pb.ViewChange{
		Service: c.Service, BaseEpoch: c.Base.Epoch, BaseCounter: c.Base.Counter, Counter: c.To.Counter,
		Deleted: c.Deleted, Empty: c.Empty, Shed: c.Shed, Nature: uint32(c.Nature),
		Put: convert(c.Put, endpointProto), Gone: convert(c.Gone, removalProto),
		Marks: convert(c.Marks, markProto), SameMarks: c.SameMarks, Digest: c.Digest.Bytes(),
	}
	if c.Epoch != welcome {
		p.Epoch = EpochProto(c.Epoch)
	}
	if a := c.Attributes; a != nil {
		p.Attributes = withRaw(a.Unrecognized, &pb.ViewAttributes{
			Protocol: string(a.Protocol), Owner: a.Owner, Labels: a.Labels,
			AllowedCallers: a.Callers, AnyZone: a.AnyZone, GuardFloor: int32(a.GuardFloor),
			Tags: convert(a.Tags, tagProto), Shares: convert(a.Shares, shareProto),
		})
	}
	return p
}

// Change decodes a change, given the region and epoch of the stream's welcome.
func Change(p *pb.ViewChange, region string, e view.Epoch) (viewdiff.Change, error) {
	if n := len(p.GetDigest()); n != 16 {
		return viewdiff.Change{}, fmt.Errorf("cannot read a change to %s: its digest has %d bytes", p.GetService(), n)
	}
	if p.Epoch != nil {
		e = Epoch(p.Epoch)
	}
	c := viewdiff.Change{
		Service: p.Service, Epoch: e, Digest: viewdiff.DigestFromBytes([16]byte(p.Digest)),
		To:      view.Version{Region: region, Incarnation: e.Incarnation, Epoch: e.Number, Counter: p.Counter},
		Deleted: p.Deleted, Empty: p.Empty, Shed: p.Shed, Nature: viewdiff.ChangeKind(p.Nature),
		Put: convert(p.Put, endpoint), Gone: convert(p.Gone, removal),
		Marks: convert(p.Marks, mark), SameMarks: p.SameMarks,
	}
	if p.BaseCounter != 0 {
		c.Base = view.Version{Region: region, Incarnation: e.Incarnation, Epoch: p.BaseEpoch, Counter: p.BaseCounter}
	}
	if a := p.Attributes; a != nil {
		c.Attributes = &view.Attributes{
			Protocol: view.Protocol(a.Protocol), Owner: a.Owner, Labels: a.Labels,
			Callers: a.AllowedCallers, AnyZone: a.AnyZone, GuardFloor: view.GuardFloor(a.GuardFloor),
			Tags: convert(a.Tags, tag), Shares: convert(a.Shares, share), Unrecognized: raw(a),
		}
	}
	return c, nil
}

func endpointProto(e view.Endpoint) *pb.Endpoint {
	return withRaw(e.Unrecognized, &pb.Endpoint{
		Id: e.ID, Revision: e.Revision, Address: e.Address, Region: e.Region, Zone: e.Zone,
		Weight: count(e.Weight), Verdict: pb.Verdict(viewdiff.VerdictNumber(e.Verdict)),
		HealthUnknown: e.HealthUnknown, RemovalReason: pb.RemovalReason(e.RemovalReason),
	})
}

func endpoint(p *pb.Endpoint) view.Endpoint {
	return view.Endpoint{
		ID: p.Id, Revision: p.Revision, Address: p.Address, Region: p.Region, Zone: p.Zone,
		Weight: int(p.Weight), Verdict: viewdiff.VerdictOf(int32(p.Verdict)), Unrecognized: raw(p),
		HealthUnknown: p.HealthUnknown, RemovalReason: view.RemovalReason(p.RemovalReason),
	}
}

func removalProto(r view.Removal) *pb.EndpointRemoval {
	return &pb.EndpointRemoval{Id: r.ID, Reason: pb.RemovalReason(r.Reason)}
}

func removal(p *pb.EndpointRemoval) view.Removal {
	return view.Removal{ID: p.Id, Reason: view.RemovalReason(p.Reason)}
}

func markProto(m view.ZoneMark) *pb.ZoneMark {
	return withRaw(m.Unrecognized, &pb.ZoneMark{
		Group: m.Group, Zone: m.Zone, DegradedConfidence: m.DegradedConfidence,
		Counted: count(m.Counted), In: count(m.In),
	})
}

func mark(p *pb.ZoneMark) view.ZoneMark {
	return view.ZoneMark{
		Group: p.Group, Zone: p.Zone, DegradedConfidence: p.DegradedConfidence,
		Counted: int(p.Counted), In: int(p.In), Unrecognized: raw(p),
	}
}

func tagProto(t view.Tag) *pb.RouteTag {
	return withRaw(t.Unrecognized, &pb.RouteTag{Name: t.Name, Revisions: t.Revisions})
}

func tag(p *pb.RouteTag) view.Tag {
	return view.Tag{Name: p.Name, Revisions: p.Revisions, Unrecognized: raw(p)}
}

func shareProto(s view.Share) *pb.RouteShare {
	return withRaw(s.Unrecognized, &pb.RouteShare{Percent: count(s.Percent), Revisions: s.Revisions})
}

func share(p *pb.RouteShare) view.Share {
	return view.Share{Percent: int(min(p.Percent, 100)), Revisions: p.Revisions, Unrecognized: raw(p)}
}

// raw returns the fields of m that this program does not recognize.
func raw(m proto.Message) view.RawFields { return view.RawFields(m.ProtoReflect().GetUnknown()) }

// withRaw attaches unrecognized fields to m.
func withRaw[M proto.Message](f view.RawFields, m M) M {
	if f != "" {
		m.ProtoReflect().SetUnknown([]byte(f))
	}
	return m
}

// convert applies f to each element. The result is nil if in is empty.
func convert[A, B any](in []A, f func(A) B) []B {
	out := slices.Grow([]B(nil), len(in))
	for i := range in {
		out = append(out, f(in[i]))
	}
	return out
}

// count clamps n to the range of uint32.
func count(n int) uint32 { return uint32(max(0, min(math.MaxUint32, n))) }
