package viewdiff

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/base/canonical"
	"github.com/fairlead-platform/fairlead/view"
)

// Digest identifies the content of a view or route table. It is the sum of the hashes of the
// endpoints, routes and other entries, so it can be updated incrementally.
type Digest [2]uint64

// Hash returns the digest of one encoded item, such as an endpoint or a route.
func Hash(m canonical.Message) Digest {
	sum := sha256.Sum256(m)
	return DigestFromBytes([16]byte(sum[:]))
}

// DigestFromBytes is the inverse of [Digest.Bytes].
func DigestFromBytes(b [16]byte) Digest {
	return Digest{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
}

// ParseDigest is the inverse of [Digest.String]. The empty string is the zero digest.
func ParseDigest(s string) (Digest, error) {
	if s == "" {
		return Digest{}, nil
	}
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != 16 {
		return Digest{}, fmt.Errorf("cannot read digest %q: expected 32 hexadecimal digits", s)
	}
	return DigestFromBytes([16]byte(b)), nil
}

// Bytes returns the digest in big-endian order.
func (d Digest) Bytes() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, d[0]), d[1])
}

func (d Digest) String() string { return hex.EncodeToString(d.Bytes()) }

// Add returns the digest after adding an item, such as a route, whose hash is itemHash.
func (d Digest) Add(itemHash Digest) Digest { return Digest{d[0] + itemHash[0], d[1] + itemHash[1]} }

// Sub returns the digest after removing an item, such as a route, whose hash is itemHash.
func (d Digest) Sub(itemHash Digest) Digest { return Digest{d[0] - itemHash[0], d[1] - itemHash[1]} }

// DigestOf returns the hash of a view's content, excluding delivery metadata such as its version. It
// reuses s.Sum if that is set.
func DigestOf(s *view.Service) Digest {
	if s.Sum != (Digest{}) {
		return s.Sum
	}
	d := statusDigest(s).Add(attributesDigest(&s.Attributes))
	for i := range s.Endpoints {
		d = d.Add(endpointDigest(&s.Endpoints[i]))
	}
	return d
}

// StoreDigest computes newView's digest and saves it in newView.Sum. If oldView is not nil and has a
// digest, only the differences are hashed.
func StoreDigest(newView, oldView *view.Service) {
	d := Between(oldView, newView)
	d.StoreDigest()
}

// SetAttributes replaces the attributes of an unpublished view and updates its digest.
func SetAttributes(s *view.Service, a view.Attributes) {
	if !EqualAttributes(&s.Attributes, &a) {
		s.Sum = DigestOf(s).Sub(attributesDigest(&s.Attributes)).Add(attributesDigest(&a))
		s.Attributes = a
	}
}

func endpointDigest(e *view.Endpoint) Digest {
	return Hash(AppendEndpoint(append(make(canonical.Message, 0, 256), 'e'), e)) // after a type tag
}

// AppendEndpoint appends the fields of view.proto's Endpoint to m.
func AppendEndpoint(m canonical.Message, e *view.Endpoint) canonical.Message {
	return m.Text(1, e.ID).Text(2, e.Revision).Text(3, e.Address).Text(4, e.Zone).
		Int(5, int64(e.Weight)).Int(6, int64(VerdictNumber(e.Verdict))).Bool(7, e.HealthUnknown).
		Text(8, e.Region).Int(9, int64(e.RemovalReason)).Bool(10, e.MTLS).Bool(11, e.Capped).
		Bool(12, e.Ephemeral).Bool(13, e.Stopped).Text(14, string(e.Metadata)).Text(15, e.FailingRoutes).Raw(e.Unrecognized)
}

// statusDigest hashes a view's name, Deleted and Empty flags, and zone statuses.
func statusDigest(s *view.Service) Digest {
	buf := make(canonical.Message, 0, 256)
	d := Hash(append(buf, 's').Text(1, s.Name).Bool(5, s.Deleted).Bool(6, s.Empty))
	for _, z := range s.Zones {
		d = d.Add(Hash(append(buf, 'z').Text(1, z.Group).Text(2, z.Zone).Bool(3, z.DegradedConfidence).
			Int(4, int64(z.Counted)).Int(5, int64(z.InRotation)).Raw(z.Unrecognized)))
	}
	return d
}

// SwapCallers converts between a view's Callers and CallersOnAllPaths, and the protocol's allowed_callers and
// callers_with_paths, in either direction. Older releases read only allowed_callers, so that gets the narrower list.
func SwapCallers(paths string, first, second []string) (_, _ []string) {
	if paths != "" {
		return second, first
	}
	return first, second
}

