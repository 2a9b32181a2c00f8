//go:build cloud && slow

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest/ecstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/haproxytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// mixedRegion is a kubeRegion that also has an emulator of AWS, and an agent that serves every protocol.
type mixedRegion struct {
	*kubeRegion
	aws                      *awstest.Moto
	agent                    *member
	xds, dns, consul, socket string
	registrations            string // the path of the agent's file
}

func newMixedRegion(t *testing.T, newRegion func(*testing.T) *kubeRegion) *mixedRegion {
	r := &mixedRegion{aws: awstest.Start(t), xds: porttest.Free(t), dns: porttest.Free(t), consul: porttest.Free(t)}
	r.aws.Setenv(t)
	r.kubeRegion = newRegion(t)
	r.socket, r.registrations = filepath.Join(r.data, "a1.sock"), filepath.Join(r.data, "services.yaml")
	r.register(nil)
	token := r.token("agent")
	r.agent = r.member("a1", "agent is up", func() *exec.Cmd {
		return exec.Command(fairlead, "agent", "--name", "a1", "--data", r.data, "--control", r.api, "--token", token, "--socket", r.socket,
			"--ops", "127.0.0.1:0", "--xds", r.xds, "--dns", r.dns, "--consul-api", r.consul, "--register", r.registrations)
	})
	r.agent.start()
	return r
}

