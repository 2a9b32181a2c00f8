//go:build slow

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	testpb "google.golang.org/grpc/interop/grpc_testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestXDS_DeploysFailNoRequest(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.deployServices("2")
	clients := c.startClients(clientKinds, "--workload", "shop")
	waitMore, finish := loadAll(t, clients)
	for revision := 2; revision <= 11; revision++ {
		for _, service := range xdsServices {
			c.must("deploy", service, "--force")
		}
		for _, x := range clients {
			x.route.waitFor(t, http.StatusOK, fmt.Sprintf("%s-%05d", x.service, revision))
		}
	}
	// Unlike a deploy, these stop instances that had traffic a moment ago.
	for _, service := range xdsServices {
		c.must("restart", service)
		c.must("scale", service, "1")
		c.must("restart", service)
		c.must("rollback", service)
	}
	waitMore()
	finish()
}

func TestXDS_SplitAndSlowStart(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.deployServices("2")
	clients := c.startClients(clientKinds)
	// step changes both services, waits until they have the given weights, and checks all clients.
	step := func(name string, weights []uint32, change func(service string)) {
		for _, service := range xdsServices {
			change(service)
		}
		shares := map[string]map[string]float64{}
		for _, service := range xdsServices {
			eventually(t, fmt.Sprintf("%s has the weights %v", service, weights), func() bool {
				var got []uint32
				resolved := query[pb.ResolveResponse](c.fixture, "resolve", service)
				for _, e := range resolved.GetEndpoints() {
					isStandby := func(s *pb.RouteShare) bool {
						return (s.GetSessionsOnly() || s.GetAssetsOnly()) && slices.Contains(s.GetRevisions(), e.GetRevision())
					}
					if !slices.ContainsFunc(resolved.GetShares(), isStandby) {
						got = append(got, e.GetWeight())
					}
				}
				slices.Sort(got)
				return slices.Equal(got, weights)
			})
			c.waitCurrent(service, 2)
			shares[service] = c.publishedShares(service, nil)
		}
		t.Run(name, func(t *testing.T) {
			forEach(t, clients, func(t *testing.T, x *xdsClient) { x.route.assertShares(t, shares[x.service]) })
		})
	}
	step("split", []uint32{1000, 1000, 1000, 1000}, func(service string) {
		c.setPolicy(service, "ramp: {seconds: 0}")
		c.must("deploy", service, "--force")
		c.must("traffic", service, rev1(service)+"=90", rev2(service)+"=10")
	})
	step("slow start", []uint32{250, 1000, 1000}, func(service string) {
		c.setPolicy(service, "ramp: {seconds: 3600, steps: [0.25, 1]}")
		c.must("traffic", service, "LATEST=100")
		c.must("scale", service, "3")
	})
}

func TestXDS_SurvivesOutageAndRestarts(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.deployServices("2")
	agent := c.startAgent(porttest.Free(t), "--token", c.token("agent"))
	clients := c.startClients(clientKinds, "--workload", "shop", "--service=missing") // never has a view
	waitMore, finish := loadAll(t, clients)
	var saved []string
	eventually(t, "the agent has saved both views", func() bool {
		saved, _ = filepath.Glob(filepath.Join(c.data, "agent/a1/fairlead/views", "*.view"))
		return len(saved) == 2
	})

	c.server.kill()
	waitMore()
	restartAgent := func(whileDown func()) {
		agent.kill()
		whileDown()
		agent = c.startAgent(c.xds)
		eventually(t, "the clients reconnect", func() bool { return metricOf(agent, "fairlead_xds_streams") == float64(len(clients)) })
		waitMore()
	}
	restartAgent(waitMore)
	finish()

	for i, x := range clients {
		x.kill()
		clients[i] = c.runClient(x.clientKind, x.route.address, x.config)
		x.route.waitFor(t, http.StatusOK, "")
	}
	waitMore, finish = loadAll(t, clients)
	// An agent that has lost its views must not take away those of its clients.
	restartAgent(func() {
		if err := errors.Join(os.Remove(saved[0]), os.Remove(saved[1])); err != nil {
			t.Fatal(err)
		}
	})
	// Clients wait 15 s before they decide that a resource does not exist.
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); {
		waitMore()
	}
	// The clients follow changes again once the control plane is back.
	c.up("--min-ready", "200ms")
	for _, service := range xdsServices {
		c.waitCurrent(service, 2)
		c.must("deploy", service, "--force")
	}
	for _, x := range clients {
		x.route.waitFor(t, http.StatusOK, rev2(x.service))
	}
	finish()
}

