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
	"time"
	"weak"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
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
		v = viewclient.WithoutDistrusted(v, a.omitted)
	}
	b := newAssignmentBuilder(v, p)
	if v != nil {
		if p.traits&hashed != 0 { // a session's callers may be in any zone
			clientZone = ""
		}
		if a != nil {
			b.failing = a.failing
			b.addLeaving(a.leaving)
		}
		b.addTargets(a.targets(v, p.tag, clientZone))
		b.addTargets(balance.LastResorts(v, p.tag))
		b.addTargets(b.sessionTargets())
	}
	return b.resource()
}

// assignmentBuilder builds an endpoint list whose LbEndpoints fields are already encoded; see appendEndpoint.
type assignmentBuilder struct {
	*scratch
	view       *view.Service
	part       part
	check      func(netip.AddrPort) *endpointv3.Endpoint_HealthCheckConfig // set for TCP listeners
	out        *endpointv3.ClusterLoadAssignment
	priority   uint32                   // the next one; gRPC rejects gaps
	localities map[localityKey]int      // indexes in out.Endpoints and encoded
	omitted    int                      // endpoints that the cluster cannot call
	needsMTLS  bool                     // it omits others, because the client cannot use mutual TLS
	needsHost  bool                     // it omits gateways; see direct
	states     map[endpointState][]byte // encoded
	failing    map[string]bool          // from the adjustment
	recent     []precedent              // of the current priority
}

// scratch holds the buffers of a builder, which are several times as large as its result.
type scratch struct {
	listed       map[netip.AddrPort]struct{}
	destinations []destination
	encoded      [][]byte // the LbEndpoints of each locality
}

var scratches = sync.Pool{New: func() any { return &scratch{listed: map[netip.AddrPort]struct{}{}} }}

// precedent is how an endpoint was listed. Most others differ from one of a few only in ID and address.
type precedent struct {
	*view.Endpoint
	weight       uint32
	locality     int
	state        []byte
	endsSessions bool
}

const maxPrecedents = 16

func (p *precedent) matches(e *view.Endpoint, weight uint32) bool {
	return p.weight == weight && p.Weight == e.Weight && p.Zone == e.Zone && p.Revision == e.Revision &&
		p.Region == e.Region && p.Verdict == e.Verdict && p.HealthUnknown == e.HealthUnknown && p.MTLS == e.MTLS
}

func newAssignmentBuilder(v *view.Service, p part) *assignmentBuilder {
	return &assignmentBuilder{
		scratch: scratches.Get().(*scratch), view: v, part: p, localities: map[localityKey]int{}, states: map[endpointState][]byte{},
		out: &endpointv3.ClusterLoadAssignment{
			ClusterName: p.listName(),
			Policy:      &endpointv3.ClusterLoadAssignment_Policy{OverprovisioningFactor: wrapperspb.UInt32(overprovisioning)},
		},
	}
}