func (r *mixedRegion) require(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// restartCaches kills the agents and the first gateway, and starts them again.
func (r *mixedRegion) restartCaches() {
	for _, host := range r.hosts {
		if r.agentPID(host.name) != 0 {
			r.replaceAgent(host.name, syscall.SIGKILL)
		}
	}
	for _, m := range []*member{r.agent, r.gateways[0]} {
		m.kill()
		m.start()
	}
}

// awaitHealthy waits until a source of a service has instances, and all of them are healthy.
func (r *mixedRegion) awaitHealthy(service, source string) {
	r.t.Helper()
	eventually(r.t, source+" of "+service+" is healthy", func() bool {
		status := query[pb.Resource](r.fixture, "get", service, "--settings").GetServiceStatus()
		return slices.ContainsFunc(status.GetSourceTraffic().GetSources(), func(s *pb.SourceShare) bool {
			return s.GetName() == source && s.GetHealthy() > 0 && s.GetHealthy() == s.GetInstances()
		})
	})
}

// backend is an instance of testapp. It responds with its name.
type backend struct {
	name, address string
	process       *process // nil if it is deployed
}

func (r *mixedRegion) startBackend(revision, address string, env ...string) backend {
	cmd := exec.Command(testapp, "-listen", address, "-h2c", "-graceful")
	cmd.Env = append(env, "FAIRLEAD_REVISION="+revision, "FAIRLEAD_INSTANCE="+address)
	b := backend{address, address, r.startCommand(cmd)}
	eventually(r.t, address+" listens", func() bool { code, _ := route{address, ""}.request(http.MethodGet, "/check"); return code != 0 })
	return b
}

// stopWhenUnused stops a backend once the service's view omits it, all clients have that view, and cached
// answers have expired. A pod's preStop hook waits for the same.
func (r *mixedRegion) stopWhenUnused(service string, b backend) {
	eventually(r.t, "no client uses "+b.name, func() bool {
		return !slices.ContainsFunc(query[pb.ResolveResponse](r.fixture, "resolve", service).GetEndpoints(), func(e *pb.ResolvedEndpoint) bool {
			return e.GetAddress() == b.address && e.GetWeight() > 0
		}) && !slices.ContainsFunc(query[pb.ListSubscribersResponse](r.fixture, "discovery", "clients", service).GetSubscribers(), func(s *pb.SubscriberStatus) bool {
			return s.GetState() == pb.SyncState_SYNC_STATE_BEHIND
		})
	})
	time.Sleep(acks.ConsulCacheTime)
	b.process.signal(syscall.SIGTERM)
}

// testSource provides the instances of one service.
type testSource struct {
	name, service     string
	backends, ejected []backend
	// resize adds or removes instances in the way that is usual for the source, and updates backends.
	resize func(n int)
	// selector returns the source's type and fields as YAML.
	selector func() string
}

func (s *testSource) names() (names []string) {
	for _, b := range s.backends {
		names = append(names, b.name)
	}
	return slices.Sorted(slices.Values(names))
}

// newSource returns a source whose processes the test runs. add returns the address of a new instance, and
// a function that withdraws it. announce, if set, is called after backends has changed.
func (r *mixedRegion) newSource(name, service string, add func(i int) (string, func()), announce func(*testSource)) *testSource {
	s := &testSource{name: name, service: service}
	var withdrawals []func()
	s.resize = func(n int) {
		for i := len(s.backends); i < n; i++ {
			address, withdraw := add(i)
			s.backends, withdrawals = append(s.backends, r.startBackend(service, address)), append(withdrawals, withdraw)
		}
		removed := slices.Clone(s.backends[n:])
		if s.backends = s.backends[:n]; announce != nil {
			announce(s)
		}
		for i, b := range removed {
			if withdraw := withdrawals[n+i]; withdraw != nil {
				withdraw()
			}
			r.stopWhenUnused(service, b)
		}
	}
	return s
}

func (r *mixedRegion) allSources(image string) []*testSource {
	return []*testSource{
		r.deployedSource("Deployed to hosts", "deployed", "--", testapp),
		r.deployedSource("Deployed to Kubernetes", "runtime", "--runtime", runtimeName, "--image", image, "--", "/bin/testapp"),
		r.staticSource(), r.namedSource(), r.registeredSource(), r.kubernetesSource(), r.ecsSource(),
	}
}

// deployedSource deploys a service with arguments that end with testapp's path.
func (r *mixedRegion) deployedSource(name, service string, args ...string) *testSource {
	s := &testSource{name: name, service: service, selector: func() string { return "deployed: {}" }}
	s.resize = func(n int) {
		if len(s.backends) == 0 {
			r.must(slices.Concat([]string{"deploy", s.service, "--instances", strconv.Itoa(n)}, args, []string{"-h2c", "-graceful"})...)
		}
		r.must("scale", s.service, strconv.Itoa(n))
		var live []backend
		eventually(r.t, "the service is scaled", func() bool {
			live = nil
			for _, x := range r.status(s.service).Instances {
				if x.State == "starting" { // a pod has no address yet
					return false
				} else if x.State != "exited" {
					live = append(live, backend{name: x.ID, address: x.Address})
				}
			}
			return len(live) == n
		})
		s.backends = slices.DeleteFunc(s.backends, func(b backend) bool { return !slices.Contains(live, b) })
		s.backends = append(s.backends, slices.DeleteFunc(live, func(b backend) bool { return slices.Contains(s.backends, b) })...)
	}
	return s
}

// addressesIn returns the addresses of the VMs in 10.N.0.0/16.
func addressesIn(n int) func(int) (string, func()) {
	return func(i int) (string, func()) { return fmt.Sprintf("10.%d.0.%d:8000", n, i+1), nil }
}

func (r *mixedRegion) staticSource() *testSource {
	endpoints := func(s *testSource) string { // their names are their addresses
		list, _ := json.Marshal((&testSource{backends: slices.Concat(s.ejected, s.backends)}).names())
		return "endpoints: " + string(list)
	}
	s := r.newSource("Static", "static", addressesIn(1), func(s *testSource) { r.must("set", "service/"+s.service, strings.Replace(endpoints(s), ": ", "=", 1)) })
	s.selector = func() string { return "static: {" + endpoints(s) + "}" }
	return s
}

// namedSource serves one DNS name, at the address of the machine's name server.
func (r *mixedRegion) namedSource() *testSource {
	var mu sync.Mutex
	var addresses []string
	server := "127.0.0.1"
	if config, err := dns.ClientConfigFromFile("/etc/resolv.conf"); err == nil && len(config.Servers) > 0 {
		server = config.Servers[0]
		r.require(exec.Command("ip", "route", "replace", "local", server, "dev", "lo").Run())
	}
	conn, err := net.ListenPacket("udp", net.JoinHostPort(server, "53"))
	r.require(err)
	r.t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, req *dns.Msg) {
		mu.Lock()
		defer mu.Unlock()
		resp, q := new(dns.Msg).SetReply(req), req.Question[0]
		if resp.RecursionAvailable = true; q.Name != "vms.example.test." {
			resp.Rcode = dns.RcodeNameError
		} else if q.Qtype == dns.TypeA {
			for _, address := range addresses {
				ip, _, _ := strings.Cut(address, ":")
				resp.Answer = append(resp.Answer, &dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass, Ttl: 1}, A: net.ParseIP(ip)})
			}
		}
		w.WriteMsg(resp)
	}))
	s := r.newSource("DNS name", "named", addressesIn(2), func(s *testSource) {
		mu.Lock()
		addresses = s.names()
		mu.Unlock()
		r.must("set", "service/"+s.service, "endpoints=vms.example.test:8000")
	})
	s.selector = func() string { return `static: {endpoints: ["vms.example.test:8000"]}` }
	return s
}