// metricOf returns a metric of a server process, or 0.
func metricOf(p *process, name string) float64 {
	_, rest, _ := strings.Cut(p.waitFor(" is up: "), "ops http://")
	address, _, _ := strings.Cut(rest, "/")
	text, _ := fetch("http://" + address + "/metrics")
	_, rest, _ = strings.Cut(text, "\n"+name+" ")
	line, _, _ := strings.Cut(rest, "\n")
	value, _ := strconv.ParseFloat(line, 64)
	return value
}

func TestXDS_ZonesAndTags(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t, "--zones", "a,b")
	c.deployServices("4")
	for _, service := range xdsServices {
		c.setPolicy(service, "ramp: {seconds: 0}")
	}
	clients := c.startClients(clientKinds, "--zone", "b")
	forEach(t, clients, func(t *testing.T, x *xdsClient) {
		x.route.waitUses(t, c.publishedShares(x.service, func(e *pb.ResolvedEndpoint) bool { return e.GetZone() == "b" }))
	})
	for _, service := range xdsServices {
		c.must("deploy", service, "--force", "--no-traffic", "--tag", "canary")
		c.setPolicy(service, "zonePolicy: any")
	}
	forEach(t, clients, func(t *testing.T, x *xdsClient) {
		x.to("canary---"+x.service).waitFor(t, http.StatusOK, rev2(x.service))
		x.route.waitUses(t, c.publishedShares(x.service, nil))
	})
	for _, service := range xdsServices {
		c.must("traffic", service, "--tag", "canary="+rev1(service))
	}
	forEach(t, clients, func(t *testing.T, x *xdsClient) {
		x.to("canary---"+x.service).waitFor(t, http.StatusOK, rev1(x.service))
	})
	waitMore, finish := loadAll(t, clients)
	for _, service := range xdsServices {
		c.must("traffic", service, "--tag", "canary-")
	}
	forEach(t, clients, func(t *testing.T, x *xdsClient) {
		x.waitError(t, "canary---"+x.service, http.StatusNotFound, codes.Unavailable)
	})
	waitMore()
	finish()
}

// A client uses other zones as soon as its own instances stop accepting connections.
func TestXDS_ZoneFailoverNeedsNoControlPlane(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t, "--zones", "a,b")
	c.deployServices("4")
	clients := c.startClients(clientKinds, "--zone", "b")
	var pids []int
	for _, x := range clients {
		x.route.waitUses(t, c.publishedShares(x.service, func(e *pb.ResolvedEndpoint) bool { return e.GetZone() == "b" }))
	}
	for _, service := range xdsServices {
		for _, i := range c.status(service).Instances {
			if i.Zone == "b" {
				pids = append(pids, i.Pid)
			}
		}
	}
	c.server.kill()
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the instance is dead", func() bool { return !alive(pid) })
	}
	forEach(t, clients, func(t *testing.T, x *xdsClient) {
		failed := 0
		for range 300 {
			if code, _ := x.route.send(http.MethodGet); code != http.StatusOK {
				failed++
			}
		}
		// Envoy retries. gRPC can fail one call on each connection that it has not yet seen close.
		if failed > 2 || failed > 0 && x.envoyProtocol != "" {
			t.Errorf("%d of 300 requests failed", failed)
		}
	})
}

