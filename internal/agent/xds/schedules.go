package xds

import (
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Envoy's round robin is periodic, so a caller that repeats a sequence of requests can send only one kind
// of request to a revision. Revisions could then not be compared. Envoy's random policy ignores weights, and
// its hashing policies cannot retry in another zone.
//
// Each cluster therefore has two round-robin schedules, and routes choose one at random. One is a subset
// that contains every endpoint, and the other is the fallback for requests that select no subset.
const subsetNamespace, subsetKey = "envoy.lb", "all"

// subsetMetadata returns the metadata that puts an endpoint in the subset, or that selects the subset.
func subsetMetadata() *corev3.Metadata {
	return &corev3.Metadata{FilterMetadata: map[string]*structpb.Struct{
		subsetNamespace: {Fields: map[string]*structpb.Value{subsetKey: structpb.NewBoolValue(true)}},
	}}
}

func subsetConfig() *clusterv3.Cluster_LbSubsetConfig {
	return &clusterv3.Cluster_LbSubsetConfig{
		FallbackPolicy:  clusterv3.Cluster_LbSubsetConfig_ANY_ENDPOINT,
		SubsetSelectors: []*clusterv3.Cluster_LbSubsetConfig_LbSubsetSelector{{Keys: []string{subsetKey}}},
	}
}

// eitherSchedule sends each request to one of the two schedules of a cluster.
func eitherSchedule(cluster string) *routev3.RouteAction_WeightedClusters {
	return &routev3.RouteAction_WeightedClusters{WeightedClusters: &routev3.WeightedCluster{
		Clusters: []*routev3.WeightedCluster_ClusterWeight{
			{Name: cluster, Weight: wrapperspb.UInt32(1)},
			{Name: cluster, Weight: wrapperspb.UInt32(1), MetadataMatch: subsetMetadata()},
		},
	}}
}
