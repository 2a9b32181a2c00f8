package xds_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	loadstatsv3 "github.com/envoyproxy/go-control-plane/envoy/service/load_stats/v3"
	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// instance returns a healthy endpoint. name is the DNS name that resolved to its address, if any.
func instance(id, revision, address, name string) view.Endpoint {
	return view.Endpoint{
		ID: id, Revision: revision, Address: address, Weight: view.FullWeight, Verdict: view.Eligible,
		Metadata: view.Metadata{HostName: name}.Encode(),
	}
}

func share(source string, percent int, revisions ...string) view.Share {
	return view.Share{Source: source, Percent: percent, Revisions: revisions}
}

// metadata returns Fairlead's metadata of the endpoints in a list, by IP address.
func (x *client) metadata(list string) map[string]map[string]any {
	out := map[string]map[string]any{}
	assignment, _ := x.resources["EDS"][list].(*endpointv3.ClusterLoadAssignment)
	for _, l := range assignment.GetEndpoints() {
		for _, e := range l.GetLbEndpoints() {
			out[e.GetEndpoint().GetAddress().GetSocketAddress().GetAddress()] = e.GetMetadata().GetFilterMetadata()["fairlead"].AsMap()
		}
	}
	return out
}

// received returns the names of the accepted resources of one type.
func (x *client) received(kind string) string {
	return strings.Join(slices.Sorted(maps.Keys(x.resources[kind])), " ")
}

func TestEndpoints_Metadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		x := startEnvoy(c, true, t.TempDir())
		vm := instance("i1", "vms", "127.0.0.1:80", "")
		vm.HealthUnknown = true
		c.counter++
		c.leader.Views.Publish(&view.Service{
			Name: "a", Epoch: epoch, Version: view.Version{Incarnation: epoch.Incarnation, Epoch: epoch.Number, Counter: c.counter},
			Attributes: view.Attributes{Shares: []view.Share{share("vms", 30, "vms"), share("pods", 30, "pods/7d9f"), share("", 40, "a-00001")}},
			Endpoints:  []view.Endpoint{vm, instance("i2", "pods/7d9f", "127.0.0.2:80", ""), instance("i3", "a-00001", "127.0.0.3:80", "")},
			Zones:      []view.ZoneStatus{{Group: "a-00001"}, {Group: "source/pods", DegradedConfidence: true}, {Group: "source/vms"}},
		}, viewdiff.Removes)
		time.Sleep(5 * time.Second)
		x.acceptAll()
		const want = "map[127.0.0.1:map[healthUnknown:true revision:vms source:vms verdict:eligible] " +
			"127.0.0.2:map[healthIgnored:true revision:pods/7d9f source:pods verdict:eligible] 127.0.0.3:map[revision:a-00001 verdict:eligible]]"
		if got := fmt.Sprint(x.metadata("a")); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	})
}

func TestEndpoints_OnlyClustersWithTLSGetTLSEndpoints(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		envoy := startEnvoy(c, delta, t.TempDir())
		secure := instance("i2", "r1", "https://127.0.0.2", "api.example.com")
		c.publish("a", plain, endpoint(1), secure, instance("i3", "r1", "http://127.0.0.3/v1", ""))
		rpc := c.connect("agent", delta, newNode("web-token"))
		rpc.subscribe("CDS", "a")
		rpc.subscribe("EDS", "a")
		if rpc.acceptAll(); !slices.Equal(rpc.healthy("a"), []string{"127.0.0.1"}) {
			t.Errorf("gRPC got the endpoints %v", rpc.healthy("a"))
		}

		// Without its CA bundle, Envoy keeps the old cluster, which must still follow the view.
		envoy.reject(envoy.next(), "cannot read the CA bundle")
		c.publish("a", plain, secure, endpoint(4))
		for u := envoy.next(); u != nil; u = envoy.next() {
			if u.kind == "CDS" {
				envoy.reject(u, "cannot read the CA bundle")
			} else {
				envoy.accept(u)
			}
		}
		if !slices.Equal(envoy.healthy("a"), []string{"127.0.0.4"}) {
			t.Errorf("Envoy's plaintext cluster got the endpoints %v", envoy.healthy("a"))
		}
	})
}

func TestUpdates_ReplacedClusterKeepsItsEndpoints(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.publish("a", plain, instance("i3", "r1", "http://127.0.0.3/v1", ""), instance("i4", "r1", "http://127.0.0.4/v1", ""))
		for u := x.next(); x.cluster("a") != nil; u = x.next() {
			if !c.stopWaits("i1") || len(x.healthy("a")) != 2 {
				t.Fatalf("while the old cluster exists, it has %v and the stop waits: %v", x.healthy("a"), c.stopWaits("i1"))
			}
			x.accept(u)
		}
		if x.acceptAll(); c.stopWaits("i1") {
			t.Error("the stop still waits")
		}
	})
}

