package xds

import (
	"cmp"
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
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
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

// loadAssignment returns the endpoints of a cluster for a client in the given zone. v is the view of the
// cluster's port. v and a may be nil.
//
// Endpoints that are out of rotation are not listed as unhealthy. They would count towards the half of a
// cluster that outlier detection must leave, and would get requests in panic mode.
//
// Envoy follows the endpoints' weights. gRPC follows only those of localities, so each locality holds
// endpoints of equal weight. They also have the same revision, because gRPC reports load by locality.
func loadAssignment(v *view.Service, p part, clientZone string, a *adjustment) *resource {
	if v = p.subset(v); a != nil {
		v = viewclient.EntryWithout(v, a.omitted)
	}
	b := newAssignmentBuilder(v, p)
	if v != nil {
		b.addTargets(a.targets(v, p.tag, clientZone))
		b.addTargets(balance.LastResorts(v, p.tag))
	}
	return b.resource()
}

// assignmentBuilder builds an endpoint list whose LbEndpoints fields are already encoded; see appendEndpoint.
type assignmentBuilder struct {
	view       *view.Service
	part       part
	check      func(netip.AddrPort) *endpointv3.Endpoint_HealthCheckConfig // set for TCP listeners
	out        *endpointv3.ClusterLoadAssignment
	priority   uint32 // the next one; gRPC rejects gaps
	localities map[localityKey]*endpointv3.LocalityLbEndpoints
	listed     map[netip.AddrPort]bool
	omitted    int                      // endpoints that the cluster cannot call
	needsMTLS  bool                     // it omits others, because the client cannot use mutual TLS
	states     map[endpointState][]byte // encoded
	groups     map[[2]string]groupState // by revision and zone
}

func newAssignmentBuilder(v *view.Service, p part) *assignmentBuilder {
	return &assignmentBuilder{
		view: v, part: p, localities: map[localityKey]*endpointv3.LocalityLbEndpoints{},
		listed: make(map[netip.AddrPort]bool, v.InRotation()), states: map[endpointState][]byte{}, groups: map[[2]string]groupState{},
		out: &endpointv3.ClusterLoadAssignment{
			ClusterName: p.listName(),
			Policy:      &endpointv3.ClusterLoadAssignment_Policy{OverprovisioningFactor: wrapperspb.UInt32(overprovisioning)},
		},
	}
}

func (b *assignmentBuilder) resource() *resource {
	r := newResource(b.out, b.part.service)
	if b.omitted > 0 {
		r.warning = fmt.Sprintf("xDS omits endpoints that are revoked or have no IP address, and except for Envoy's HTTP routes, "+
			"those with TLS or a path (%d omitted)", b.omitted)
	}
	if b.needsMTLS {
		r.warning = "this client cannot reach the service's mTLS endpoints: of the xDS clients, only an Envoy with an identity can. " +
			"Give it one, or call the service by name through the node proxy"
	}
	return r
}

// endpointState holds the fields of an LbEndpoint other than its address. Many endpoints share them.
type endpointState struct {
	groupState
	weight        uint32
	verdict       view.Verdict
	healthUnknown bool
	serverName    string
	draining      bool // it gets no new connections
}

// groupState is common to the endpoints of one revision in one zone.
type groupState struct {
	revision, source string
	healthIgnored    bool
}

func (s endpointState) encode() []byte {
	fields := map[string]*structpb.Value{}
	for key, text := range map[string]string{"verdict": string(s.verdict), "revision": s.revision, "source": s.source} {
		if text != "" {
			fields[key] = structpb.NewStringValue(text)
		}
	}
	for key, set := range map[string]bool{"healthIgnored": s.healthIgnored, "healthUnknown": s.healthUnknown, "draining": s.draining} {
		if set {
			fields[key] = structpb.NewBoolValue(true)
		}
	}
	metadata := subsetMetadata()
	if s.draining {
		clear(metadata.FilterMetadata)
	}
	if metadata.FilterMetadata[bootstrap.MetadataKey] = (&structpb.Struct{Fields: fields}); s.serverName != "" {
		metadata.FilterMetadata[socketMatchNamespace] = socketMatch(s.serverName)
	}
	return pack(&endpointv3.LbEndpoint{
		HealthStatus: corev3.HealthStatus_HEALTHY, LoadBalancingWeight: wrapperspb.UInt32(s.weight), Metadata: metadata,
	}).GetValue()
}

func groupStateOf(v *view.Service, revision, zone string) groupState {
	s, group := groupState{revision: revision, source: balance.SourceOf(v, revision)}, revision
	if s.source != "" {
		group = routing.SourceGroup(s.source)
	}
	// Other revisions are request groups of their own, or belong to one that is named after the service.
	s.healthIgnored = slices.ContainsFunc(v.Zones, func(z view.ZoneStatus) bool {
		shared := s.source == "" && (z.Group == v.Name || strings.HasPrefix(z.Group, v.Name+"."))
		return (z.Group == group || shared) && v.HealthIgnored(z.Group, zone)
	})
	return s
}

type localityKey struct {
	region, zone, revision string
	// Envoy keeps the Host and connections of an address that it knows, unless the locality changes too.
	origin   string
	weight   int
	priority uint32
}

func (k localityKey) locality() *corev3.Locality {
	subZone := k.revision + "/" + strconv.Itoa(k.weight)
	if k.origin != "" {
		subZone += "@" + shortHash(k.origin)
	}
	return &corev3.Locality{Region: k.region, Zone: k.zone, SubZone: subZone}
}

// addTargets lists the targets that the cluster can call. The standby ones get a lower priority.
func (b *assignmentBuilder) addTargets(targets []balance.Target) {
	destinations := make([]destination, len(targets))
	for i, t := range targets {
		if d := destinationOf(t.Endpoint); b.part.accepts(b.view, d) {
			destinations[i] = d
		} else if d.peer != "" && d.socket.IsValid() && !b.part.mtls {
			b.needsMTLS = true
		} else {
			b.omitted++
		}
	}
	for _, standby := range []bool{false, true} {
		var group []int
		largest := 0.0
		for i, t := range targets {
			if t.Standby == standby && destinations[i].socket.IsValid() {
				group, largest = append(group, i), max(largest, t.Share)
			}
		}
		if len(group) == 0 {
			continue
		}
		scale := float64(min(maxWeight, maxTotalWeight/len(group))) / largest
		for _, i := range group {
			b.add(targets[i].Endpoint, destinations[i], uint32(max(1, math.Round(targets[i].Share*scale))))
		}
		b.priority++
	}
}

// add lists an endpoint, unless its address is already listed.
func (b *assignmentBuilder) add(e *view.Endpoint, d destination, weight uint32) {
	if b.listed[d.socket] {
		return
	}
	key := localityKey{e.Region, e.Zone, e.Revision, d.origin + d.peer, e.Weight, b.priority}
	if e.IsActivator() { // the gateway reports these requests, so they count towards no revision here
		key.revision, d.host = "", naming.InternalHost(b.part.host())
	}
	if e.Revision == view.FailoverRevision { // standby instances may have no revision
		key.revision = e.Revision
	}
	if b.check != nil {
		key, d.host = localityKey{}, ""
	}
	group, known := b.groups[[2]string{e.Revision, e.Zone}]
	if !known {
		group = groupStateOf(b.view, e.Revision, e.Zone)
		b.groups[[2]string{e.Revision, e.Zone}] = group
	}
	b.append(key, d, endpointState{
		groupState: group, weight: weight, verdict: e.Verdict, healthUnknown: e.HealthUnknown,
		serverName: cmp.Or(d.peer, d.serverName),
	})
}

func (b *assignmentBuilder) append(key localityKey, d destination, state endpointState) {
	b.listed[d.socket] = true
	l := b.localities[key]
	if l == nil {
		l = &endpointv3.LocalityLbEndpoints{Locality: key.locality(), Priority: key.priority, LoadBalancingWeight: wrapperspb.UInt32(0)}
		b.localities[key], b.out.Endpoints = l, append(b.out.Endpoints, l)
	}
	if b.states[state] == nil {
		b.states[state] = state.encode()
	}
	var check []byte
	if b.check != nil {
		check = pack(b.check(d.socket)).GetValue()
	}
	l.LoadBalancingWeight.Value += state.weight
	m := l.ProtoReflect()
	m.SetUnknown(appendEndpoint(m.GetUnknown(), d.socket, d.host, check, b.states[state]))
}

// appendEndpoint appends an element of LocalityLbEndpoints.lb_endpoints in the wire format. Every change
// encodes the whole list again, and the generated types would need nine allocations for each endpoint.
func appendEndpoint(out []byte, address netip.AddrPort, hostname string, check, state []byte) []byte {
	field := func(b []byte, n protowire.Number, value []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(b, n, protowire.BytesType), value)
	}
	var x, y [128]byte                                   // each message is built in one buffer from the message in the other
	m := field(x[:0], 2, address.Addr().AppendTo(y[:0])) // SocketAddress.address
	m = protowire.AppendTag(m, 3, protowire.VarintType)  // SocketAddress.port_value
	m = protowire.AppendVarint(m, uint64(address.Port()))
	m = field(y[:0], 1, m) // Address.socket_address
	m = field(x[:0], 1, m) // Endpoint.address
	if check != nil {
		m = field(m, 2, check) // Endpoint.health_check_config
	}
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

// serviceEndpoints holds what has been computed from a service's latest views, so that it is computed once
// for all streams. Streams do not all learn of a view at the same moment, so it keeps two.
type serviceEndpoints struct {
	mu     sync.Mutex
	recent [2]*computed
}

// computed holds the results for one view.
type computed struct {
	view      *view.Service
	zones     map[string]bool
	ports     map[string]*view.Service
	layouts   map[target]layout
	lists     map[listKey]*resource
	instances map[part]map[netip.AddrPort]*view.Endpoint
}

type listKey struct {
	part
	clientZone string
}

// with calls f with the results for v and with the view of t's port, which may be nil. Clients choose their
// targets, so nothing is kept for one that v does not declare.
func (s *serviceEndpoints) with(v *view.Service, t target, f func(c *computed, port *view.Service)) {
	newComputed := func() *computed {
		return &computed{
			view: v, ports: map[string]*view.Service{}, layouts: map[target]layout{},
			lists: map[listKey]*resource{}, instances: map[part]map[netip.AddrPort]*view.Endpoint{},
		}
	}
	if !t.declaredIn(v) {
		f(newComputed(), portView(v, t.port))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.recent[:], func(c *computed) bool { return c != nil && c.view == v })
	if i < 0 {
		i, s.recent = 0, [2]*computed{newComputed(), s.recent[0]}
	}
	c := s.recent[i]
	if c.ports[t.port] == nil {
		c.ports[t.port] = portView(v, t.port)
	}
	f(c, c.ports[t.port])
}

func (c *computed) layout(port *view.Service, t target) layout {
	if c.layouts[t].parts == nil {
		c.layouts[t] = layoutOf(port, t)
	}
	return c.layouts[t]
}

// layout returns the results of portView and layoutOf. v may be nil.
func (s *serviceEndpoints) layout(v *view.Service, t target) (portView *view.Service, l layout) {
	s.with(v, t, func(c *computed, port *view.Service) { portView, l = port, c.layout(port, t) })
	return portView, l
}

// get returns the result of loadAssignment. v and a may be nil.
func (s *serviceEndpoints) get(v *view.Service, p part, clientZone string, a *adjustment) (r *resource) {
	var portView *view.Service
	s.with(v, p.target, func(c *computed, port *view.Service) {
		if portView = port; a != nil || port == nil {
			return
		}
		if c.zones == nil {
			c.zones = map[string]bool{}
			for i := range v.Endpoints {
				c.zones[v.Endpoints[i].Zone] = true
			}
		}
		key := listKey{p, clientZone}
		if !c.zones[clientZone] || p.tag != "" {
			key.clientZone = ""
		}
		if c.lists[key] == nil {
			c.lists[key] = loadAssignment(port, p, key.clientZone, nil)
		}
		r = c.lists[key]
	})
	if r == nil {
		if r = loadAssignment(portView, p, clientZone, a); v != nil && portView == nil {
			r.warning = fmt.Sprintf("the client asks for port %s, which the service does not declare", p.port)
		}
	}
	return r
}

// instanceAt returns the instance in v that a cluster of t calls at an address, or nil.
func (s *serviceEndpoints) instanceAt(v *view.Service, t target, cluster string, address netip.AddrPort) (e *view.Endpoint) {
	s.with(v, t, func(c *computed, port *view.Service) {
		// The instance may have left the cluster since the request began.
		for _, p := range []part{c.layout(port, t).find(cluster), {target: t}} {
			if c.instances[p] == nil {
				c.instances[p] = indexInstances(p.subset(port))
			}
			if e = c.instances[p][address]; e != nil {
				return
			}
		}
	})
	return e
}

// indexInstances returns v's instances by address. The value is nil if different URLs have the address.
// v may be nil.
func indexInstances(v *view.Service) map[netip.AddrPort]*view.Endpoint {
	if v == nil {
		return nil
	}
	index := make(map[netip.AddrPort]*view.Endpoint, len(v.Endpoints))
	for i := range v.Endpoints { // a restarted process takes over its predecessor's address
		e := &v.Endpoints[i]
		d := destinationOf(e)
		switch other, taken := index[d.socket]; {
		case !d.socket.IsValid() || e.IsActivator():
		case taken && (other == nil || destinationOf(other) != d):
			index[d.socket] = nil
		default:
			index[d.socket] = e
		}
	}
	return index
}
