package xds

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"math"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// destination says how to call an endpoint.
type destination struct {
	// socket is invalid if xDS cannot express the endpoint, because it has no IP address.
	socket netip.AddrPort
	// These are set only for a URL: its origin, the Host to send, and the prefix for the request's path.
	origin, host, path string
	serverName         string // the name or IP address to verify; empty without TLS, or with mutual TLS
	peer               string // instancePeer or gatewayPeer, with mutual TLS
}

// usesMTLS reports whether any of v's endpoints needs mutual TLS. v may be nil.
func usesMTLS(v *view.Service) bool {
	return v != nil && slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.MTLS })
}

func isURL(e view.Endpoint) bool { return strings.Contains(e.Address, "://") }

func destinationOf(e *view.Endpoint) (d destination) {
	address := e.Address
	if isURL(*e) {
		u, err := url.Parse(address)
		origin, originErr := url.Parse(e.Origin())
		if err != nil || originErr != nil || u.Scheme != "http" && u.Scheme != "https" {
			return d
		}
		d.origin, d.host, d.path = u.Scheme+"://"+origin.Host, origin.Host, strings.TrimSuffix(u.EscapedPath(), "/")
		defaultPort := ":80"
		if u.Scheme == "https" {
			d.serverName, defaultPort = strings.TrimSuffix(strings.ToLower(origin.Hostname()), "."), ":443"
		}
		if address = u.Host; u.Port() == "" {
			address += defaultPort
		}
	}
	if a, err := netip.ParseAddrPort(address); err == nil && a.Port() != 0 && a.Addr().Zone() == "" {
		d.socket = netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
	}
	if e.MTLS && e.IsActivator() {
		d.serverName, d.peer = "", gatewayPeer
	} else if e.MTLS {
		d.serverName, d.peer = "", instancePeer
	}
	return d
}

// variant holds what all endpoints of an Envoy cluster must have in common. TLS and Host can differ.
type variant struct {
	http2 bool
	path  string
	// origin is set only if another origin has the same IP address and port, because a cluster can list an
	// address only once.
	origin string
}

// variantsOf returns the variant of each of v's endpoints, and their destinations.
func variantsOf(v *view.Service) ([]variant, []destination) {
	variants, destinations := make([]variant, len(v.Endpoints)), make([]destination, len(v.Endpoints))
	origins, overlapping := map[netip.AddrPort]string{}, map[string]bool{}
	for i := range v.Endpoints {
		d := destinationOf(&v.Endpoints[i])
		if other, taken := origins[d.socket]; taken && other != d.origin && d.socket.IsValid() {
			overlapping[other], overlapping[d.origin] = true, true
		}
		destinations[i], origins[d.socket] = d, d.origin
	}
	for i, d := range destinations {
		variants[i] = variant{http2: usesHTTP2(v.ProtocolOf(v.Endpoints[i].Revision)), path: d.path}
		if overlapping[d.origin] {
			variants[i].origin = d.origin
		}
	}
	return variants, destinations
}

func usesHTTP2(p view.Protocol) bool { return p == view.HTTP2 || p == view.GRPC }

// part is one cluster of a target. With only the target set, it is the cluster for gRPC and for other
// clients that we cannot tell how to call an endpoint. That lists the endpoints that need no TLS or path.
type part struct {
	target
	variant
	suffix      string // follows the target in the cluster's name; empty for the main cluster
	selective   bool   // the cluster has only the endpoints of its variant
	serverNames string // those of its TLS endpoints, sorted and separated by spaces
	weight      uint32 // its share of the target's requests, of totalWeight
	mtls        bool   // it can call mTLS endpoints
	draining    bool   // it belongs to a TCP listener; see drain
}

const totalWeight = 10_000

func (p part) clusterName() string { return p.target.String() + p.suffix }

// listName returns the name of the cluster's endpoint list. It changes with the way in which the cluster
// calls endpoints. Envoy uses a cluster until its replacement is ready, and must not give it the new list.
func (p part) listName() string {
	name := p.clusterName()
	if p.draining {
		name += drainingSuffix
	} else if p.mtls {
		name += "@mtls"
	}
	if p.http2 {
		name += "@h2"
	}
	if p.serverNames != "" {
		name += "@" + shortHash(p.serverNames)
	}
	return name
}

// maxRuleName is the length that Gateway API allows.
const maxRuleName = 253

// parseCluster returns the target in the name of a cluster or endpoint list.
func parseCluster(name string) (target, bool) {
	if i := strings.IndexAny(name, "/@"); i >= 0 {
		name = name[:i]
	}
	fields := strings.Split(name, "|")
	t, ok := parseTarget(fields[0])
	if len(fields) > 1 && ok {
		t.rule, _ = url.QueryUnescape(fields[1])
		for _, trait := range fields[2:] {
			if i := slices.Index(traitNames, trait); i >= 0 {
				t.traits |= 1 << i
			}
		}
		ok = t.String() == name && len(t.rule) <= maxRuleName && utf8.ValidString(t.rule)
	}
	if !ok {
		return target{}, false
	}
	return t, true
}

func shortHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:8])
}

// accepts reports whether the cluster can call a destination of v. Envoy cannot check revocations, so
// it is given no mTLS endpoints of a revoked service. The control plane removes those of a revoked host.
func (p part) accepts(v *view.Service, d destination) bool {
	if d.peer != "" && (!p.mtls || slices.Contains(v.Revoked, "service/"+v.Name)) {
		return false
	}
	return d.socket.IsValid() && d.path == p.path && (d.serverName == "" || p.serverNames != "")
}