func TestXDS_EnvoyCarriesEachProtocol(t *testing.T) {
	t.Parallel()
	for _, kind := range []clientKind{envoyDelta, envoySotW} {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			c := newXDSCluster(t)
			// Envoy starts before the services exist. It would reject db's Host header if it parsed HTTP.
			db := route{porttest.Free(t), "unknown"}
			envoy := c.startClient(kind, "--service", "rpc", "--service", "db="+db.address)
			envoy.to("unknown").waitFor(t, http.StatusNotFound, "")
			c.deployServices("1")
			c.must("deploy", "db", "--protocol", "tcp", "--", testapp)
			envoy.route.waitFor(t, http.StatusOK, rev1("web"))
			db.waitFor(t, http.StatusOK, rev1("db"))

			conn, err := grpc.NewClient(envoy.route.address, grpc.WithAuthority("rpc"), grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			waitCall := func(revision string) {
				eventually(t, "a gRPC call reaches "+revision, func() bool {
					resp, _ := testpb.NewTestServiceClient(conn).UnaryCall(t.Context(), &testpb.SimpleRequest{})
					return strings.HasPrefix(resp.GetServerId(), revision)
				})
			}
			waitCall(rev1("rpc"))

			// A new protocol changes the cluster, which must get its endpoints again.
			c.must("deploy", "rpc", "--protocol", "http", "--", testapp)
			envoy.to("rpc").waitFor(t, http.StatusOK, rev2("rpc"))
			c.must("deploy", "rpc", "--protocol", "grpc", "--", xdsProgram(t, "server"))
			waitCall(rev3("rpc"))
			c.waitCurrent("rpc", 1)
		})
	}
}

func TestXDS_EnvoyListensOnceItsPortIsFree(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "web", "--", testapp)
	previous := c.startClients([]clientKind{envoyDelta, envoySotW})
	for _, x := range previous {
		c.runClient(x.clientKind, x.route.address, x.config)
	}
	waitNACKs := func(n int) {
		eventually(t, fmt.Sprintf("%d clients report a NACK", n), func() bool {
			all := query[pb.ListSubscribersResponse](c.fixture, "discovery", "clients", "web").GetSubscribers()
			return len(slices.DeleteFunc(all, func(s *pb.SubscriberStatus) bool { return s.GetNackReason() == "" })) == n
		})
	}
	waitNACKs(2)
	for _, x := range previous {
		x.kill()
	}
	for _, x := range previous {
		x.route.waitFor(t, http.StatusOK, rev1("web"))
	}
	waitNACKs(0)
}

func TestXDS_FollowsServiceLifecycle(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	var clients []*xdsClient
	for _, kind := range clientKinds {
		clients = append(clients, c.startClient(kind))
	}
	for _, x := range clients { // gRPC takes 15 s to decide that a service does not exist
		x.waitError(t, x.service, http.StatusServiceUnavailable, codes.Unavailable)
	}
	for range 2 {
		c.deployServices("1")
		for _, x := range clients {
			x.route.waitFor(t, http.StatusOK, c.status(x.service).Instances[0].ID)
		}
		// The only instance crashes, and restarts at the same address.
		for _, service := range xdsServices {
			c.signalInstance(service, syscall.SIGKILL)
		}
		for _, x := range clients {
			x.route.waitFor(t, http.StatusOK, "")
		}
		for _, service := range xdsServices {
			c.must("delete", service)
		}
		for _, x := range clients {
			x.waitError(t, x.service, http.StatusNotFound, codes.Unavailable)
		}
	}
}

// signalInstance signals one instance. After SIGUSR1, every third request fails but probes pass.
func (c *xdsCluster) signalInstance(service string, s syscall.Signal) (id string) {
	c.t.Helper()
	i := c.status(service).Instances[0]
	if err := syscall.Kill(i.Pid, s); err != nil {
		c.t.Fatal(err)
	}
	return i.ID
}