// register replaces the agent's file with one that lists the addresses as instances of the service "registered".
func (r *mixedRegion) register(addresses []string) {
	services := []map[string]any{}
	for _, address := range addresses {
		services = append(services, map[string]any{"name": "registered", "port": netip.MustParseAddrPort(address).Port()})
	}
	text, _ := json.Marshal(map[string]any{"services": services})
	r.require(os.WriteFile(r.registrations+".new", text, 0o600))
	r.require(os.Rename(r.registrations+".new", r.registrations))
}

func (r *mixedRegion) registeredSource() *testSource {
	s := r.newSource("Registered", "registered", func(int) (string, func()) { return porttest.Free(r.t), nil }, func(s *testSource) { r.register(s.names()) })
	s.selector = func() string { return "registered: {}" }
	return s
}

func (r *mixedRegion) kubernetesSource() *testSource {
	r.addService("default", "pods")
	s := r.newSource("Kubernetes", "pods", func(i int) (string, func()) {
		pod := r.k.AddPod(kubetest.PodSpec{Name: fmt.Sprint("pod-", i), App: "pods", NoServer: true})
		return pod.Address(), pod.Delete
	}, nil)
	s.selector = func() string { return "kubernetes: {source: prod-1, namespace: default, service: pods}" }
	return s
}

func (r *mixedRegion) ecsSource() *testSource {
	cluster := ecstest.NewCluster(r.t, r.aws, "prod")
	r.must("set", "source/ecs", "ecs.aws.region="+awstest.Region, "ecs.cluster=prod", "ecs.queueUrl="+cluster.QueueURL, "ecs.interval=2s")
	s := r.newSource("ECS", "tasks", func(int) (string, func()) {
		task := cluster.RunTasks(r.t, "tasks", 8080, 1)[0]
		return task.Address, func() { cluster.StopTask(r.t, task) }
	}, nil)
	s.selector = func() string { return "aws: {source: ecs}" }
	return s
}

// testClient is a client behind an HTTP listener.
type testClient struct {
	name string
	to   func(service string) route
}

func listeningAt(name, address, suffix string) testClient {
	return testClient{name, func(service string) route { return route{address, service + suffix} }}
}

func (r *mixedRegion) allClients(sources []*testSource) []testClient {
	var services []string
	for _, s := range sources {
		services = append(services, s.service)
	}
	return []testClient{
		r.gatewayClient(), listeningAt("Node proxy", r.deployCaller("caller"), ""), r.resolverClient(services), r.envoyClient(services...),
		listeningAt("gRPC with xDS", (&xdsCluster{fixture: r.fixture, xds: r.xds}).startClient(grpcGo).route.address, ""),
		r.dnsClient(), r.consulClient(), r.traefikClient(), r.sinkClient(services),
	}
}

func (r *mixedRegion) gatewayClient() testClient {
	return listeningAt("Gateway", r.gateway, ".localhost")
}

func (r *mixedRegion) envoyClient(services ...string) testClient {
	kind, flags := envoyDelta, []string(nil)
	for _, name := range services[1:] {
		flags = append(flags, "--service="+name)
	}
	kind.service = services[0]
	return listeningAt("Envoy", (&xdsCluster{fixture: r.fixture, xds: r.xds}).startClient(kind, flags...).route.address, "")
}

