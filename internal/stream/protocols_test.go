// Package stream checks that the protocols in this directory agree with each other.
package stream_test

import (
	"context"
	"fmt"
	"maps"
	"math"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	mdns "github.com/miekg/dns"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/dns"
	"github.com/fairlead-platform/fairlead/internal/agent/xds"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

// shares holds each address's fraction of requests: at the best priority, and at the standby one.
type shares [2]map[string]float64

func (s *shares) add(priority int, address string, weight float64) {
	if s[priority] == nil {
		s[priority] = map[string]float64{}
	}
	s[priority][address] += weight
}

func (s shares) normalized() shares {
	for _, m := range s {
		total := 0.0
		for _, w := range m {
			total += w
		}
		for address := range m {
			m[address] /= total
		}
	}
	return s
}

func (s shares) equal(o shares) bool {
	near := func(a, b float64) bool { return math.Abs(a-b) < 0.001 }
	return maps.EqualFunc(s[0], o[0], near) && maps.EqualFunc(s[1], o[1], near)
}

func (s shares) addresses() []string {
	return slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(s[0])), maps.Keys(s[1]))))
}

var (
	revisions = []string{"r1", "r2", "r3"}
	zones     = []string{"a", "b", "c"}
)

// drawView returns a view with splits, a tag, zones, ramping and unhealthy endpoints, and reused addresses.
func drawView(t *rapid.T) view.Service {
	v := view.Service{Name: "web", Attributes: view.Attributes{
		AnyZone: rapid.Bool().Draw(t, "anyZone"),
		Tags:    []view.Tag{{Name: "canary", Revisions: []string{rapid.SampledFrom(revisions).Draw(t, "tagged")}}},
	}}
	if percent := rapid.SampledFrom([]int{-1, 0, 10, 50}).Draw(t, "percent"); percent >= 0 {
		v.Shares = []view.Share{{Percent: 100 - percent, Revisions: revisions[:1]}, {Percent: percent, Revisions: revisions[1:2]}}
	}
	for _, zone := range zones {
		v.Zones = append(v.Zones, view.ZoneStatus{Group: "g", Zone: zone, DegradedConfidence: rapid.IntRange(0, 4).Draw(t, "degraded") == 4})
	}
	for i := range rapid.IntRange(1, 12).Draw(t, "endpoints") {
		slot := rapid.IntRange(1, 30).Draw(t, "slot")
		e := resolvertest.Endpoint(fmt.Sprintf("i%02d", i), fmt.Sprintf("127.0.0.%d:80", slot))
		e.Revision, e.Zone = revisions[slot%3], zones[slot/3%3]
		if e.Weight = rapid.SampledFrom([]int{1000, 1000, 100, 1, 0}).Draw(t, "weight"); e.Weight == 0 {
			e.Verdict, e.RemovalReason = view.Ineligible, view.RemovedByHealth
		}
		v.Endpoints = append(v.Endpoints, e)
	}
	return v
}

// TestProtocols_ReturnSameEndpoints compares the resolver, both variants of xDS, and DNS. Each case has
// two successive views, so that the shrink cap can take effect.
func TestProtocols_ReturnSameEndpoints(t *testing.T) {
	control := resolvertest.New(t)
	rapid.Check(t, func(t *rapid.T) {
		first, second := drawView(t), drawView(t)
		second.Owner = "second"
		zone, tag := rapid.SampledFrom(append([]string{"", "other"}, zones...)).Draw(t, "zone"), rapid.SampledFrom([]string{"", "canary"}).Draw(t, "tag")
		control.Publish(first)
		a := startAgent(t, control, zone)
		control.Publish(second)
		a.awaitOwner(t, second.Owner)

		name := strings.TrimPrefix(tag+"---web", "---")
		want := a.querySRV(t, name)
		for _, delta := range []bool{true, false} {
			if byEndpoint, byLocality := sharesOf(t, a.queryEDS(t, name, delta)); !byEndpoint.equal(want) || !slices.Equal(byLocality.addresses(), want.addresses()) {
				t.Fatalf("xDS (delta: %v) gives %v to Envoy and %v to gRPC, but SRV gives %v", delta, byEndpoint, byLocality, want)
			} else if !hasDuplicates(a.view(t)) && !byLocality.equal(want) {
				t.Fatalf("xDS gives %v to gRPC, but SRV gives %v", byLocality, want)
			}
		}
		if got := a.queryA(t, name); !slices.Equal(got, slices.Sorted(maps.Keys(want[0]))) {
			t.Fatalf("A records name %v, but SRV gives %v", got, want)
		}
		if got := a.pickAll(tag); !slices.Equal(got, want.addresses()) {
			t.Fatalf("the resolver can pick %v, but SRV gives %v", got, want)
		}
	})
}