func TestXDS_EnvoyOutcomesEjectInstance(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "web", "--instances", "3", "--", testapp)
	c.setPolicy("web", "ramp: {seconds: 0}")
	c.must("set", "web", "health=@"+c.writeTemp("contract.yaml", "recoveryPeriod: 600")) // outlasts the test
	envoys := []clientKind{envoyDelta, envoySotW}
	anonymous := c.startClients(envoys)
	failing := c.signalInstance("web", syscall.SIGUSR1)
	explain := func() *pb.ExplainInstanceResponse {
		return query[pb.ExplainInstanceResponse](c.fixture, "explain", "web/"+failing)
	}

	loads := []*load{anonymous[0].route.startLoad(t), anonymous[1].route.startLoad(t)}
	eventually(t, "anonymous reports are discarded", func() bool {
		return metricOf(c.server, `fairlead_xds_load_reports_total{result="anonymous"}`) >= 10
	})
	if e := explain(); e.GetInstance().GetVerdict() != "eligible" || e.GetEvidenceSummary().GetReporters() != 0 {
		t.Fatalf("anonymous clients supplied evidence: %v", e)
	}
	loads[0].stop()
	loads[1].stop()

	// Identified clients start only now, because their first requests are evidence too.
	shop := c.startClients(envoys, "--workload", "shop")
	shop[0].route.startLoad(t)
	shop[1].route.startLoad(t)
	eventually(t, "one identity is not enough", func() bool { return explain().GetEjectionBlocker() == "single-workload" })

	c.startClients(envoys[:1], "--workload", "cart")[0].route.startLoad(t)
	eventually(t, "two identities eject the instance", func() bool {
		s := c.instances("web")[failing]
		return s.Verdict == "ineligible" && s.Rule == "failing-requests"
	})
	var shares map[string]float64
	eventually(t, "the view omits only that instance", func() bool {
		shares = c.publishedShares("web", nil)
		return len(shares) == 2 && shares[failing] == 0
	})
	c.waitCurrent("web", 5)
	anonymous[0].route.waitUses(t, shares)
}

func TestXDS_EnvoyLatencyReducesWeight(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "web", "--instances", "4", "--", testapp)
	c.setPolicy("web", "ramp: {seconds: 0}")
	viaAgent := c.startClients([]clientKind{envoyDelta}, "--workload", "shop")[0]
	relay, identity := c.startRelay()
	viaRelay := c.startClients([]clientKind{envoySotW}, "--identity", identity)[0]
	slow := c.status("web").Instances[0].ID

	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	for _, x := range slices.Repeat([]*xdsClient{viaAgent, viaRelay}, 4) {
		clients.Go(func() {
			for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
				fetch("http://" + x.route.address + "/sleep?for=1s&instance=" + slow)
			}
		})
	}
	eventually(t, "the relay accepts Envoy's log", func() bool {
		return metricOf(relay, `fairlead_xds_access_log_entries_total{result="accepted"}`) > 0
	})
	eventually(t, "the slow instance's share is reduced", func() bool {
		return c.instances("web")[slow].Rule == "slow" && c.publishedShares("web", nil)[slow] < 0.2
	})
}

func TestXDS_GRPCFailuresCountPerRevision(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "rpc", "--instances", "2", "--protocol", "grpc", "--", xdsProgram(t, "testgrpc"))
	c.signalInstance("rpc", syscall.SIGUSR1)
	var loads []*load
	for _, kind := range []clientKind{grpcGo, grpcPython} {
		loads = append(loads, c.startClients([]clientKind{kind}, "--workload", kind.name)[0].route.startLoad(t))
	}
	eventually(t, "explain reports the errors", func() bool {
		return slices.ContainsFunc(query[pb.ExplainServiceResponse](c.fixture, "explain", "rpc").GetSections(), func(s *pb.ExplainSection) bool {
			return slices.ContainsFunc(s.GetLines(), func(l *pb.Condition) bool { return l.GetReason() == "UnattributedErrors" })
		})
	})
	for _, l := range loads {
		l.waitMore(1000)
	}
	got := query[pb.ListInstancesResponse](c.fixture, "instances", "rpc")
	t.Log(got.GetTraffic())
	if r := got.GetTraffic(); len(r) != 1 || r[0].GetRevision() != rev1("rpc") || r[0].GetUnattributedErrorsPerSecond() == 0 {
		t.Errorf("traffic = %v, want unattributed errors for the revision", r)
	}
	for _, i := range got.GetInstances() {
		if i.GetVerdict() != "eligible" {
			t.Errorf("instance = %v, want eligible", i)
		}
	}
}

