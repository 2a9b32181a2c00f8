package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	"github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	"github.com/envoyproxy/go-control-plane/pkg/server/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/view"
)

// startPeerPath starts an Envoy that gets v's endpoints from go-control-plane's snapshot cache.
func (b *bench) startPeerPath(ctx context.Context, v view.Service, cleanup *cleanups) (*xdsPath, error) {
	listen, err := freeAddress()
	if err != nil {
		return nil, err
	}
	snapshots, version := cache.NewSnapshotCache(true, cache.IDHash{}, nil), 0
	p := &xdsPath{listen: listen, setWithdrawn: func(out bool) error {
		version++
		s, err := cache.NewSnapshot(strconv.Itoa(version), map[resource.Type][]types.Resource{resource.EndpointType: {peerAssignment(v, out)}})
		if err != nil {
			return err
		}
		return snapshots.SetSnapshot(ctx, "peer", s)
	}}
	if err := p.setWithdrawn(false); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	g := grpc.NewServer()
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(g, server.NewServer(ctx, snapshots, nil))
	go g.Serve(l)
	cleanup.add(g.Stop)
	envoy, err := b.startEnvoy(ctx, fmt.Sprintf(peerEnvoyConfig, portOf(listen), v.Name, portOf(l.Addr().String())), listen)
	if err != nil {
		return nil, err
	}
	cleanup.add(envoy.kill)
	return p, envoy.await(ctx, "a response", func() bool { _, err := p.request(ctx); return err == nil })
}

// peerAssignment lists the first two endpoints as active and the others as standby. Like Fairlead, it
// omits a withdrawn endpoint.
func peerAssignment(v view.Service, firstWithdrawn bool) *endpointv3.ClusterLoadAssignment {
	groups := []*endpointv3.LocalityLbEndpoints{{}, {Priority: 1}}
	for i, e := range v.Endpoints {
		if i == 0 && firstWithdrawn {
			continue
		}
		address, group := netip.MustParseAddrPort(e.Address), groups[min(i/2, 1)]
		socket := &corev3.SocketAddress{Address: address.Addr().String(), PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: uint32(address.Port())}}
		group.LbEndpoints = append(group.LbEndpoints, &endpointv3.LbEndpoint{HealthStatus: corev3.HealthStatus_HEALTHY, HostIdentifier: &endpointv3.LbEndpoint_Endpoint{
			Endpoint: &endpointv3.Endpoint{Address: &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: socket}}},
		}})
	}
	policy := &endpointv3.ClusterLoadAssignment_Policy{OverprovisioningFactor: wrapperspb.UInt32(200)} // one of two endpoints is enough
	return &endpointv3.ClusterLoadAssignment{ClusterName: v.Name, Endpoints: groups, Policy: policy}
}

// peerEnvoyConfig is a format for the listener's port, the service and the xDS server's port.
const peerEnvoyConfig = `node: {id: peer, cluster: peer}
dynamic_resources:
  ads_config: {api_type: DELTA_GRPC, grpc_services: [{envoy_grpc: {cluster_name: xds}}]}
static_resources:
  listeners:
  - address: {socket_address: {address: 127.0.0.1, port_value: %[1]s}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: peer
          route_config:
            virtual_hosts: [{name: all, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: %[2]s}}]}]
          http_filters:
          - {name: router, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}}
  clusters:
  - name: %[2]s
    type: EDS
    eds_cluster_config: {eds_config: {ads: {}}}
    common_lb_config: {update_merge_window: 0s, healthy_panic_threshold: {value: 0}}
  - name: xds
    http2_protocol_options: {}
    load_assignment:
      cluster_name: xds
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: %[3]s}}}}]}]
`