// resource returns the list. The builder must not be used afterwards.
func (b *assignmentBuilder) resource() *resource {
	for i, l := range b.out.GetEndpoints() {
		if l.ProtoReflect().SetUnknown(b.encoded[i]); b.part.traits&hashed != 0 {
			l.LoadBalancingWeight.Value = 1 // gRPC's ring multiplies it by the weight of each endpoint
		}
	}
	r := newResource(b.out, b.part.service)
	clear(b.listed)
	scratches.Put(b.scratch)
	if b.omitted > 0 {
		r.warning = fmt.Sprintf("xDS omits endpoints that are revoked or have no IP address, and except for Envoy's HTTP routes, "+
			"those with TLS or a path (%d omitted)", b.omitted)
	}
	if b.needsHost {
		r.warning = "gRPC cannot change a call's authority, so the calls that a routing rule sends here cannot pass through " +
			"gateways, which wake the service or fail it over"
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
	leaving       bool // it gets no requests; see addLeaving
	endsSessions  bool // a cookie cannot select it; see sessionFilter
	sessionsOnly  bool // only a cookie can select it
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
	if s.draining || s.sessionsOnly {
		clear(metadata.FilterMetadata)
	}
	if metadata.FilterMetadata[bootstrap.MetadataKey] = (&structpb.Struct{Fields: fields}); s.serverName != "" {
		metadata.FilterMetadata[socketMatchNamespace] = socketMatch(s.serverName)
	}
	health := corev3.HealthStatus_HEALTHY
	if s.leaving {
		health = corev3.HealthStatus_UNHEALTHY
	} else if s.endsSessions {
		health = corev3.HealthStatus_UNKNOWN
	} else if s.sessionsOnly {
		health = corev3.HealthStatus_DRAINING
	}
	return pack(&endpointv3.LbEndpoint{HealthStatus: health, LoadBalancingWeight: wrapperspb.UInt32(s.weight), Metadata: metadata}).GetValue()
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
	b.destinations = slices.Grow(b.destinations[:0], len(targets))[:len(targets)]
	for i, t := range targets {
		d := &b.destinations[i]
		switch *d = destinationOf(t.Endpoint); {
		case b.part.traits&direct != 0 && t.IsActivator():
			b.needsHost = true
		case b.part.accepts(b.view, *d):
			continue
		case d.peer != "" && d.socket.IsValid() && !b.part.mtls:
			b.needsMTLS = true
		default:
			b.omitted++
		}
		*d = destination{}
	}
	for _, standby := range []bool{false, true} {
		included := func(i int) bool { return targets[i].Standby == standby && b.destinations[i].socket.IsValid() }
		n, largest := 0, 0.0
		for i, t := range targets {
			if included(i) {
				n, largest = n+1, max(largest, t.Share)
			}
		}
		if n == 0 {
			continue
		}
		scale := float64(min(maxWeight, maxTotalWeight/n)) / largest
		for i, t := range targets {
			if included(i) && b.claim(b.destinations[i].socket) {
				b.add(t.Endpoint, &b.destinations[i], uint32(max(1, math.Round(t.Share*scale))))
			}
		}
		b.priority, b.recent = b.priority+1, nil
	}
}

// leavingTime is how long addLeaving applies: long enough for a load report to cancel the sleep.
const leavingTime = 10 * time.Second

// addLeaving lists the instances in v, which may be nil, as unhealthy and in their former localities. Envoy reports
// only the requests to listed endpoints, so one that began just before the service went to sleep would be missed.
func (b *assignmentBuilder) addLeaving(v *view.Service) {
	if v == nil {
		return
	}
	for _, t := range balance.Targets(v, b.part.tag, "") {
		if d := destinationOf(t.Endpoint); !t.IsActivator() && b.part.accepts(v, d) && b.claim(d.socket) {
			key := localityKey{t.Region, t.Zone, t.Revision, d.origin + d.peer, t.Weight, b.priority}
			b.append(new(b.place(key, endpointState{weight: 1, serverName: d.peer, draining: true, leaving: true})), &d)
		}
	}
}

// claim reports whether an address is not listed yet. The caller must then list it.
func (b *assignmentBuilder) claim(address netip.AddrPort) bool {
	n := len(b.listed)
	b.listed[address] = struct{}{}
	return len(b.listed) > n
}

func (b *assignmentBuilder) add(e *view.Endpoint, d *destination, weight uint32) {
	ordinary, endsSessions := d.origin == "" && !e.IsActivator(), b.endsSessions(e)
	for i := 0; ordinary && i < len(b.recent); i++ {
		if p := &b.recent[i]; p.matches(e, weight) && p.endsSessions == endsSessions {
			b.append(p, d)
			return
		}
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
	p := b.place(key, endpointState{
		groupState: groupStateOf(b.view, e.Revision, e.Zone), weight: weight, verdict: e.Verdict, healthUnknown: e.HealthUnknown,
		serverName: cmp.Or(d.peer, d.serverName), endsSessions: endsSessions,
		sessionsOnly: b.part.tag == "" && b.view.IsSessionsOnly(e.Revision),
	})
	if b.append(&p, d); ordinary {
		p.Endpoint = e
		b.recent = append(b.recent[max(0, len(b.recent)+1-maxPrecedents):], p)
	}
}

// sessionTargets returns the healthy endpoints of a replaced revision that keep their sessions.
func (b *assignmentBuilder) sessionTargets() (targets []balance.Target) {
	v := b.view
	if b.part.tag != "" || !b.part.hasCookies(&v.Attributes) {
		return nil
	}
	for i := range v.Endpoints {
		if e := &v.Endpoints[i]; v.IsSessionsOnly(e.Revision) && e.InRotation() && e.Verdict.InRotation() &&
			!e.IsActivator() && !e.FailsRoute(b.part.rule) && !b.failing[e.ID] {
			targets = append(targets, balance.Target{Endpoint: e, Share: 1})
		}
	}
	return targets
}

// endsSessions reports whether an endpoint is listed only for trials or emergencies. Slowness does not count,
// because long polls look slow.
func (b *assignmentBuilder) endsSessions(e *view.Endpoint) bool {
	if !b.part.hasCookies(&b.view.Attributes) {
		return false
	}
	return b.failing[e.ID] || b.priority > 0 && (e.IsLastResort() || b.view.Standby != nil)
}

// place finds or creates a locality and an encoded state.
func (b *assignmentBuilder) place(key localityKey, state endpointState) precedent {
	i, found := b.localities[key]
	if !found {
		i = len(b.out.Endpoints)
		l := &endpointv3.LocalityLbEndpoints{Locality: key.locality(), Priority: key.priority, LoadBalancingWeight: wrapperspb.UInt32(0)}
		if b.localities[key], b.out.Endpoints = i, append(b.out.Endpoints, l); i == len(b.encoded) {
			b.encoded = append(b.encoded, nil)
		}
		b.encoded[i] = b.encoded[i][:0]
	}
	if b.states[state] == nil {
		b.states[state] = state.encode()
	}
	return precedent{weight: state.weight, locality: i, state: b.states[state], endsSessions: state.endsSessions}
}

func (b *assignmentBuilder) append(p *precedent, d *destination) {
	var check []byte
	if b.check != nil {
		check = pack(b.check(d.socket)).GetValue()
	}
	b.out.Endpoints[p.locality].LoadBalancingWeight.Value += p.weight
	b.encoded[p.locality] = appendEndpoint(b.encoded[p.locality], d.socket, d.host, check, p.state)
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
	out = protowire.AppendVarint(protowire.AppendTag(out, 2, protowire.BytesType), uint64(len(m)+len(state)))
	return append(append(out, m...), state...)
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
// for all streams. Streams do not all learn of a view at the same moment, so the previous
// results stay until the next garbage collection.
type serviceEndpoints struct {
	rules ruleCache

	mu       sync.Mutex
	latest   *computed
	previous weak.Pointer[computed]
}

// computed holds the results for one view.
type computed struct {
	view      *view.Service
	ports     map[target]*view.Service
	layouts   map[target]layout
	lists     map[listKey]*resource
	instances map[part]map[netip.AddrPort]*view.Endpoint
}

type listKey struct {
	part
	clientZone string
}

// maxRuleTargets limits the targets of a view for which results are kept, unless it declares them.
const maxRuleTargets = 8 * rules.MaxNames

// with calls f with the results for v and with the view of t's port and rule, which may be nil. Clients choose
// their targets, so nothing is kept for one that v does not declare.
func (s *serviceEndpoints) with(v *view.Service, t target, f func(c *computed, port *view.Service)) {
	newComputed := func() *computed {
		return &computed{
			view: v, ports: map[target]*view.Service{}, layouts: map[target]layout{},
			lists: map[listKey]*resource{}, instances: map[part]map[netip.AddrPort]*view.Endpoint{},
		}
	}
	if !t.declaredIn(v) {
		f(newComputed(), t.narrow(portView(v, t.port)))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.latest
	if c == nil || c.view != v {
		if c = s.previous.Value(); c == nil || c.view != v {
			c = newComputed()
			s.latest, s.previous = c, weak.Make(s.latest)
		}
	}
	port := target{port: t.port}
	if c.ports[port] == nil {
		c.ports[port] = portView(v, t.port)
	}
	if c.ports[t] == nil {
		routed := t.narrow(c.ports[port])
		if t.rule != "" && len(c.ports) > maxRuleTargets {
			c = newComputed()
		}
		c.ports[t] = routed
	}
	f(c, c.ports[t])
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
		key := listKey{p, clientZone}
		if p.tag != "" || clientZone != "" && !slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.Zone == clientZone }) {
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
	if e == nil && t.rule != "" { // it may have begun to fail the rule
		return s.instanceAt(v, target{service: t.service, tag: t.tag, port: t.port}, cluster, address)
	}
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