func TestXDS_GRPCEjectsFailingInstanceLocally(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "rpc", "--instances", "2", "--protocol", "grpc", "--", xdsProgram(t, "testgrpc"))
	clients := c.startClients([]clientKind{grpcGo, grpcPython}) // anonymous, so the view does not change
	c.signalInstance("rpc", syscall.SIGUSR2)
	forEach(t, clients, func(t *testing.T, x *xdsClient) {
		x.route.waitFor(t, http.StatusBadGateway, "injected failure")
		eventually(t, "50 consecutive calls succeed", func() bool {
			failed := 0
			for range 50 {
				if code, _ := x.route.send(http.MethodGet); code != http.StatusOK {
					failed++
				}
			}
			return failed == 0
		})
	})
}

func TestXDS_PlannedStopWaitsForFrozenClient(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.deployServices("3")
	assertStopWaits := func(x *xdsClient, subscribers int) {
		c.waitCurrent(x.service, subscribers)
		instances := c.status(x.service).Instances
		anyStopped := func() bool { return slices.ContainsFunc(instances, func(i instance) bool { return !alive(i.Pid) }) }
		x.signal(syscall.SIGSTOP)
		c.must("scale", x.service, strconv.Itoa(len(instances)-1), "--no-wait")
		eventually(t, "the stop waits for "+x.clientKind.name, func() bool {
			stops := query[pb.GetStatusResponse](c.fixture, "status", x.service).GetStops()
			behind := c.xdsSubscribers(x.service, pb.SyncState_SYNC_STATE_BEHIND)
			if anyStopped() {
				t.Fatalf("an instance stopped while %s was frozen", x.clientKind.name)
			}
			return len(behind) == 1 && len(stops) == 1 && stops[0].GetClients() == 1
		})
		x.signal(syscall.SIGCONT)
		eventually(t, "an instance stops", anyStopped)
		c.waitCurrent(x.service, subscribers)
		x.route.waitUses(t, c.publishedShares(x.service, nil))
	}
	assertStopWaits(c.startClients([]clientKind{envoyDelta}, "--workload", "shop")[0], 1)

	// Processes that share a bootstrap file have the same node ID, but are separate clients.
	_, identity := c.startRelay()
	first := c.startClients([]clientKind{grpcGo}, "--identity", identity)[0]
	c.runClient(grpcGo, porttest.Free(t), first.config).route.waitFor(t, http.StatusOK, "")
	assertStopWaits(first, 2)
}

func TestXDS_CallerPolicy(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.deployServices("1")
	c.must("deploy", "open", "--", testapp)
	allow := func(workloads ...string) {
		for _, service := range xdsServices {
			c.setPolicy(service, "allowedCallers: [agent/a1/"+strings.Join(workloads, ", agent/a1/")+"]")
		}
	}
	allow("shop", "local")
	tcp, socket := porttest.Free(t), "unix:"+filepath.Join(c.data, "xds.sock")
	c.startAgent(tcp, "--token", c.token("agent"), "--xds", socket, "--workload", "local="+strconv.Itoa(os.Getuid()))

	clients := map[string][]*xdsClient{}
	for name, flags := range map[string][]string{"anonymous": nil, "shop": {"--workload", "shop"}, "cart": {"--workload", "cart"}, "local": nil} {
		if c.xds = tcp; name == "local" {
			c.xds = socket
		}
		for _, kind := range clientKinds {
			// Envoy requests web and open on one stream.
			clients[name] = append(clients[name], c.startClient(kind, append(flags, "--service=open")...))
		}
	}
	check := func(allowed ...string) {
		for _, name := range slices.Sorted(maps.Keys(clients)) {
			for _, x := range clients[name] {
				t.Logf("checking %s as %s", x.clientKind.name, name)
				if slices.Contains(allowed, name) {
					x.route.waitFor(t, http.StatusOK, rev1(x.service))
				} else {
					x.waitError(t, x.service, http.StatusForbidden, codes.PermissionDenied)
				}
				if x.envoyProtocol != "" {
					x.to("open").waitFor(t, http.StatusOK, rev1("open"))
				}
			}
		}
	}
	check("shop", "local")
	allow("cart")
	check("cart")
}

