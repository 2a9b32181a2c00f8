package xds_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	loadstatsv3 "github.com/envoyproxy/go-control-plane/envoy/service/load_stats/v3"
	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

var (
	plain  = view.Attributes{}
	tagged = view.Attributes{Tags: []view.Tag{{Name: "canary", Revisions: []string{"r1"}}}}
)

// startEnvoy publishes service "a" with two instances, and connects an Envoy to it through an agent.
func startEnvoy(c *cluster, delta bool, agentDir string) *client {
	c.t.Helper()
	c.publish("a", plain, endpoint(1), endpoint(2))
	c.startAgent(agentDir, "leader")
	x := c.connect("agent", delta, newNode("web-token", "a"))
	x.expect("CDS a", "EDS a", "LDS "+listenerName, "RDS "+listenerName)
	return x
}

func TestUpdates_SleepingInstancesAreListedBriefly(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.publish("a", view.Attributes{ScaledToZero: true}, view.Activator("127.0.0.9:80", "r1", ""))
		for _, want := range []int{2, 1} {
			x.acceptAll()
			localities := x.resources["EDS"]["a"].(*endpointv3.ClusterLoadAssignment).GetEndpoints()
			if len(localities) != want || !slices.Equal(x.healthy("a"), []string{"127.0.0.9"}) {
				t.Fatalf("endpoints = %v, want %d localities, and only the gateway healthy", localities, want)
			}
			time.Sleep(11 * time.Second)
		}
	})
}

func TestUpdates_AddBeforeUseAndRemoveLast(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.publish("a", plain, endpoint(2), endpoint(3))
		x.expect("EDS a")
		if w := x.cluster("a").GetCommonLbConfig().GetUpdateMergeWindow(); w == nil || w.AsDuration() != 0 {
			t.Error("Envoy may apply an update later than it acknowledges it")
		}

		c.publish("a", tagged, endpoint(2), endpoint(3))
		x.expect("CDS canary---a", "EDS canary---a", "RDS "+listenerName)
		if got := clusterOf(x.route("canary---a")); got != "canary---a" {
			t.Errorf("the tag's host name routes to cluster %q", got)
		}
		c.publish("a", plain, endpoint(2), endpoint(3))
		x.expect("EDS canary---a", "RDS "+listenerName, "CDS -canary---a")

		c.publish("a", view.Attributes{Owner: "someone"}, endpoint(2), endpoint(3))
		x.expect()
	})
}

func TestUpdates_EndpointsFollowChangedCluster(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.publish("a", view.Attributes{Protocol: view.GRPC}, endpoint(1), endpoint(2))
		x.expect("CDS a", "EDS a@h2")
		c.publish("a", view.Attributes{Protocol: view.GRPC, FailureCodes: view.FailureCodes{HTTP: []uint32{500}}}, endpoint(1), endpoint(2))
		x.expect("CDS a", "EDS a@h2")
		var options upstreamv3.HttpProtocolOptions
		err := x.cluster("a").GetTypedExtensionProtocolOptions()["envoy.extensions.upstreams.http.v3.HttpProtocolOptions"].UnmarshalTo(&options)
		if err != nil || options.GetExplicitHttpConfig().GetHttp2ProtocolOptions() == nil || options.GetCommonHttpProtocolOptions().GetIdleTimeout() == nil {
			t.Errorf("the cluster of a gRPC service has options %v, %v; want HTTP/2 and an idle timeout", &options, err)
		}
		c.publish("a", view.Attributes{Protocol: view.TCP}, endpoint(1), endpoint(2))
		if x.acceptAll(); x.networkFilter() != "envoy.filters.network.tcp_proxy" {
			t.Errorf("the listener of a TCP service has filter %s", x.networkFilter())
		}
	})
}

func TestUpdates_SlowClientSkipsVersions(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		for n := 3; n < 10; n++ {
			c.publish("a", plain, endpoint(n))
		}
		x.expect("EDS a", "EDS a")
		if got := x.healthy("a"); !slices.Equal(got, []string{"127.0.0.9"}) {
			t.Errorf("got endpoints %v, want the latest", got)
		}
	})
}

