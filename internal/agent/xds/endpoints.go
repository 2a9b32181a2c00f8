package xds

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// maxWeight is the weight of the endpoints with the largest share.
	maxWeight = 100_000
	// maxTotalWeight keeps sums of weights within the 32-bit integers that clients use.
	maxTotalWeight = 1 << 30
	// overprovisioning makes Envoy use standby endpoints only when no other endpoint is healthy. With
	// the default, its own ejections could divert traffic to them.
	overprovisioning = 10_000_000
)

// loadAssignment returns the endpoints of a cluster for a client in the given zone, and the number of
// endpoints that it omits because xDS cannot express their addresses. v and a may be nil.
//
// Endpoints that are out of rotation are not listed as unhealthy. They would count towards the half of a
// cluster that outlier detection must leave, and would get requests in panic mode.
//
// Envoy follows the endpoints' weights. gRPC follows only those of localities, so each locality holds
// endpoints of equal weight. They also have the same revision, because gRPC reports load by locality.
//
// The result is only for encoding: its LbEndpoints fields are already encoded; see appendEndpoint.
func loadAssignment(v *view.Service, t target, clientZone string, a *adjustment) (_ *endpointv3.ClusterLoadAssignment, omitted int) {
	b := assignmentBuilder{
		localities: map[localityKey]*endpointv3.LocalityLbEndpoints{}, states: map[endpointState][]byte{},
		out: &endpointv3.ClusterLoadAssignment{
			ClusterName: t.String(),
			Policy:      &endpointv3.ClusterLoadAssignment_Policy{OverprovisioningFactor: wrapperspb.UInt32(overprovisioning)},
		},
	}
	if v == nil {
		return b.out, 0
	}
	b.listed = make(map[netip.AddrPort]bool, len(v.Endpoints))
	all := a.targets(v, t.tag, clientZone)
	usable := slices.DeleteFunc(slices.Clone(all), func(x balance.Target) bool { return !socketAddress(x.Endpoint).IsValid() })
	priority := uint32(0) // gRPC rejects gaps between priorities
	for _, standby := range []bool{false, true} {
		group := slices.DeleteFunc(slices.Clone(usable), func(x balance.Target) bool { return x.Standby != standby })
		if len(group) > 0 {
			b.addPriority(group, priority)
			priority++
		}
	}
	if evacuated := balance.LastResorts(v, t.tag); len(evacuated) > 0 {
		b.addPriority(evacuated, priority)
	}
	return b.out, len(all) - len(usable)
}

// socketAddress returns an endpoint's IP address and port, or the zero value if it has a host name or
// needs TLS. Clients reject a whole list that has a host name, and would call the others in plaintext.
func socketAddress(e *view.Endpoint) netip.AddrPort {
	host, port, ok := balance.HostPort(e.Address)
	ip, err := netip.ParseAddr(host)
	if !ok || err != nil || ip.Zone() != "" || e.MTLS {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ip, port)
}

type assignmentBuilder struct {
	out        *endpointv3.ClusterLoadAssignment
	localities map[localityKey]*endpointv3.LocalityLbEndpoints
	listed     map[netip.AddrPort]bool
	states     map[endpointState][]byte // encoded
}

// endpointState holds the fields of an LbEndpoint other than its address. Many endpoints share them.
type endpointState struct {
	weight  uint32
	verdict view.Verdict
}

func (s endpointState) encode() []byte {
	fields := map[string]*structpb.Value{"verdict": structpb.NewStringValue(string(s.verdict))}
	metadata := subsetMetadata()
	metadata.FilterMetadata[bootstrap.MetadataKey] = &structpb.Struct{Fields: fields}
	return pack(&endpointv3.LbEndpoint{
		HealthStatus: corev3.HealthStatus_HEALTHY, LoadBalancingWeight: wrapperspb.UInt32(s.weight), Metadata: metadata,
	}).GetValue()
}

type localityKey struct {
	region, zone, revision string
	weight                 int
	priority               uint32
}

func (b *assignmentBuilder) addPriority(targets []balance.Target, priority uint32) {
	largest := 0.0
	for _, t := range targets {
		largest = max(largest, t.Share)
	}
	scale := float64(min(maxWeight, maxTotalWeight/len(targets))) / largest
	for _, t := range targets {
		b.add(t.Endpoint, priority, uint32(max(1, math.Round(t.Share*scale))))
	}
}