func TestLoadReports_NameRevisionsOfSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		pod := instance("i1", "pods/7d9f", "127.0.0.1:80", "")
		pod.Metadata = view.Metadata{Ports: map[string]int{"rpc": 9000}}.Encode()
		c.publish("a", view.Attributes{
			Shares: []view.Share{share("vms", 50), share("pods", 50, "pods/7d9f")}, Ports: []view.Port{{Name: "http", Number: 80}, {Name: "rpc", Number: 9090}},
		}, pod)
		c.startAgent(t.TempDir(), "leader")
		x := c.connect("agent", true, newNode("web-token"))
		x.subscribe("EDS", "a:9090")
		x.acceptAll()
		stream, err := loadstatsv3.NewLoadReportingServiceClient(c.dial("agent")).StreamLoadStats(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		locality := x.resources["EDS"]["a:9090"].(*endpointv3.ClusterLoadAssignment).GetEndpoints()[0].GetLocality()
		stream.Send(&loadstatsv3.LoadStatsRequest{Node: x.node})
		stream.Send(&loadstatsv3.LoadStatsRequest{ClusterStats: []*endpointv3.ClusterStats{
			{ClusterName: "a:9090", UpstreamLocalityStats: []*endpointv3.UpstreamLocalityStats{{Locality: locality, TotalSuccessfulRequests: 7}}},
		}})
		if _, loads := c.takeReports(); len(loads) != 1 || loads[0].GetRevision() != "pods/7d9f" || loads[0].GetOk() != 7 {
			t.Errorf("got loads %v", loads)
		}
	})
}

// publishListed publishes services with one instance and an alias each, and a directory of them.
func (c *cluster) publishListed(callers map[string][]string) {
	var directory view.Attributes
	for _, name := range slices.Sorted(maps.Keys(callers)) {
		a := view.Attributes{Callers: callers[name], Aliases: []string{name + ".example.com"}}
		c.publish(name, a, endpoint(1))
		directory.Directory = append(directory.Directory, view.DirectoryEntry{Name: name, Aliases: a.Aliases, Callers: a.Callers})
	}
	c.publish(view.DirectoryName, directory)
}

func TestDirectory_RevealsOnlyAllowedServicesAndSurvivesOutage(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		dir := t.TempDir()
		services := map[string][]string{"a": nil, "closed": {"agent/m1/job"}, "secret": authz.Deny.Publish([]string{"agent/m1/job"})}
		c.publishListed(services)
		c.startAgent(dir, "leader")
		running := c.connect("agent", delta, newNode("web-token", "*"))
		running.acceptAll()
		services["later"] = authz.Deny.Publish([]string{"agent/m1/web"})
		c.publishListed(services)
		for _, state := range []string{"connected", "outage"} {
			rpc := c.connect("agent", delta, newNode("web-token"))
			rpc.subscribe("LDS", "later.example.com:443", "closed.example.com", "secret.example.com", "unknown.example.com")
			fresh := c.connect("agent", delta, newNode("web-token", "*"))
			time.Sleep(3 * time.Second)
			if rpc.acceptAll(); rpc.received("LDS") != "closed.example.com later.example.com:443" {
				t.Errorf("%s: gRPC has the listeners %s", state, rpc.received("LDS"))
			}
			for _, x := range []*client{running, fresh} {
				x.acceptAll()
				if x.received("EDS") != "a later" || clusterOf(x.route("later.example.com")) != "later" || strings.Contains(fmt.Sprint(x.resources), "secret") {
					t.Errorf("%s: Envoy has %v", state, x.resources)
				}
			}
			if state == "connected" {
				c.stop("leader")
				c.stop("agent")
				c.startAgent(dir, "leader")
				running.reconnect("agent")
			}
		}
	})
}