func TestUpdates_OnlySmallAdditionsWait(t *testing.T) {
	numbered := func(from, to int) (list []view.Endpoint) {
		for n := from; n < to; n++ {
			e := endpoint(1000 + n)
			e.Address = fmt.Sprint("127.0.0.1:", 1000+n)
			list = append(list, e)
		}
		return list
	}
	changed := func(i int, change func(*view.Endpoint)) []view.Endpoint {
		list := numbered(0, 301)
		change(&list[i])
		return list
	}
	for name, tt := range map[string]struct {
		next  []view.Endpoint
		waits bool
	}{
		"one addition":   {numbered(0, 301), true},
		"many additions": {numbered(0, 330), false},
		"a removal":      {numbered(1, 301), false},
		"a lower weight": {changed(0, func(e *view.Endpoint) { e.Weight-- }), false},
		"a new address":  {changed(0, func(e *view.Endpoint) { e.Address, e.Weight = "127.0.0.2:80", e.Weight+1 }), false},
		"a new revision": {changed(300, func(e *view.Endpoint) { e.Revision = "r2" }), false},
	} {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
				x := startEnvoy(c, delta, t.TempDir())
				c.publish("a", plain, numbered(0, 300)...)
				x.acceptAll()
				c.publish("a", plain, tt.next...)
				if s, _ := c.subscriber("agent/m1/web"); s.State() != routing.SyncBehind {
					t.Errorf("got subscriber %+v, want one that is behind", s)
				}
				if tt.waits {
					x.expect()
					time.Sleep(3 * time.Second)
				}
				x.expect("EDS a")
				if s, _ := c.subscriber("agent/m1/web"); len(x.healthy("a")) != len(tt.next) || s.State() != routing.SyncCurrent {
					t.Errorf("got %d endpoints and subscriber %+v, want %d and a current one", len(x.healthy("a")), s, len(tt.next))
				}
			})
		})
	}
}

func TestUpdates_ShrinkCapApplies(t *testing.T) {
	for _, server := range []string{"agent", "relay"} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t)
			endpoints := []view.Endpoint{endpoint(1), endpoint(2), endpoint(3), endpoint(4)}
			c.publish("a", plain, endpoints...)
			c.startRelay()
			c.startAgent(t.TempDir(), "relay")
			x := c.connect(server, true, newNode("web-token", "a"))
			x.acceptAll()
			endpoints = slices.Clone(endpoints)
			for i := range 3 {
				endpoints[i].Weight, endpoints[i].Verdict, endpoints[i].RemovalReason = 0, view.Ineligible, view.RemovedByHealth
			}
			c.publish("a", plain, endpoints...)
			if x.acceptAll(); len(x.healthy("a")) != 2 {
				t.Errorf("%s: got healthy endpoints %v, want two of the four", server, x.healthy("a"))
			}
		})
	}
}

// subscriber returns the leader's record of a client of service "a".
func (c *cluster) subscriber(identity string) (routing.Subscription, bool) {
	all := c.leader.Inspector.Subscriptions(c.t.Context(), "a", 0).Subscribers
	i := slices.IndexFunc(all, func(s routing.Subscription) bool { return s.Role+"/"+s.Name == identity })
	if i < 0 {
		return routing.Subscription{}, false
	}
	return all[i], true
}

func (c *cluster) stopWaits(instance string) bool {
	return !c.leader.Acks.StaleCallers("a", []string{instance}).Empty()
}

func TestSubscriber_PlannedStopWaitsForAck(t *testing.T) {
	for _, tt := range []struct{ name, agentUpstream, server, identity string }{
		{"agent", "leader", "agent", "agent/m1/web"},
		{"agent behind a relay", "relay", "agent", "agent/m1/web"},
		{"relay", "", "relay", "caller/web"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
				c.publish("a", plain, endpoint(1), endpoint(2), endpoint(3))
				subscribers := uint64(1)
				if tt.agentUpstream != "leader" {
					c.startRelay()
				}
				if tt.agentUpstream != "" {
					c.startAgent(t.TempDir(), tt.agentUpstream)
					subscribers++
				}
				x := c.connect(tt.server, delta, newNode("web-token", "a"))
				x.acceptAll()
				if s, _ := c.subscriber(tt.identity); s.State() != routing.SyncCurrent || !strings.Contains(s.Library, "envoy") {
					t.Fatalf("got subscriber %+v, want a current Envoy", s)
				}

				c.publish("a", plain, endpoint(2), endpoint(3))
				u := x.next()
				if s, _ := c.subscriber(tt.identity); !c.stopWaits("i1") || s.State() != routing.SyncBehind {
					t.Fatalf("the stop does not wait for the acknowledgement; subscriber: %+v", s)
				}
				x.accept(u)
				if settle(); c.stopWaits("i1") {
					t.Fatal("the stop still waits after the acknowledgement")
				}
				if r, _ := c.leader.Acks.Propagation("a"); r.Latency[slo.Removal].Count() != subscribers {
					t.Errorf("measured %d acknowledgements, want %d", r.Latency[slo.Removal].Count(), subscribers)
				}
				x.expect("RDS " + listenerName) // two instances get other retries than three

				c.publish("a", plain, endpoint(3))
				x.reject(x.next(), "bad\nendpoint")
				x.expect()
				if s, _ := c.subscriber(tt.identity); !c.stopWaits("i2") || s.State() != routing.SyncRejected || !strings.Contains(s.NackReason, "bad endpoint") {
					t.Fatalf("after a NACK, got subscriber %+v", s)
				}
				if time.Sleep(routing.AckGracePeriod); c.stopWaits("i2") {
					t.Error("the stop still waits after the grace period")
				}
				c.publish("a", plain, endpoint(3), endpoint(4))
				x.expect("EDS a")
				if s, _ := c.subscriber(tt.identity); s.State() != routing.SyncCurrent {
					t.Errorf("after recovering, got subscriber %+v", s)
				}
			})
		})
	}
}

