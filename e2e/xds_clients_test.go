//go:build slow

package e2e

import (
	"fmt"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

var buildXDSPrograms = sync.OnceValues(func() ([]byte, error) {
	return exec.Command("go", "build", "-tags", "xds", "-o", filepath.Dir(fairlead), "./testxds", "./testgrpc", "../examples/grpc/server").CombinedOutput()
})

// xdsProgram returns the path of testxds, testgrpc or the example's server.
func xdsProgram(t *testing.T, name string) string {
	t.Helper()
	if out, err := buildXDSPrograms(); err != nil {
		t.Fatalf("cannot build %s: %v\n%s", name, err, out)
	}
	return filepath.Join(filepath.Dir(fairlead), name)
}

// clientKind is an xDS implementation. Envoy calls the HTTP service web, and the others call the gRPC
// service rpc.
type clientKind struct{ name, service, envoyProtocol string }

var (
	envoyDelta = clientKind{"envoy-delta", "web", "delta"}
	envoySotW  = clientKind{"envoy-sotw", "web", "sotw"}
	grpcGo     = clientKind{"grpc-go", "rpc", ""}
	grpcPython = clientKind{"grpc-python", "rpc", ""}

	clientKinds = []clientKind{envoyDelta, envoySotW, grpcGo, grpcPython}
	xdsServices = []string{"web", "rpc"}
)

// deployServices deploys web and rpc.
func (c *xdsCluster) deployServices(instances string) {
	c.t.Helper()
	c.must("deploy", "web", "--instances", instances, "--", testapp, "-graceful")
	c.must("deploy", "rpc", "--instances", instances, "--protocol", "grpc", "--", xdsProgram(c.t, "server"))
}

// writeTemp returns the path of a new file with the given content.
func (c *xdsCluster) writeTemp(name, content string) string {
	c.t.Helper()
	path := filepath.Join(c.t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		c.t.Fatal(err)
	}
	return path
}

func (c *xdsCluster) setPolicy(service, policy string) {
	c.t.Helper()
	c.must("set", service, "policy=@"+c.writeTemp("policy.yaml", policy), "--force")
}

// startAgent starts or restarts the agent a1, and makes later clients use it. It shares the cluster's
// data directory.
func (c *xdsCluster) startAgent(address string, flags ...string) *process {
	c.t.Helper()
	c.xds = address
	p := c.start(append([]string{"agent", "--name", "a1", "--control", c.api, "--socket", filepath.Join(c.data, "a1.sock"), "--ops", "127.0.0.1:0", "--xds", address}, flags...)...)
	p.waitFor("agent is up")
	return p
}

// startRelay starts a relay, and makes later clients use it. They need the returned identity directory.
func (c *xdsCluster) startRelay() (relay *process, identity string) {
	c.t.Helper()
	c.xds, identity = freeRelayAddress(c.t), filepath.Join(c.data, "batch")
	c.must("identity", "caller", "batch", "--out", identity)
	return (&smallCluster{fixture: c.fixture}).startRelay("r-1", freeRelayAddress(c.t), "--token", c.token("relay"), "--xds", c.xds), identity
}

// xdsClient is Envoy, or a gRPC client behind an HTTP listener (see testxds).
type xdsClient struct {
	*process
	clientKind
	route  route  // to the kind's service
	config string // path of the bootstrap file
}

// startClient starts a client of c.xds, with extra flags for `fairlead discovery bootstrap`. Flags of the form
// --service=NAME apply only to Envoy.
func (c *xdsCluster) startClient(kind clientKind, flags ...string) *xdsClient {
	c.t.Helper()
	address := porttest.Free(c.t)
	args := append([]string{"discovery", "bootstrap", "envoy", "--xds", c.xds, "--protocol", kind.envoyProtocol, "--listen", address, "--service", kind.service}, flags...)
	if kind.envoyProtocol == "" {
		args = append([]string{"discovery", "bootstrap", "grpc", "--xds", c.xds}, flags...)
		args = slices.DeleteFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "--service=") })
	}
	return c.runClient(kind, address, c.writeTemp("bootstrap.yaml", c.must(args...).stdout))
}

// runClient starts a client with an existing bootstrap file.
func (c *xdsCluster) runClient(kind clientKind, address, config string) *xdsClient {
	c.t.Helper()
	cmd := exec.Command("envoy", "-c", config, "--disable-hot-restart", "--concurrency", "1", "--log-level", "warn")
	switch kind {
	case grpcGo:
		cmd = exec.Command(xdsProgram(c.t, "testxds"), address)
	case grpcPython:
		cmd = exec.Command("grpc-python", "testdata/xds/client.py", address)
	}
	cmd.Env = []string{"GRPC_XDS_BOOTSTRAP=" + config}
	return &xdsClient{c.startCommand(cmd), kind, route{address, kind.service}, config}
}