func TestXDS_RelayRequiresCertificate(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.deployServices("2")
	relay, identity := c.startRelay()
	clients := c.startClients(clientKinds, "--identity", identity)
	waitMore, finish := loadAll(t, clients)
	for _, service := range xdsServices {
		c.must("deploy", service, "--force")
		c.must("restart", service)
		if s := c.waitCurrent(service, 2)[0]; s.GetName() != "batch" || s.GetVia() != "r-1" {
			t.Errorf("client = %v, want batch via r-1", s)
		}
	}
	waitMore()
	finish()

	// A client that trusts the relay but has no certificate gets nothing, and neither does one without TLS.
	lines := slices.Collect(strings.Lines(c.must("discovery", "bootstrap", "grpc", "--xds", c.xds, "--identity", identity).stdout))
	lines = slices.DeleteFunc(lines, func(l string) bool {
		return strings.Contains(l, `"certificate_file"`) || strings.Contains(l, `"private_key_file"`)
	})
	noCertificate := strings.Replace(strings.Join(lines, ""), `.pem",`, `.pem"`, 1)
	for _, config := range []string{noCertificate, c.must("discovery", "bootstrap", "grpc", "--xds", c.xds).stdout} {
		c.runClient(grpcGo, porttest.Free(t), c.writeTemp("xds.json", config)).waitError(t, "rpc", 0, codes.Unavailable)
	}
	address, admin := porttest.Free(t), porttest.Free(t)
	config := c.must("discovery", "bootstrap", "envoy", "--xds", c.xds, "--identity", identity, "--listen", address, "--service", "web", "--admin", admin).stdout
	config = regexp.MustCompile(`(?s) *tls_certificates:.*key.pem"}\n`).ReplaceAllString(config, "")
	c.runClient(envoyDelta, address, c.writeTemp("envoy.yaml", config))
	eventually(t, "the relay refuses Envoy", func() bool {
		stats, _ := fetch("http://" + admin + "/stats")
		return regexp.MustCompile(`(?m)^cluster.fairlead_xds.upstream_cx_destroy: [1-9]`).MatchString(stats)
	})
	if n := metricOf(relay, "fairlead_xds_streams"); n != float64(len(clients)) {
		t.Errorf("the relay has %v streams, want %d", n, len(clients))
	}

	for _, service := range xdsServices {
		c.setPolicy(service, "allowedCallers: [caller/other]")
	}
	for _, x := range clients {
		x.waitError(t, x.service, http.StatusForbidden, codes.PermissionDenied)
	}

	c.must("identity", "revoke", "caller/batch")
	eventually(t, "the revoked clients are disconnected", func() bool { return metricOf(relay, "fairlead_xds_streams") == 0 })
}

func TestXDS_OtherGRPCClients(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "rpc", "--instances", "2", "--protocol", "grpc", "--", xdsProgram(t, "server"))
	config := c.writeTemp("xds.json", c.must("discovery", "bootstrap", "grpc", "--xds", c.xds).stdout)
	for _, test := range []struct{ command, want string }{
		{"grpcurl -plaintext xds:///rpc list", "grpc.testing.TestService"},
		{"grpc-node testdata/xds/client.js xds:///rpc", rev1("rpc")},
		{"grpc-java testdata/xds/Client.java xds:///rpc", rev1("rpc")},
	} {
		line := strings.Fields(test.command)
		t.Run(line[0], func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
			defer cancel()
			cmd := exec.CommandContext(ctx, line[0], line[1:]...)
			cmd.Env = append(os.Environ(), "GRPC_XDS_BOOTSTRAP="+config)
			if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), test.want) {
				t.Errorf("%s: %v, want %q in its output:\n%s", test.command, err, test.want, out)
			}
		})
	}
}