func TestSubscriber_AckOfAnEarlierListDoesNotReleaseAStop(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		var all []view.Endpoint // enough that the routes do not depend on their number
		for n := range 9 {
			all = append(all, endpoint(n+1))
		}
		c.publish("a", plain, all[:8]...)
		x.acceptAll()
		c.publish("a", plain, all...)
		earlier := x.next()
		c.publish("a", plain, all[1:]...)
		x.accept(earlier)
		if settle(); !c.stopWaits("i1") {
			t.Fatal("the stop does not wait, although the client still has the instance")
		}
		if x.expect("EDS a"); c.stopWaits("i1") {
			t.Error("the stop still waits after the acknowledgement")
		}
	})
}

func TestSubscriber_ExitedLocalClientDoesNotDelayStops(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		startEnvoy(c, delta, t.TempDir()).close()
		c.publish("a", plain, endpoint(2))
		if _, listed := c.subscriber("agent/m1/web"); listed || c.stopWaits("i1") {
			t.Errorf("listed: %v, stop waits: %v; want neither", listed, c.stopWaits("i1"))
		}
	})
}

func TestSubscriber_DisconnectedClientDelaysStopsUntilItReturns(t *testing.T) {
	for _, server := range []string{"agent", "relay"} {
		t.Run(server, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
				dir := t.TempDir()
				c.publish("a", plain, endpoint(1), endpoint(2))
				start := map[string]func(){"agent": func() { c.startAgent(dir, "leader") }, "relay": func() { c.startRelay() }}
				start[server]()
				x := c.connect(server, delta, newNode("web-token", "a"))
				if x.acceptAll(); server == "agent" {
					c.stop("agent")
				} else {
					x.close()
				}
				if c.publish("a", plain, endpoint(2)); server == "agent" {
					start[server]()
				}
				if !c.stopWaits("i1") {
					t.Fatal("the stop does not wait for the disconnected client")
				}
				x.reconnect(server)
				if x.acceptAll(); c.stopWaits("i1") || len(x.healthy("a")) != 1 {
					t.Errorf("after reconnecting: stop waits: %v, endpoints: %v", c.stopWaits("i1"), x.healthy("a"))
				}
			})
		})
	}
}

func TestSubscriber_ReportedAgainAfterAgentReconnects(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.stop("leader")
		c.startLeader()
		time.Sleep(10 * time.Second)
		x.expect()
		if s, _ := c.subscriber("agent/m1/web"); s.State() != routing.SyncCurrent {
			t.Errorf("got subscriber %+v, want a current one", s)
		}
	})
}

func TestOutage_NewClientStartsFromAgentCache(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		dir := t.TempDir()
		startEnvoy(c, delta, dir).close()
		c.stop("leader")
		c.stop("agent")
		c.startAgent(dir, "leader")
		x := c.connect("agent", delta, newNode("web-token", "a", "uncached"))
		time.Sleep(2 * downstream.LoadTimeout)
		x.expect("CDS a", "EDS a", "LDS "+listenerName, "RDS "+listenerName)
	})
}

