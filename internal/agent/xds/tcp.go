package xds

import (
	"encoding/hex"
	"maps"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	tcpproxyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// Envoy closes an endpoint's TCP connections only when the endpoint fails a health check or is ejected. The
// clusters of TCP listeners therefore check each endpoint, but against a listener of the same Envoy, whose
// routes fail the endpoints that have finished draining. Until then an endpoint stays in its list, outside
// the subset that gets new connections.
//
// An ejection would end connections early, so these clusters have no outlier detection. Their listeners make
// many attempts instead. An attempt cannot prefer another priority, so other zones get otherZonesShare.
const (
	drainListenerName    = listenerPrefix + "drain"
	drainingSuffix       = "@tcp" // of the names of their endpoint lists
	drainCheckInterval   = time.Second
	maxTCPAttempts       = 20
	otherZonesShare      = 0.2
	maxRestoredAddresses = 10_000
)

// drain tracks the addresses to which one Envoy may have connections for the target of a TCP listener.
type drain struct {
	period    time.Duration
	deadlines map[netip.AddrPort]time.Time // zero while the address gets new connections
}

func newDrain() *drain {
	return &drain{period: new(view.Attributes).Drain(), deadlines: map[netip.AddrPort]time.Time{}}
}

// tcpTargets is like [balance.Targets], but returns no standby targets. It uses evacuated zones only if
// there are no other endpoints. v may be nil.
func tcpTargets(v *view.Service, tag, zone string) []balance.Target {
	if v == nil {
		return nil
	}
	targets := balance.Targets(v, tag, zone)
	if len(targets) == 0 {
		targets = balance.LastResorts(v, tag)
	}
	for i, t := range targets {
		if t.Standby {
			targets[i].Standby, targets[i].Share = false, t.Share*otherZonesShare/(1-otherZonesShare)
		}
	}
	return targets
}

// update applies the view of the target's port, which may be nil, and forgets the addresses whose time has
// passed. It reports whether anything changed.
func (d *drain) update(v *view.Service, t target) bool {
	if v != nil && !v.Deleted {
		d.period = v.Drain()
	}
	now, old := time.Now(), d.deadlines
	d.deadlines = map[netip.AddrPort]time.Time{}
	for address, deadline := range old {
		if deadline.IsZero() {
			deadline = now.Add(d.period)
		}
		if deadline.After(now) {
			d.deadlines[address] = deadline
		}
	}
	for _, x := range tcpTargets(v, t.tag, "") {
		if to := destinationOf(x.Endpoint); (part{mtls: true}).accepts(v, to) {
			d.deadlines[to.socket] = time.Time{}
		}
	}
	return !maps.Equal(d.deadlines, old)
}

func (d *drain) addresses() []netip.AddrPort {
	return slices.SortedFunc(maps.Keys(d.deadlines), netip.AddrPort.Compare)
}

// version returns a suffix for the version of the target's endpoint list. A client states its
// versions when it reconnects, so any server can continue to drain its connections.
func (d *drain) version() string {
	var text []byte
	for _, address := range d.addresses() {
		text = address.AppendTo(append(text, ' '))
	}
	return string(text)
}

// joinDrained returns the names and versions of the TCP listeners' endpoint lists. A state-of-the-world client
// states only one version for all lists, so this is appended to that.
func joinDrained(sent map[string]*delivery) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(sent)) {
		if strings.HasSuffix(name, drainingSuffix) {
			text.WriteString(";" + name + "=" + sent[name].version)
		}
	}
	return text.String()
}

// splitDrained returns the versions in a text that includes a result of joinDrained, by name.
func splitDrained(text string) map[string]string {
	versions := map[string]string{}
	for list := range strings.SplitSeq(text, ";") {
		if name, version, found := strings.Cut(list, "="); found && len(versions) < maxNames {
			versions[name] = version
		}
	}
	return versions
}

// restore adds the addresses in a version that an earlier stream sent.
func (d *drain) restore(version string) {
	for text := range strings.FieldsSeq(version) {
		address, err := netip.ParseAddrPort(text)
		if _, known := d.deadlines[address]; err == nil && address.Addr().Zone() == "" && !known && len(d.deadlines) < maxRestoredAddresses {
			d.deadlines[address] = time.Time{}
		}
	}
}

// drainHost returns the Host of the checks for one of a target's addresses.
func drainHost(t target, address netip.AddrPort) string {
	encoded, _ := address.MarshalBinary() // it never fails
	return hex.EncodeToString(encoded) + "." + shortHash(t.String())
}