// startClients starts one client of each kind, and waits until they all succeed.
func (c *xdsCluster) startClients(kinds []clientKind, flags ...string) (clients []*xdsClient) {
	c.t.Helper()
	for _, kind := range kinds {
		clients = append(clients, c.startClient(kind, flags...))
	}
	for _, x := range clients {
		x.route.waitFor(c.t, http.StatusOK, "")
	}
	return clients
}

// to returns the client's route to another host name.
func (x *xdsClient) to(host string) route { return route{x.route.address, host} }

// waitError waits until requests to host fail with an HTTP status in Envoy, or with a code in gRPC.
func (x *xdsClient) waitError(t *testing.T, host string, status int, code codes.Code) {
	t.Helper()
	if x.envoyProtocol != "" {
		x.to(host).waitFor(t, status, "")
	} else {
		x.to(host).waitFor(t, http.StatusBadGateway, fmt.Sprintf("code=%d ", code))
	}
}

// forEach runs a subtest for each client.
func forEach(t *testing.T, clients []*xdsClient, f func(*testing.T, *xdsClient)) {
	for _, x := range clients {
		t.Run(x.clientKind.name, func(t *testing.T) { f(t, x) })
	}
}

// loadAll puts load on all clients. waitMore waits for more requests from each, and finish fails the
// test if any request failed.
func loadAll(t *testing.T, clients []*xdsClient) (waitMore, finish func()) {
	var loads []*load
	for _, x := range clients {
		loads = append(loads, x.route.startLoad(t))
	}
	waitMore = func() {
		t.Helper()
		for _, l := range loads {
			l.waitMore(20)
		}
	}
	return waitMore, func() {
		t.Helper()
		for i, l := range loads {
			seen := l.finish()
			t.Logf("%s: %d requests succeeded on %d revisions, %d failed", clients[i].clientKind.name, l.succeeded.Load(), len(seen), len(l.failures))
		}
	}
}

// publishedShares returns each instance's share of the requests in the published view, if the client
// uses only the endpoints that match.
func (c *xdsCluster) publishedShares(service string, match func(*pb.ResolvedEndpoint) bool) map[string]float64 {
	v, shares := query[pb.ResolveResponse](c.fixture, "resolve", service), map[string]float64{}
	for _, s := range v.GetShares() {
		group := slices.DeleteFunc(slices.Clone(v.GetEndpoints()), func(e *pb.ResolvedEndpoint) bool {
			return !slices.Contains(s.GetRevisions(), e.GetRevision()) || e.GetWeight() == 0 || s.GetPercent() == 0 || match != nil && !match(e)
		})
		total := 0.0
		for _, e := range group {
			total += float64(e.GetWeight())
		}
		for _, e := range group {
			shares[e.GetInstance()] += float64(s.GetPercent()) / 100 * float64(e.GetWeight()) / total
		}
	}
	return shares
}

// count sends n requests, which must succeed, and counts the responses by instance.
func (r route) count(t *testing.T, n int) map[string]int {
	t.Helper()
	counts := map[string]int{}
	for range n {
		code, body := r.send(http.MethodGet)
		if code != http.StatusOK {
			t.Fatalf("%v returned %d %s", r, code, body)
		}
		counts[strings.Fields(body)[1]]++
	}
	return counts
}

// waitUses waits until a batch of requests reaches exactly the instances in shares. A client
// acknowledges a view before it has connected to the endpoints.
func (r route) waitUses(t *testing.T, shares map[string]float64) {
	t.Helper()
	eventually(t, fmt.Sprintf("%v uses the instances %v", r, shares), func() bool {
		counts := r.count(t, 100)
		for id := range shares {
			if counts[id] == 0 {
				return false
			}
		}
		return len(counts) == len(shares)
	})
}

// assertShares checks each instance's share of many requests. The margin is six standard deviations,
// which a client that picks at random exceeds about once in 100 million comparisons.
func (r route) assertShares(t *testing.T, shares map[string]float64) {
	t.Helper()
	r.waitUses(t, shares)
	const n = 3000
	counts := r.count(t, n)
	var report []string
	for id, want := range shares {
		got := float64(counts[id]) / n
		report = append(report, fmt.Sprintf("%.1f%% (want %.1f%%)", 100*got, 100*want))
		if math.Abs(got-want) > 6*math.Sqrt(want*(1-want)/n) {
			t.Errorf("instance %s received %.3f of the requests, want %.3f", id, got, want)
		}
	}
	t.Log(strings.Join(report, ", "))
}