func TestOutage_ServerWithoutViewRemovesNothing(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.publish("a", tagged, endpoint(1), endpoint(2))
		x.acceptAll()
		c.stop("leader")
		c.stop("agent")
		c.startAgent(t.TempDir(), "leader")
		x.reconnect("agent")
		time.Sleep(time.Hour)
		x.expect()

		c.publish("a", tagged, endpoint(3))
		c.startLeader()
		time.Sleep(10 * time.Second)
		if x.acceptAll(); !slices.Equal(x.healthy("canary---a"), []string{"127.0.0.3"}) {
			t.Errorf("after the outage, got endpoints %v", x.healthy("canary---a"))
		}
	})
}

// After a store restore, the control plane is reachable but has no views yet.
func TestOutage_ClientKeepsClustersOfUnknownService(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.stop("agent")
		c.leader.Views.Forget("a")
		c.publish(view.DirectoryName, view.Attributes{Directory: []view.DirectoryEntry{{Name: "a"}}})
		c.startAgent(t.TempDir(), "leader")
		c.connect("agent", delta, newNode("")).subscribe("EDS", "a") // the agent then knows at once that there is no view
		time.Sleep(10 * time.Second)
		x.reconnect("agent")
		time.Sleep(10 * time.Second)
		if x.acceptAll(); x.cluster("a") == nil || len(x.healthy("a")) != 2 || clusterOf(x.route("a")) != "a" {
			t.Errorf("the client lost its configuration: %v", x.resources)
		}
		c.publish("a", tagged, endpoint(3))
		time.Sleep(10 * time.Second)
		if x.acceptAll(); x.cluster("canary---a") == nil {
			t.Errorf("the client did not get the clusters of the new view: %v", x.resources)
		}
	})
}

func TestPolicy_ForbiddenAndAllowedOnOneStream(t *testing.T) {
	restricted := view.Attributes{Callers: []string{"agent/m1/web"}}
	for token, allowed := range map[string]bool{"web-token": true, "job-token": false, "": false} {
		t.Run(token, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
				c.publish("a", restricted, endpoint(1))
				c.publish("elsewhere", view.Attributes{Callers: []string{"agent/m2"}}, endpoint(2))
				c.publish("open", plain, endpoint(3))
				c.startAgent(t.TempDir(), "leader")
				x := c.connect("agent", delta, newNode(token))
				x.subscribe("EDS", "a", "elsewhere")
				x.acceptAll()
				x.subscribe("EDS", "a", "elsewhere", "open")
				x.acceptAll()
				if len(x.healthy("a")) == 1 != allowed || len(x.healthy("elsewhere")) != 0 || len(x.healthy("open")) != 1 {
					t.Errorf("got endpoints %v", x.resources["EDS"])
				}
			})
		})
	}
}

func TestPolicy_ChangeAppliesToOpenStreams(t *testing.T) {
	// The first list denies only the workload, and the second the whole agent.
	for _, callers := range []string{"agent/m1/job", "agent/m2"} {
		eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
			x := startEnvoy(c, delta, t.TempDir())
			c.publish("a", view.Attributes{Callers: []string{callers}}, endpoint(2))
			time.Sleep(time.Second)
			x.acceptAll()
			if x.route("a").GetDirectResponse().GetStatus() != http.StatusForbidden || len(x.healthy("a")) != 0 || c.stopWaits("i1") {
				t.Fatalf("allowing %s: got route %v, endpoints %v, stop waits: %v", callers, x.route("a"), x.healthy("a"), c.stopWaits("i1"))
			}
			c.publish("a", plain, endpoint(2))
			x.acceptAll()
			if s, _ := c.subscriber("agent/m1/web"); x.route("a").GetRoute() == nil || len(x.healthy("a")) != 1 || !s.Current {
				t.Errorf("after allowing it again: got route %v, endpoints %v, subscriber %+v", x.route("a"), x.healthy("a"), s)
			}
		})
	}
}

func TestPolicy_DeniedAgentDoesNotServeItsOldView(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		startEnvoy(c, delta, t.TempDir()).close()
		c.publish("a", view.Attributes{Callers: []string{"agent/m2"}}, endpoint(1), endpoint(2))
		x := c.connect("agent", delta, newNode(""))
		x.subscribe("EDS", "a")
		if x.accept(x.next()); len(x.healthy("a")) != 0 {
			t.Errorf("the first update has endpoints %v", x.healthy("a"))
		}
	})
}

// closedWith returns the status with which the server closed the stream, or OK if it is open.
func (x *client) closedWith() codes.Code {
	settle()
	for {
		select {
		case _, open := <-x.updates:
			if !open {
				return status.Code(x.err)
			}
		default:
			return codes.OK
		}
	}
}

