package main

import (
	"context"
	"log"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointpb "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	endpointservice "github.com/envoyproxy/go-control-plane/envoy/service/endpoint/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	"github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	"github.com/envoyproxy/go-control-plane/pkg/server/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const typeEDS = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"

// xdsServer serves go-control-plane's LinearCache, which resends each changed resource in full.
type xdsServer struct {
	cache *cache.LinearCache
	size  clusterSize

	mu      sync.Mutex
	removed map[string]map[int]bool // removed endpoints, by service and index
	acks    atomic.Int64
	sent    atomic.Int64
}

func startXDSServer(l net.Listener, size clusterSize) viewServer {
	x := &xdsServer{size: size, removed: map[string]map[int]bool{}}
	all := map[string]types.Resource{}
	for i := range size.services {
		all[serviceName(i)] = x.buildEDSResource(serviceName(i))
	}
	x.cache = cache.NewLinearCache(typeEDS, cache.WithInitialResources(all))
	s := server.NewServer(context.Background(), x.cache, server.CallbackFuncs{
		StreamDeltaRequestFunc: func(_ int64, r *discovery.DeltaDiscoveryRequest) error {
			if r.GetResponseNonce() != "" {
				x.acks.Add(1)
			}
			return nil
		},
		StreamDeltaResponseFunc: func(int64, *discovery.DeltaDiscoveryRequest, *discovery.DeltaDiscoveryResponse) { x.sent.Add(1) },
	})
	g := grpc.NewServer(grpc.Creds(credentials.NewTLS(selfSignedTLS())), grpc.StaticStreamWindowSize(1<<20), grpc.StaticConnWindowSize(1<<20)) // as for Fairlead
	endpointservice.RegisterEndpointDiscoveryServiceServer(g, s)
	go func() { log.Fatal(g.Serve(l)) }()
	return x
}

func (x *xdsServer) buildEDSResource(name string) *endpointpb.ClusterLoadAssignment {
	group := &endpointpb.LocalityLbEndpoints{Locality: &core.Locality{Zone: "a"}, LoadBalancingWeight: wrapperspb.UInt32(1)}
	for i := range x.size.endpoints {
		if x.removed[name][i] {
			continue
		}
		host, _, _ := net.SplitHostPort(endpointAddress(i))
		group.LbEndpoints = append(group.LbEndpoints, &endpointpb.LbEndpoint{
			HealthStatus: core.HealthStatus_HEALTHY, LoadBalancingWeight: wrapperspb.UInt32(1000),
			// Include the instance ID and revision, as Fairlead's views do.
			Metadata: &core.Metadata{FilterMetadata: map[string]*structpb.Struct{"envoy.lb": {Fields: map[string]*structpb.Value{"revision": structpb.NewStringValue(name + "-00001")}}}},
			HostIdentifier: &endpointpb.LbEndpoint_Endpoint{Endpoint: &endpointpb.Endpoint{Hostname: endpointID(name, i), Address: &core.Address{Address: &core.Address_SocketAddress{SocketAddress: &core.SocketAddress{
				Address: host, PortSpecifier: &core.SocketAddress_PortValue{PortValue: 8080},
			}}}}},
		})
	}
	return &endpointpb.ClusterLoadAssignment{ClusterName: name, Endpoints: []*endpointpb.LocalityLbEndpoints{group}}
}

// toggleEndpoint removes endpoint i of the named service, or restores it if it was removed.
func (x *xdsServer) toggleEndpoint(name string, i int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.removed[name] == nil {
		x.removed[name] = map[int]bool{}
	}
	if x.removed[name][i] {
		delete(x.removed[name], i)
	} else {
		x.removed[name][i] = true
	}
	if err := x.cache.UpdateResource(name, x.buildEDSResource(name)); err != nil {
		log.Fatal(err)
	}
}

// awaitAcks blocks until all responses are acknowledged and the server is idle.
func (x *xdsServer) awaitAcks(size clusterSize) {
	for quiet := 0; quiet < 3; {
		sent, acks := x.sent.Load(), x.acks.Load()
		time.Sleep(200 * time.Millisecond)
		if quiet++; x.sent.Load() != sent || x.acks.Load() != acks || sent < int64(size.subscribers) || acks < sent {
			quiet = 0
		}
	}
}

// failEndpoint removes one endpoint and returns the time until 99% and 99.9% of subscribers ack.
func (x *xdsServer) failEndpoint(size clusterSize) (p99, p999 time.Duration) {
	before, start := x.acks.Load(), time.Now()
	x.toggleEndpoint(serviceName(0), size.endpoints/2)
	return measureAckLatency(int64(size.subscribers), start, func() int64 { return x.acks.Load() - before })
}

// restoreEndpoint undoes failEndpoint and waits for all subscribers to acknowledge.
func (x *xdsServer) restoreEndpoint(size clusterSize) {
	x.awaitAcks(size)
	x.toggleEndpoint(serviceName(0), size.endpoints/2)
	x.awaitAcks(size)
}

// churn changes random endpoints for d and measures how long subscribers then take to catch up.
func (x *xdsServer) churn(size clusterSize, changesPerSecond float64, d time.Duration, _ int) churnResult {
	start := time.Now()
	out := churnResult{CatchUpSeconds: -1}
	for ; time.Since(start) < d; out.Changes++ {
		if wait := time.Until(start.Add(time.Duration(float64(out.Changes) / changesPerSecond * float64(time.Second)))); wait > 0 {
			time.Sleep(wait)
		}
		x.toggleEndpoint(serviceName(rand.IntN(size.services)), rand.IntN(size.endpoints))
	}
	finished := time.Now()
	for time.Since(finished) < time.Minute {
		if x.acks.Load() >= x.sent.Load() {
			out.CatchUpSeconds = time.Since(finished).Seconds()
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return out
}