// virtualHosts returns the answers to the checks of the target's endpoints.
func (d *drain) virtualHosts(t target) []*routev3.VirtualHost {
	name := shortHash(t.String())
	drained := &routev3.VirtualHost{Name: name + "-drained", Domains: []string{"*." + name}, Routes: respond(http.StatusGone, "")}
	open := &routev3.VirtualHost{Name: name, Routes: respond(http.StatusOK, "")}
	for _, address := range d.addresses() {
		open.Domains = append(open.Domains, drainHost(t, address))
	}
	if len(open.Domains) == 0 {
		return []*routev3.VirtualHost{drained}
	}
	return []*routev3.VirtualHost{open, drained}
}

// drainSocket returns the address of an Envoy's drain listener, which is an abstract Unix socket.
func (n *node) drainSocket() *corev3.Address {
	return &corev3.Address{Address: &corev3.Address_Pipe{Pipe: &corev3.Pipe{Path: "@fairlead-" + n.session}}}
}

func (n *node) drainListener() *listenerv3.Listener {
	m := connectionManager(drainListenerName, &routerv3.Router{})
	m.StatPrefix = "fairlead_drain"
	return newListener(drainListenerName, n.drainSocket(), "envoy.filters.network.http_connection_manager", m)
}

// tcpEndpoints returns the endpoint list of a TCP listener's cluster. Envoy forgets an endpoint's
// connections if its locality changes, so the list has no localities.
//
// The list is never empty. If a failed check removes a cluster's last endpoint, Envoy keeps the empty locality,
// and version 1.40.0 crashes in its next load report. A placeholder that gets no connections prevents that.
func (n *node) tcpEndpoints(v *view.Service, p part, d *drain) *resource {
	b, placeholder := newAssignmentBuilder(v, p), netip.AddrPortFrom(netip.IPv4Unspecified(), 0)
	b.check = func(address netip.AddrPort) *endpointv3.Endpoint_HealthCheckConfig {
		return &endpointv3.Endpoint_HealthCheckConfig{
			Address: n.drainSocket(), Hostname: drainHost(p.target, address), DisableActiveHealthCheck: address == placeholder,
		}
	}
	b.addTargets(tcpTargets(v, p.tag, n.zone))
	addDraining := func(address netip.AddrPort) {
		if b.claim(address) {
			b.append(new(b.place(localityKey{}, endpointState{weight: 1, draining: true})), &destination{socket: address})
		}
	}
	for _, address := range d.addresses() {
		addDraining(address)
	}
	if len(b.listed) == 0 {
		addDraining(placeholder)
	}
	r := b.resource()
	r.version += d.version()
	return r
}

// drainByChecks makes c the cluster of a TCP listener.
func drainByChecks(c *clusterv3.Cluster) {
	c.OutlierDetection, c.CloseConnectionsOnHostHealthFailure = nil, true
	c.LbSubsetConfig = subsetConfig()
	c.LbSubsetConfig.FallbackPolicy = clusterv3.Cluster_LbSubsetConfig_DEFAULT_SUBSET
	c.LbSubsetConfig.DefaultSubset = subsetMetadata().GetFilterMetadata()[subsetNamespace]
	interval := durationpb.New(drainCheckInterval)
	c.HealthChecks = []*corev3.HealthCheck{{
		Interval: interval, NoTrafficInterval: interval, Timeout: durationpb.New(5 * time.Second), HealthyThreshold: wrapperspb.UInt32(1),
		TransportSocketMatchCriteria: socketMatch(""), // plaintext, even for an mTLS endpoint
		// An unexpected status fails a check at once. Timeouts and overload never do.
		UnhealthyThreshold: wrapperspb.UInt32(math.MaxUint32),
		HealthChecker: &corev3.HealthCheck_HttpHealthCheck_{HttpHealthCheck: &corev3.HealthCheck_HttpHealthCheck{
			Path: "/", RetriableStatuses: []*typev3.Int64Range{{Start: http.StatusGone + 1, End: 600}},
		}},
	}}
}

func (l proxyListener) tcp() *listenerv3.Listener {
	return newListener(l.name(), addressProto(l.address), "envoy.filters.network.tcp_proxy", &tcpproxyv3.TcpProxy{
		StatPrefix: "fairlead", ClusterSpecifier: &tcpproxyv3.TcpProxy_Cluster{Cluster: l.targets[0].String()},
		MaxConnectAttempts: wrapperspb.UInt32(maxTCPAttempts),
	})
}