// relayingClient serves each request with the result of call, which gets the host name and the header.
func (r *mixedRegion) relayingClient(name string, call func(service string, h http.Header) (*http.Response, error)) testClient {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		resp, err := call(req.Host, req.Header)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer resp.Body.Close()
		maps.Copy(w.Header(), resp.Header)
		w.WriteHeader(resp.StatusCode)
		io.Copy(w, resp.Body)
	}))
	r.t.Cleanup(server.Close)
	return listeningAt(name, server.Listener.Addr().String(), "")
}

func (r *mixedRegion) resolverClient(services []string) testClient {
	identity := filepath.Join(r.data, "batch")
	r.must("identity", "caller", "batch", "--out", identity)
	res, err := resolver.Open(r.t.Context(), resolver.Config{StateDir: r.t.TempDir(), Services: services, Servers: []string{r.api}, IdentityDir: identity})
	r.require(err)
	r.t.Cleanup(func() { res.Close() })
	client := &http.Client{Transport: httpresolver.New(res)}
	return r.relayingClient("Go resolver", func(service string, h http.Header) (*http.Response, error) {
		return client.Do(&http.Request{URL: &url.URL{Scheme: "http", Host: service}, Header: h})
	})
}

func getJSON(client *http.Client, url string, out any) error {
	resp, err := client.Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(out)
}

// dnsClient uses the first SRV record, in the order that the standard library derives from their weights.
func (r *mixedRegion) dnsClient() testClient {
	res := &net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) { return net.Dial(network, r.dns) }}
	client := &http.Client{Transport: &http.Transport{DialContext: (&net.Dialer{Resolver: res}).DialContext}}
	return r.relayingClient("DNS (SRV)", func(service string, _ http.Header) (*http.Response, error) {
		_, records, err := res.LookupSRV(context.Background(), "", "", service+".fairlead.internal.")
		if err != nil {
			return nil, err
		}
		req, _ := http.NewRequest(http.MethodGet, fmt.Sprintf("http://%s:%d", records[0].Target, records[0].Port), nil)
		req.Host = service + ".fairlead.internal" // the target may be a gateway
		return client.Do(req)
	})
}

// consulClient chooses among the passing instances by their weights.
func (r *mixedRegion) consulClient() testClient {
	return r.relayingClient("Consul API", func(service string, _ http.Header) (*http.Response, error) {
		var entries []struct {
			Service struct {
				Address string
				Port    int
				Weights struct{ Passing float64 }
			}
		}
		if err := getJSON(routeClient, "http://"+r.consul+"/v1/health/service/"+service+"?passing", &entries); err != nil {
			return nil, err
		}
		address, total := "none", 0.0
		for _, e := range entries {
			if total += e.Service.Weights.Passing; rand.Float64()*total < e.Service.Weights.Passing {
				address = net.JoinHostPort(e.Service.Address, strconv.Itoa(e.Service.Port))
			}
		}
		return routeClient.Get("http://" + address)
	})
}

func (r *mixedRegion) traefikClient() testClient {
	address := porttest.Free(r.t)
	r.startCommand(exec.Command("traefik", "--entrypoints.web.address="+address, "--global.checknewversion=false", "--global.sendanonymoususage=false",
		"--providers.consulcatalog.endpoint.address="+r.consul, "--providers.consulcatalog.watch=true",
		"--log.level=DEBUG", "--log.nocolor")) // no other level shows the errors of its watches
	return listeningAt("Traefik", address, "")
}

func (r *mixedRegion) sinkClient(services []string) testClient {
	frontends := map[string]string{}
	for _, name := range services {
		h := haproxytest.Start(r.t)
		r.must("set", "sink/"+name, "service="+name, "haproxy.address="+h.API, "haproxy.backend="+haproxytest.Backend)
		frontends[name] = h.Frontend
	}
	return testClient{"HAProxy sink", func(service string) route { return route{frontends[service], service} }}
}