func names(prefix string, n int) (out []string) {
	for i := range n {
		out = append(out, fmt.Sprint(prefix, i))
	}
	return out
}

func TestBadClients_DoNotAffectOthers(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		good := startEnvoy(c, delta, t.TempDir())
		for name, tt := range map[string]struct {
			node  *corev3.Node
			names []string
			wait  time.Duration
			want  codes.Code
		}{
			"no node":          {nil, []string{"a"}, 0, codes.InvalidArgument},
			"wrong token":      {newNode("guess"), []string{"a"}, 0, codes.Unauthenticated},
			"invalid listener": {newNode("", "A b"), nil, 0, codes.InvalidArgument},
			"no request":       {newNode(""), nil, 15 * time.Second, codes.DeadlineExceeded},
			"no answer":        {newNode(""), []string{"a"}, time.Minute, codes.DeadlineExceeded},
			"too many names":   {newNode(""), names("s", 5000), 0, codes.ResourceExhausted},
			"invalid names":    {newNode(""), []string{"", "../x", "---a", "x\n", strings.Repeat("a", 1000)}, 0, codes.OK},
			"unknown names":    {newNode(""), names("s", 3000), 0, codes.OK},
		} {
			x := c.connect("agent", delta, tt.node)
			x.subscribe("EDS", tt.names...)
			time.Sleep(tt.wait)
			if got := x.closedWith(); got != tt.want {
				t.Errorf("%s: the stream's status is %v, want %v", name, got, tt.want)
			}
		}
		good.send("type.googleapis.com/unknown", &discoveryv3.DeltaDiscoveryRequest{})
		c.publish("b", plain, endpoint(5))
		good.subscribe("EDS", "a", "b")
		good.expect("EDS b")
		for label, want := range map[string]float64{"resource-name": 5, "resource-type": 1} {
			if got := c.counterValue("fairlead_xds_invalid_total", label); got != want {
				t.Errorf("counted %v for %s, want %v", got, label, want)
			}
		}
		if got := c.counterValue("fairlead_xds_streams_refused_total", "stalled"); got != 1 {
			t.Errorf("counted %v stalled streams, want 1", got)
		}
		if n := len(c.leader.SubscribedServices()); n > 2+downstream.MaxUnresolved {
			t.Errorf("the agent subscribes to %d services", n)
		}
	})
}

func TestLimits_ClientGetsMoreServicesThanItMayHaveUnresolved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		all := names("s", 2*downstream.MaxUnresolved+1)
		for _, name := range all {
			c.publish(name, plain, endpoint(1))
		}
		c.startAgent(t.TempDir(), "leader")
		x := c.connect("agent", true, newNode(""))
		x.subscribe("EDS", all...)
		if x.acceptAll(); len(x.resources["EDS"]) != len(all) {
			t.Errorf("got %d endpoint lists, want %d", len(x.resources["EDS"]), len(all))
		}
	})
}

func TestLimits_StreamsPerIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.startAgent(t.TempDir(), "leader")
		var first *client
		for range 10 {
			first = c.connect("agent", true, newNode("", "a"))
		}
		settle()
		for token, want := range map[string]codes.Code{"": codes.ResourceExhausted, "web-token": codes.OK} {
			if got := c.connect("agent", true, newNode(token, "a")).closedWith(); got != want {
				t.Errorf("token %q: got %v, want %v", token, got, want)
			}
		}
		first.close()
		if got := c.connect("agent", true, newNode("", "a")).closedWith(); got != codes.OK {
			t.Errorf("after a stream closed, got %v", got)
		}
	})
}

func TestLimits_RelayAppliesAdmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.startRelay().Server().Admission.SetParams(viewstream.AdmissionParams{Share: 5})
		var clients []*client
		for range 8 {
			clients = append(clients, c.connect("relay", true, newNode("web-token", "a")))
		}
		results := map[codes.Code]int{}
		for _, x := range clients {
			results[x.closedWith()]++
		}
		if results[codes.OK] != 5 || results[codes.ResourceExhausted] != 3 {
			t.Errorf("got results %v, want 5 admitted and 3 refused", results)
		}
	})
}