func hasDuplicates(v *view.Service) bool {
	addresses := map[string]bool{}
	for _, e := range v.Endpoints {
		addresses[e.Address] = true
	}
	return len(addresses) < len(v.Endpoints)
}

type testAgent struct {
	resolver *resolver.Resolver
	views    *viewclient.Client
	ads      discoveryv3.AggregatedDiscoveryServiceClient
	dns      string
}

func must[T any](t *rapid.T) func(T, error) T {
	return func(v T, err error) T {
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func startAgent(t *rapid.T, control *resolvertest.Server, zone string) *testAgent {
	dir := must[string](t)(os.MkdirTemp("", "agent"))
	cfg := control.Config(dir, "web")
	cfg.Zone, cfg.InitialFetchTimeout = zone, time.Minute
	r := must[*resolver.Resolver](t)(resolver.Open(context.Background(), cfg))
	identity := must[*credential.Dir](t)(credential.Open(control.IdentityDir()))
	a := must[*agent.Agent](t)(agent.New(agent.Config{Role: "agent", Name: "m1", Views: viewclient.Config{
		Name: identity.Name(), Dir: dir + "/agent", Servers: cfg.Servers,
		Dial: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(identity.TLS()))},
	}}))
	for !a.Views().Has("web") {
		_, _ = a.Resolve(t.Context(), &pb.ResolveRequest{Service: "web", Wait: durationpb.New(time.Second)})
	}
	hub := a.NewHub()
	dnsServer := must[*dns.Server](t)(dns.Listen("127.0.0.1:0", dns.Config{Hub: hub, Identity: a.Anonymous("dns"), Zone: zone}))
	g, l := grpc.NewServer(xds.ServerOptions()...), must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	xds.New(xds.Config{Hub: hub, Authenticate: a.Authenticate, Zone: zone}).Register(g)
	conn := must[*grpc.ClientConn](t)(grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	var running sync.WaitGroup
	running.Go(func() { g.Serve(l) })
	running.Go(func() { dnsServer.Run(context.Background()) })
	t.Cleanup(func() {
		conn.Close()
		g.Stop()
		dnsServer.Close()
		running.Wait()
		r.Close()
		a.Close()
		os.RemoveAll(dir)
	})
	return &testAgent{r, a.Views(), discoveryv3.NewAggregatedDiscoveryServiceClient(conn), dnsServer.Addr().String()}
}

// awaitOwner waits until the resolver and the agent have received the view with the given owner.
func (a *testAgent) awaitOwner(t *rapid.T, owner string) {
	for _, watch := range []func(func(*view.Service)) func(){a.resolver.Watch, a.views.OnChange} {
		ctx, cancel := context.WithCancel(t.Context())
		stop := watch(func(v *view.Service) {
			if v.Owner == owner {
				cancel()
			}
		})
		<-ctx.Done()
		stop()
	}
}

func (a *testAgent) view(t *rapid.T) *view.Service {
	return must[resolver.Resolution](t)(a.resolver.Resolve("web")).View
}

// pickAll returns every address that the resolver picks as more and more endpoints are excluded.
func (a *testAgent) pickAll(tag string) (addresses []string) {
	var options []resolver.Option
	if tag != "" {
		options = append(options, resolver.Tag(tag))
	}
	for {
		p, err := a.resolver.Pick("web", options...)
		if err != nil {
			slices.Sort(addresses)
			return slices.Compact(addresses)
		}
		addresses, options = append(addresses, p.Address()), append(options, p.Exclude())
		p.Done(resolver.Unknown)
	}
}

func (a *testAgent) query(t *rapid.T, name string, qtype uint16) *mdns.Msg {
	client := mdns.Client{Net: "tcp", Timeout: time.Minute}
	m, _, err := client.Exchange(new(mdns.Msg).SetQuestion(name+".fairlead.internal.", qtype), a.dns)
	if err != nil || m.Rcode != mdns.RcodeSuccess {
		t.Fatalf("DNS query failed: %v\n%v", err, m)
	}
	return m
}

func (a *testAgent) querySRV(t *rapid.T, name string) (s shares) {
	m, glue := a.query(t, name, mdns.TypeSRV), map[string]net.IP{}
	for _, rr := range m.Extra {
		glue[rr.Header().Name] = rr.(*mdns.A).A
	}
	for _, rr := range m.Answer {
		srv := rr.(*mdns.SRV)
		s.add(int(srv.Priority), fmt.Sprintf("%s:%d", glue[srv.Target], srv.Port), float64(srv.Weight))
	}
	return s.normalized()
}

func (a *testAgent) queryA(t *rapid.T, name string) (addresses []string) {
	for _, rr := range a.query(t, name, mdns.TypeA).Answer {
		addresses = append(addresses, rr.(*mdns.A).A.String()+":80")
	}
	slices.Sort(addresses)
	return addresses
}

func (a *testAgent) queryEDS(t *rapid.T, name string, delta bool) *endpointv3.ClusterLoadAssignment {
	const typeURL = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
	var body *anypb.Any
	if node := (&corev3.Node{Id: "test"}); delta {
		s := must[discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesClient](t)(a.ads.DeltaAggregatedResources(t.Context()))
		s.Send(&discoveryv3.DeltaDiscoveryRequest{Node: node, TypeUrl: typeURL, ResourceNamesSubscribe: []string{name}})
		body = must[*discoveryv3.DeltaDiscoveryResponse](t)(s.Recv()).GetResources()[0].GetResource()
	} else {
		s := must[discoveryv3.AggregatedDiscoveryService_StreamAggregatedResourcesClient](t)(a.ads.StreamAggregatedResources(t.Context()))
		s.Send(&discoveryv3.DiscoveryRequest{Node: node, TypeUrl: typeURL, ResourceNames: []string{name}})
		body = must[*discoveryv3.DiscoveryResponse](t)(s.Recv()).GetResources()[0]
	}
	out := new(endpointv3.ClusterLoadAssignment)
	if err := body.UnmarshalTo(out); err != nil {
		t.Fatal(err)
	}
	return out
}

// sharesOf returns the shares that follow from endpoint weights, as in Envoy, and from locality weights,
// as in gRPC. It fails if either client would reject the list.
func sharesOf(t *rapid.T, a *endpointv3.ClusterLoadAssignment) (byEndpoint, byLocality shares) {
	if err := a.ValidateAll(); err != nil { // includes weights of 0
		t.Fatal(err)
	}
	seen := map[string]bool{}
	checkUnique := func(key string) {
		if seen[key] {
			t.Fatalf("%s is listed twice in %v", key, a)
		}
		seen[key] = true
	}
	for _, l := range a.GetEndpoints() {
		checkUnique(fmt.Sprint(l.GetPriority(), l.GetLocality()))
		for _, e := range l.GetLbEndpoints() {
			socket := e.GetEndpoint().GetAddress().GetSocketAddress()
			address := fmt.Sprintf("%s:%d", socket.GetAddress(), socket.GetPortValue())
			if checkUnique(address); e.GetHealthStatus() == corev3.HealthStatus_HEALTHY {
				byEndpoint.add(int(l.GetPriority()), address, float64(e.GetLoadBalancingWeight().GetValue()))
				byLocality.add(int(l.GetPriority()), address, float64(l.GetLoadBalancingWeight().GetValue())/float64(len(l.GetLbEndpoints())))
			}
		}
	}
	return byEndpoint.normalized(), byLocality.normalized()
}