func attributesDigest(a *view.Attributes) Digest {
	allowed, withPaths := SwapCallers(a.CallerPaths, a.Callers, a.CallersOnAllPaths)
	m := canonical.Message{'a'}.Text(1, string(a.Protocol)).Text(2, a.Owner).Map(3, a.Labels).
		List(4, allowed).Bool(5, a.AnyZone).Int(6, int64(a.GuardFloor))
	for _, t := range a.Tags {
		m = m.Nested(7, canonical.Message{}.Text(1, t.Name).List(2, t.Revisions).Raw(t.Unrecognized))
	}
	for _, s := range a.Shares {
		m = m.Nested(8, canonical.Message{}.Int(1, int64(s.Percent)).List(2, s.Revisions).Text(3, s.Source).
			Bool(4, s.SessionsOnly).Text(5, s.Baseline).Bool(6, s.AssetsOnly).Raw(s.Unrecognized))
	}
	m = m.Bool(9, a.Deployed).List(10, a.Gateways).Bool(11, a.ScaledToZero).List(12, a.Revoked)
	codes, slow := &a.FailureCodes, &a.Slow
	m = m.Optional(13, encodeFailover(&a.Failover)).
		Optional(14, canonical.Message{}.Packed(1, codes.HTTP).Packed(2, codes.GRPC).Raw(codes.Unrecognized)).
		Optional(15, canonical.Message{}.Bool(1, slow.Disabled).Int(2, int64(slow.RatioPercent)).
			Int(3, int64(slow.FloorMillis)).Raw(slow.Unrecognized))
	m = m.Bool(16, a.Unconfirmed)
	for _, p := range a.Ports {
		m = m.Nested(17, canonical.Message{}.Text(1, p.Name).Int(2, int64(p.Number)).Text(3, string(p.Protocol)).Raw(p.Unrecognized))
	}
	m = m.List(18, a.Aliases).List(19, a.ConsulTags)
	for _, p := range a.Protocols {
		m = m.Nested(20, canonical.Message{}.Text(1, p.Revision).Text(2, string(p.Protocol)).Raw(p.Unrecognized))
	}
	m = m.Int(21, int64(a.DrainSeconds))
	for _, e := range a.Directory {
		allowed, withPaths := SwapCallers(e.CallerPaths, e.Callers, e.CallersOnAllPaths)
		m = m.Nested(22, canonical.Message{}.Text(1, e.Name).List(2, e.Aliases).List(3, e.Tags).List(4, allowed).
			Text(5, e.Application).Text(6, e.Claimant).Text(7, e.CallerPaths).List(8, withPaths).Raw(e.Unrecognized))
	}
	m = m.Int(23, int64(a.ServicePort)).Int(24, int64(a.Concurrency)).Int(25, int64(a.TimeoutMillis)).Bool(26, a.Idempotent)
	m = m.Text(27, a.Rules).Bool(28, a.SessionAffinity).Text(29, a.Application).Text(30, a.Claimant)
	m = m.Packed(31, a.FurtherPorts).Bool(32, a.AllPorts).Bool(33, a.Compression).Bool(34, a.StreamRequests)
	m = m.Bool(35, a.NoRehearsal).Bool(36, a.NoRescue).Text(37, a.CallerPaths).List(38, withPaths)
	trial := &a.TemplateTrial
	m = m.Optional(39, canonical.Message{}.Text(1, trial.Revision).Text(2, trial.Baseline).Raw(trial.Unrecognized))
	return Hash(m.Raw(a.Unrecognized))
}

func encodeFailover(f *view.Failover) (m canonical.Message) {
	for _, r := range f.Regions {
		m = m.Nested(1, canonical.Message{}.Text(1, r.Name).Int(2, int64(r.HealthyPercent)).
			Int(3, int64(r.AdmitPercent)).Int(4, int64(r.SignalSequence)).Raw(r.Unrecognized))
	}
	return m.Int(2, int64(f.MaxSpillPercent)).List(3, f.Gateways).Raw(f.Unrecognized)
}

// verdictsByNumber is indexed by protobuf enum number, where 0 means unspecified.
var verdictsByNumber = []view.Verdict{"", view.Eligible, view.Degraded, view.Ineligible, view.Unknown}

// VerdictOf returns the health verdict with the given protobuf enum number. An unrecognized number is
// preserved as its decimal text.
func VerdictOf(n int32) view.Verdict {
	if n >= 0 && int(n) < len(verdictsByNumber) {
		return verdictsByNumber[n]
	}
	return view.Verdict(strconv.Itoa(int(n)))
}

// VerdictNumber returns the protobuf enum number of a health verdict.
func VerdictNumber(v view.Verdict) int32 {
	n := slices.Index(verdictsByNumber, v)
	if n < 0 {
		n, _ = strconv.Atoi(string(v)) // any other text is encoded as unspecified
	}
	return int32(n)
}