func TestLoadReports(t *testing.T) {
	byLocality := &endpointv3.UpstreamLocalityStats{
		Locality: &corev3.Locality{SubZone: "r1/1000"}, TotalSuccessfulRequests: 7, TotalErrorRequests: 3, TotalRequestsInProgress: 2,
	}
	byEndpoint := &endpointv3.UpstreamLocalityStats{
		Locality: byLocality.Locality, TotalSuccessfulRequests: 7, TotalErrorRequests: 3,
		UpstreamEndpointStats: []*endpointv3.UpstreamEndpointStats{
			{Address: port80("127.0.0.2"), TotalSuccessfulRequests: 7, TotalErrorRequests: 3},
			{Address: port80("127.0.0.99"), TotalErrorRequests: 5},
		},
	}
	for _, tt := range []struct {
		name, token, cluster string
		stats                *endpointv3.UpstreamLocalityStats
		want                 *pb.ReportOutcomesRequest
	}{
		{"by endpoint", "web-token", "a", byEndpoint, &pb.ReportOutcomesRequest{Rows: []*pb.InstanceOutcomes{{Instance: "i2", Ok: 7, Failed: 3}}}},
		{"by locality", "web-token", "canary---a", byLocality, &pb.ReportOutcomesRequest{Loads: []*pb.RevisionLoad{{Service: "a", Revision: "r1", Ok: 7, Failed: 3, InFlight: 2}}}},
		{"anonymous by endpoint", "", "a", byEndpoint, &pb.ReportOutcomesRequest{Loads: []*pb.RevisionLoad{{Service: "a", Revision: "r1", MilliConcurrency: 1}}}},
		{"anonymous by locality", "", "a", byLocality, &pb.ReportOutcomesRequest{Loads: []*pb.RevisionLoad{{Service: "a", Revision: "r1", InFlight: 2}}}},
		{"anonymous and denied", "", "restricted", byLocality, nil},
		{"denied", "job-token", "restricted", byEndpoint, nil},
		{"unknown service", "web-token", "b", byEndpoint, nil},
		{"unknown revision", "web-token", "a", &endpointv3.UpstreamLocalityStats{Locality: &corev3.Locality{SubZone: "\n/1"}, TotalErrorRequests: 1}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.publish("restricted", view.Attributes{Callers: []string{"agent/m1/web"}}, endpoint(2))
				x := startEnvoy(c, true, t.TempDir())
				x.subscribe("EDS", "a", "restricted")
				x.acceptAll()
				stream, err := loadstatsv3.NewLoadReportingServiceClient(c.dial("agent")).StreamLoadStats(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				stream.Send(&loadstatsv3.LoadStatsRequest{Node: newNode(tt.token)})
				if m, err := stream.Recv(); err != nil || !m.GetReportEndpointGranularity() {
					t.Fatalf("got %v, %v; want a request for per-endpoint counts", m, err)
				}
				stream.Send(&loadstatsv3.LoadStatsRequest{ClusterStats: []*endpointv3.ClusterStats{
					{ClusterName: tt.cluster, UpstreamLocalityStats: []*endpointv3.UpstreamLocalityStats{tt.stats}},
				}})
				time.Sleep(3 * time.Second)
				var want []*pb.ReportOutcomesRequest
				workload := map[string]string{"web-token": "web", "": "anonymous"}[tt.token]
				if tt.want != nil {
					tt.want.Workload, tt.want.Sequence = workload, 1
					want = append(want, tt.want)
				}
				if loads := tt.want.GetLoads(); len(loads) > 0 && loads[0].GetInFlight()+loads[0].GetMilliConcurrency() > 0 { // demand is followed by one report of zero
					want = append(want, &pb.ReportOutcomesRequest{Workload: workload, Sequence: 2, Loads: []*pb.RevisionLoad{{Service: "a", Revision: "r1"}}})
				}
				c.mu.Lock()
				defer c.mu.Unlock()
				if diff := cmp.Diff(want, c.reports, protocmp.Transform()); diff != "" {
					t.Errorf("reports (-want +got):\n%s", diff)
				}
			})
		})
	}
}

func TestSubscriber_StopWaitsForClientThatJustJoinedARelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.publish("a", plain, endpoint(1), endpoint(2))
		c.startRelay()
		x := c.connect("relay", true, newNode("web-token", "a"))
		time.Sleep(time.Millisecond) // before the relay's next periodic report
		x.accept(<-x.updates)
		c.publishNow("a", plain, endpoint(2))
		if synctest.Wait(); !c.stopWaits("i1") {
			t.Error("the stop does not wait for the new client")
		}
	})
}