// add lists an endpoint, unless its address is unusable or already listed.
func (b *assignmentBuilder) add(e *view.Endpoint, priority, weight uint32) {
	address := socketAddress(e)
	if !address.IsValid() || b.listed[address] {
		return
	}
	b.listed[address] = true
	key, hostname := localityKey{e.Region, e.Zone, e.Revision, e.Weight, priority}, ""
	if e.IsActivator() { // the gateway reports these requests, so they count towards no revision here
		key.revision, hostname = "", naming.InternalHost(b.out.GetClusterName())
	}
	if e.Revision == view.FailoverRevision { // standby instances may have no revision
		key.revision = e.Revision
	}
	l := b.localities[key]
	if l == nil {
		l = &endpointv3.LocalityLbEndpoints{
			Locality: &corev3.Locality{Region: e.Region, Zone: e.Zone, SubZone: key.revision + "/" + strconv.Itoa(e.Weight)},
			Priority: priority, LoadBalancingWeight: wrapperspb.UInt32(0),
		}
		b.localities[key], b.out.Endpoints = l, append(b.out.Endpoints, l)
	}
	state := endpointState{weight, e.Verdict}
	if b.states[state] == nil {
		b.states[state] = state.encode()
	}
	l.LoadBalancingWeight.Value += weight
	m := l.ProtoReflect()
	m.SetUnknown(appendEndpoint(m.GetUnknown(), address, hostname, b.states[state]))
}

// appendEndpoint appends an element of LocalityLbEndpoints.lb_endpoints in the wire format. Every change
// encodes the whole list again, and the generated types would need nine allocations for each endpoint.
func appendEndpoint(out []byte, address netip.AddrPort, hostname string, state []byte) []byte {
	field := func(b []byte, n protowire.Number, value []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(b, n, protowire.BytesType), value)
	}
	var x, y [128]byte                                   // each message is built in one buffer from the message in the other
	m := field(x[:0], 2, address.Addr().AppendTo(y[:0])) // SocketAddress.address
	m = protowire.AppendTag(m, 3, protowire.VarintType)  // SocketAddress.port_value
	m = protowire.AppendVarint(m, uint64(address.Port()))
	m = field(y[:0], 1, m) // Address.socket_address
	m = field(x[:0], 1, m) // Endpoint.address
	if hostname != "" {
		m = field(m, 3, []byte(hostname)) // Endpoint.hostname
	}
	m = field(y[:0], 1, m) // LbEndpoint.endpoint
	return field(out, 2, append(m, state...))
}

// revisionOf returns the revision whose endpoints are in a locality.
func revisionOf(l *corev3.Locality) string {
	return l.GetSubZone()[:max(0, strings.LastIndexByte(l.GetSubZone(), '/'))]
}

func addressProto(a netip.AddrPort) *corev3.Address {
	return &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
		Address: a.Addr().String(), PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: uint32(a.Port())},
	}}}
}

// serviceEndpoints holds the encoded endpoint lists of one view of a service, so that each is built once
// for all streams.
type serviceEndpoints struct {
	mu        sync.Mutex
	view      *view.Service
	zones     map[string]bool
	resources map[[2]string]*resource // by tag and client zone
	indexed   *view.Service           // the view of instances, which may differ from that of resources
	instances map[netip.AddrPort]*view.Endpoint
}

// get returns the encoded result of loadAssignment.
func (s *serviceEndpoints) get(v *view.Service, t target, clientZone string) *resource {
	if v == nil || t.tag != "" && v.TaggedRevisions(t.tag) == nil { // clients choose these names, so do not cache them
		return endpointsResource(nil, t, "", nil)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.view != v {
		s.view, s.zones, s.resources = v, map[string]bool{}, map[[2]string]*resource{}
		for i := range v.Endpoints {
			s.zones[v.Endpoints[i].Zone] = true
		}
	}
	if !s.zones[clientZone] || t.tag != "" {
		clientZone = ""
	}
	key := [2]string{t.tag, clientZone}
	if s.resources[key] == nil {
		s.resources[key] = endpointsResource(v, t, clientZone, nil)
	}
	return s.resources[key]
}

// instanceAt returns the instance in v that has an address, or nil.
func (s *serviceEndpoints) instanceAt(v *view.Service, address netip.AddrPort) *view.Endpoint {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.indexed != v {
		s.indexed, s.instances = v, make(map[netip.AddrPort]*view.Endpoint, len(v.Endpoints))
		for i := range v.Endpoints { // a restarted process takes over its predecessor's address
			e := &v.Endpoints[i]
			if a := socketAddress(e); a.IsValid() && !e.IsActivator() {
				s.instances[a] = e
			}
		}
	}
	return s.instances[address]
}

func endpointsResource(v *view.Service, t target, clientZone string, a *adjustment) *resource {
	assignment, omitted := loadAssignment(v, t, clientZone, a)
	r := newResource(assignment, t.service)
	if omitted > 0 {
		r.warning = fmt.Sprintf("xDS omits endpoints that require mTLS or whose address is not IP:PORT (%d omitted)", omitted)
	}
	return r
}