// subset returns v without the endpoints that belong to other clusters. v may be nil.
func (p part) subset(v *view.Service) *view.Service {
	if v == nil || !p.selective {
		return v
	}
	out := *v
	out.Endpoints, out.Sum = nil, [2]uint64{}
	variants, destinations := variantsOf(v)
	for i, e := range v.Endpoints {
		if variants[i] == p.variant || !destinations[i].socket.IsValid() { // the list's warning counts the latter
			out.Endpoints = append(out.Endpoints, e)
		}
	}
	if v.Standby != nil {
		standby := *v.Standby
		standby.Endpoints = slices.DeleteFunc(slices.Clone(standby.Endpoints), func(e view.Endpoint) bool {
			_, kept := out.Endpoint(e.ID)
			return !kept
		})
		out.Standby = &standby
	}
	return &out
}

// layout divides a target's endpoints into Envoy clusters. It is immutable.
type layout struct {
	parts     []part // at least one
	instances int    // from countForRetries
	empty     bool   // no endpoint is usable, and the target has cookies
	// mixedHosts is set if some endpoints get their URL's Host, and others the request's.
	mixedHosts bool
	hasURLs    bool
	rescues    bool // a baseline answers the requests that fail; see rescueRoutes
}

func (l layout) equal(o layout) bool {
	return l.instances == o.instances && l.empty == o.empty && l.mixedHosts == o.mixedHosts && l.hasURLs == o.hasURLs &&
		l.rescues == o.rescues && slices.Equal(l.parts, o.parts)
}

// find returns the part that has a cluster name, or else one with all of the target's endpoints.
func (l layout) find(cluster string) part {
	if i := slices.IndexFunc(l.parts, func(p part) bool { return p.clusterName() == cluster }); i >= 0 {
		return l.parts[i]
	}
	return part{target: l.parts[0].target}
}

// layoutOf returns the layout of a target, given the view of its port, which may be nil. It has a cluster
// for each variant that gets requests.
func layoutOf(v *view.Service, t target) layout {
	l := layout{instances: countForRetries(v, t.tag)}
	l.empty = v != nil && t.hasCookies(&v.Attributes) && balance.CountUsable(v, t.tag, 1) == 0
	if v != nil && v.Protocol != view.TCP && (len(v.Protocols) > 0 || slices.ContainsFunc(v.Endpoints, isURL)) {
		l.parts = divide(v, t)
		l.hasURLs = slices.ContainsFunc(v.Endpoints, isURL)
		l.mixedHosts = l.hasURLs && slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return !isURL(e) })
	}
	if len(l.parts) == 0 {
		l.parts = []part{{target: t, variant: variant{http2: v != nil && usesHTTP2(v.Protocol)}, weight: totalWeight}}
	}
	l.rescues = t.tag == "" && baselineOf(v) != "" && len(l.parts) == 1 && !l.hasURLs
	for i := range l.parts {
		// A cluster that is replaced no longer reports its requests, so it is ready for the gateways in advance.
		l.parts[i].mtls = usesMTLS(v) || v != nil && view.RequireMTLS(v.Failover.Gateways)
	}
	return l
}

func divide(v *view.Service, t target) (parts []part) {
	variants, destinations := variantsOf(v)
	shares, names, total := map[variant]float64{}, map[variant][]string{}, 0.0
	for i, weight := range weightsFor(v, t.tag) {
		d := destinations[i]
		if d.socket.IsValid() && weight > 0 {
			shares[variants[i]], total = shares[variants[i]]+weight, total+weight
		}
		if d.serverName != "" { // also out of rotation, so that health does not change the cluster
			names[variants[i]] = append(names[variants[i]], d.serverName)
		}
	}
	for x := range shares {
		p := part{target: t, variant: x, suffix: "/http1", selective: true, weight: uint32(max(1, math.Round(totalWeight*shares[x]/total)))}
		if x.http2 {
			p.suffix = "/http2"
		}
		if x.path+x.origin != "" {
			p.suffix += "-" + shortHash(x.origin+" "+x.path)
		}
		slices.Sort(names[x])
		p.serverNames = strings.Join(slices.Compact(names[x]), " ")
		parts = append(parts, p)
	}
	slices.SortFunc(parts, func(a, b part) int { return cmp.Or(cmp.Compare(a.weight, b.weight), cmp.Compare(a.suffix, b.suffix)) })
	// The largest part that needs nothing from its route gets the target's name. Routes follow a change of
	// clusters a moment later, and in between that part gets more requests than it should.
	for i, p := range slices.Backward(parts) {
		if p.path+p.origin == "" {
			parts[i].suffix = ""
			break
		}
	}
	return parts
}

// weightsFor returns the weight of each of v's endpoints for a tag, or for the traffic split, in all zones.
func weightsFor(v *view.Service, tag string) []float64 {
	weights := balance.SplitWeights(v)
	if tag != "" {
		revisions := v.TaggedRevisions(tag)
		for i, e := range v.Endpoints {
			if weights[i] = 0; slices.Contains(revisions, e.Revision) {
				weights[i] = float64(e.Weight)
			}
		}
	}
	if !slices.ContainsFunc(weights, func(w float64) bool { return w > 0 }) {
		for _, x := range balance.LastResorts(v, tag) {
			weights[slices.IndexFunc(v.Endpoints, func(e view.Endpoint) bool { return e.ID == x.ID })] = x.Share
		}
	}
	return weights
}

// portView returns the view of a target's port, or nil if the service has no such port. A service that
// declares no ports has every port number. v may be nil.
func portView(v *view.Service, port string) *view.Service {
	if v != nil && len(v.Ports) == 0 && strings.Trim(port, "0123456789") == "" {
		return v
	}
	return v.ForPort(port)
}
