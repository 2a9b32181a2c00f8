package xds

import (
	"net/netip"
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	loadstatsv3 "github.com/envoyproxy/go-control-plane/envoy/service/load_stats/v3"
	"google.golang.org/protobuf/proto"
)

func TestAppendEndpoint_MatchesGeneratedTypes(t *testing.T) {
	state := endpointState{weight: maxWeight, verdict: "eligible"}.encode()
	var encoded []byte
	var got, want endpointv3.LocalityLbEndpoints
	for _, text := range []string{"10.0.0.1:80", "[::1]:1", "[2001:db8:1111:2222:3333:4444:5555:6666]:65535"} {
		address, e := netip.MustParseAddrPort(text), new(endpointv3.LbEndpoint)
		if err := proto.Unmarshal(state, e); err != nil {
			t.Fatal(err)
		}
		e.HostIdentifier = &endpointv3.LbEndpoint_Endpoint{Endpoint: &endpointv3.Endpoint{Address: addressProto(address)}}
		want.LbEndpoints = append(want.LbEndpoints, e)
		encoded = appendEndpoint(encoded, address, "", nil, state)
	}
	if err := proto.Unmarshal(encoded, &got); err != nil || !proto.Equal(&got, &want) {
		t.Errorf("got %v, %v; want %v", &got, err, &want)
	}
}

func TestActiveClusters_SkipsIdleAndTruncatedClusters(t *testing.T) {
	active := &endpointv3.ClusterStats{ClusterName: "a", UpstreamLocalityStats: []*endpointv3.UpstreamLocalityStats{{TotalErrorRequests: 1}, {}}}
	request := pack(&loadstatsv3.LoadStatsRequest{
		Node: &corev3.Node{Cluster: "c"}, ClusterStats: []*endpointv3.ClusterStats{{ClusterName: "idle"}, active},
	}).GetValue()
	if got := activeClusters(request); len(got) != 1 || !proto.Equal(got[0], active) {
		t.Errorf("got %v, want only %v", got, active)
	}
	for n := range request {
		if got := activeClusters(request[:n]); got != nil {
			t.Errorf("the first %d bytes: got %v, want none", n, got)
		}
	}
}