func TestUpstreamsFile_ChangesRunningEnvoys(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		dir := t.TempDir()
		c.publish("b", plain, endpoint(3))
		c.publish("closed", view.Attributes{Callers: []string{"agent/m1/job"}}, endpoint(4))
		c.publish("db", view.Attributes{Protocol: view.TCP}, endpoint(5))
		x := startEnvoy(c, delta, dir)
		other := c.connect("agent", delta, newNode("job-token", "a"))
		other.acceptAll()
		write := func(text string) {
			if err := os.WriteFile(filepath.Join(dir, "upstreams"), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
		}
		check := func(when string) {
			t.Helper()
			x.acceptAll()
			if x.received("LDS") != listenerName+" listener/127.0.0.1:5432 listener/drain" || len(x.healthy("db@tcp")) != 1 ||
				clusterOf(x.route("b")) != "b" || clusterOf(x.route("localhost")) != "a" || len(x.healthy("closed")) != 0 {
				t.Fatalf("%s: Envoy has the listeners %s and the endpoint lists %s", when, x.received("LDS"), x.received("EDS"))
			}
		}
		const valid = "# comment\nweb b=127.0.0.1:10000\nweb closed=127.0.0.1:10000\nagent/m1/web db=127.0.0.1:5432\n"
		write(valid)
		check("after the change")
		other.expect()
		for _, invalid := range []string{"web b\n", "web B=127.0.0.1:1\n", "web b=127.0.0.1:0\n"} {
			write(invalid)
			x.expect()
		}
		write(valid)
		c.stop("leader")
		c.stop("agent")
		c.startAgent(dir, "leader")
		x.reconnect("agent")
		check("after the agent restarted")
		x = c.connect("agent", delta, newNode("web-token", "a"))
		check("in a new Envoy")
		write("")
		if x.acceptAll(); x.received("EDS") != "a" {
			t.Errorf("after the removal, Envoy has the endpoint lists %s", x.received("EDS"))
		}
	})
}

func TestTCP_AddressStaysForTheDrainTime(t *testing.T) {
	tcp := view.Attributes{Protocol: view.TCP, DrainSeconds: 60}
	overridden := endpoint(1)
	overridden.Weight, overridden.RemovalReason = 0, view.RemovedByOverride
	for name, leave := range map[string]func(*cluster, *client, string){
		"removed":         func(c *cluster, _ *client, _ string) { c.publish("a", tcp, endpoint(2)) },
		"out of rotation": func(c *cluster, _ *client, _ string) { c.publish("a", tcp, overridden, endpoint(2)) },
		"denied": func(c *cluster, _ *client, _ string) {
			c.publish("a", view.Attributes{Protocol: view.TCP, Callers: []string{"agent/m1/job"}}, endpoint(2))
		},
		"deleted": func(c *cluster, _ *client, _ string) {
			c.counter++
			c.leader.Views.Publish(&view.Service{
				Name: "a", Deleted: true, Epoch: epoch, Version: view.Version{Incarnation: epoch.Incarnation, Epoch: epoch.Number, Counter: c.counter},
			}, viewdiff.Removes)
		},
		"while the agent restarts": func(c *cluster, x *client, dir string) {
			c.stop("agent")
			c.publish("a", tcp, endpoint(2))
			c.startAgent(dir, "leader")
			x.reconnect("agent")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, dir := newCluster(t), t.TempDir()
				c.publish("a", tcp, endpoint(1), endpoint(2))
				c.startAgent(dir, "leader")
				x := c.connect("agent", true, newNode("web-token", "a"))
				x.acceptAll()
				leave(c, x, dir)
				left := time.Now()
				if x.acceptAll(); c.stopWaits("i1") && name != "out of rotation" {
					t.Error("a planned stop waits for the drain time")
				}
				c.stop("leader")
				for _, step := range []struct {
					after time.Duration
					want  any
				}{{58 * time.Second, true}, {61 * time.Second, nil}} {
					time.Sleep(time.Until(left.Add(step.after)))
					x.acceptAll()
					if m := x.metadata("a@tcp")["127.0.0.1"]; m["draining"] != step.want || (m == nil) != (step.want == nil) {
						t.Errorf("after %v, the endpoints are %v", step.after, x.metadata("a@tcp"))
					}
					usable := x.metadata("a@tcp")
					if len(usable) == 0 {
						t.Errorf("after %v, the list is empty, which crashes Envoy", step.after)
					}
					maps.DeleteFunc(usable, func(_ string, m map[string]any) bool { return m["draining"] == true })
					if (len(usable) == 0) != (name == "denied" || name == "deleted") {
						t.Errorf("after %v, new connections go to %v", step.after, usable)
					}
				}
			})
		})
	}
}

func TestRelay_DrainsStreamsGradually(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.publish("a", plain, endpoint(1))
		r := c.startRelay()
		var clients []*client
		for range 10 {
			x := c.connect("relay", true, newNode("web-token", "a"))
			x.acceptAll()
			clients = append(clients, x)
		}
		r.Server().Admission.SetParams(viewstream.AdmissionParams{Floor: 1})
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		go r.Drain(ctx)
		time.Sleep(17 * time.Second)
		c.publish("a", plain, endpoint(2))
		updated := 0
		for _, x := range clients {
			updated += len(x.updates)
		}
		if updated != 5 {
			t.Errorf("halfway, %d of 10 clients receive updates", updated)
		}
		<-ctx.Done()
		for _, x := range clients {
			if code := x.closedWith(); code != codes.Unavailable {
				t.Errorf("at the deadline, a stream has the status %v", code)
			}
		}
	})
}
