//go:build slow && privileged

package e2e

import (
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// world is three regions, each in its own network namespace. The test's namespace routes between them,
// and can always reach all of them. Every region runs the service web, which responds with the region's
// name, exports it to the others and fails over to them.
type world struct {
	t          *testing.T
	eu, us, ap *region
	signalKey  string // path of the key that signs the region signal
}

// region is a control plane, a gateway, a host and an agent, as separate processes.
type region struct {
	*fixture
	name, ip                      string
	control, gateway, host, agent *process
	controlArgs                   []string
}

// hubIP is an address of the test's namespace.
const hubIP = "172.20.1.1"

// newWorld starts the regions. The test must have called netns.Enter.
func newWorld(t *testing.T) *world {
	w := &world{t: t}
	w.shell("echo 1 > /proc/sys/net/ipv4/ip_forward")
	w.shell("nft add table inet wan; nft add chain inet wan forward '{ type filter hook forward priority 0; }'")
	w.eu = w.addRegion("eu", 1, "--store", postgrestest.Start(t).URL)
	w.us, w.ap = w.addRegion("us", 2), w.addRegion("ap", 3)
	all := w.regions()
	for i, r := range all {
		for _, peer := range all[i+1:] {
			token := filepath.Join(peer.data, "peer-token")
			if err := os.WriteFile(token, []byte(r.must("region", "peer", "token", peer.name).stdout), 0o600); err != nil {
				t.Fatal(err)
			}
			peer.must("region", "peer", "add", r.name, "--token-file", token)
		}
	}
	w.configureSignal()
	for r, others := range map[*region]string{w.eu: "us,ap", w.us: "eu,ap", w.ap: "us,eu"} {
		r.must("deploy", "web", "--instances", "2", "--env", "LABEL="+r.name, "--", testapp, "-graceful")
		r.must("set", "export/web", "to="+others)
		r.must("set", "web", "policy.failover.regions="+others)
	}
	w.waitConnected()
	return w
}

func (w *world) regions() []*region { return []*region{w.eu, w.us, w.ap} }

func (w *world) shell(script string) {
	w.t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		w.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func (w *world) addRegion(name string, subnet int, controlArgs ...string) *region {
	pid, prefix := newNamespace(w.t), fmt.Sprintf("172.20.%d.", subnet)
	w.shell(strings.NewReplacer("NAME", name, "PID", pid, "NET.", prefix).Replace(`
		ip link add name to-NAME type veth peer name wan netns PID
		ip addr add NET.1/24 dev to-NAME
		ip link set dev to-NAME up
		nsenter -t PID -n sh -ec 'ip link set dev lo up; ip addr add NET.2/24 dev wan; ip link set dev wan up; ip route add default via NET.1'`))
	r := &region{fixture: newFixture(w.t), name: name, ip: prefix + "2", controlArgs: controlArgs}
	r.enter, r.api = []string{"nsenter", "-t", pid, "-n"}, r.ip+":7700"
	r.startControl()
	r.startGateway()
	r.host = r.startRole("host", "--no-isolate", "--advertise", r.ip)
	r.host.waitFor(`msg="connected to the control plane"`)
	r.agent = r.startRole("agent", "--xds", "127.0.0.1:7730", "--dns", r.ip+":53")
	return r
}

func (r *region) startControl() {
	r.control = r.start(append([]string{
		"control", "--region", r.name, "--api", r.api, "--min-ready", "200ms", "--shift-back-interval", "2s",
	}, r.controlArgs...)...)
	r.control.name = r.name + " control"
	r.control.waitFor("control is up")
}

func (r *region) startGateway() {
	r.gateway = r.startRole("gateway", "--listen", r.ip+":8080", "--host-listen", r.ip+":7702", "--peer-listen", r.ip+":8443",
		"--local-network", "0.0.0.0/0")
}

// startRole starts a role, and creates its join token if this is its first start.
func (r *region) startRole(role string, args ...string) *process {
	token := filepath.Join(r.data, role+".token")
	if _, err := os.Stat(token); err != nil {
		if err := os.WriteFile(token, []byte(r.must("token", "create", "--role", role).stdout), 0o600); err != nil {
			r.t.Fatal(err)
		}
	}
	p := r.start(append([]string{role, "--name", role + "-1", "--control", r.api, "--token-file", token}, args...)...)
	p.name = r.name + " " + role
	p.waitFor(role + " is up")
	return p
}

// configureSignal serves a directory over HTTP, and makes it every region's signal location.
func (w *world) configureSignal() {
	dir := w.t.TempDir()
	l, err := net.Listen("tcp", hubIP+":80")
	if err != nil {
		w.t.Fatal(err)
	}
	server := &http.Server{Handler: http.FileServer(http.Dir(dir))}
	go server.Serve(l) // until Close
	w.t.Cleanup(func() { server.Close() })
	first := w.eu
	w.signalKey = filepath.Join(first.data, "signal.key")
	first.must("region", "signal", "keygen", w.signalKey, "--regions", "eu,us,ap", "--location", "http://"+hubIP+"/signal", "--write-to", filepath.Join(dir, "signal"))
	first.must("region", "signal", "publish", w.signalKey)
	for _, r := range w.regions() {
		r.must("region", "signal", "configure", w.signalKey+".pub")
	}
}

// waitConnected waits until every region has a current view from each of the others.
func (w *world) waitConnected() {
	w.t.Helper()
	for _, r := range w.regions() {
		r.waitPeers("connected", "connected")
	}
}

// waitPeers waits until the region's peers, sorted by name, are in the given states and export web.
func (r *region) waitPeers(states ...string) {
	r.t.Helper()
	eventually(r.t, fmt.Sprintf("the peers of %s are %v", r.name, states), func() bool {
		var m pb.ListPeersResponse
		return protojson.Unmarshal([]byte(r.run("get", "peers", "-o", "json").stdout), &m) == nil &&
			slices.EqualFunc(m.GetPeers(), states, func(p *pb.PeerInfo, state string) bool {
				return p.GetState() == state && len(p.GetImportedServices()) > 0 && len(p.GetGateways()) > 0
			})
	})
}

// drop silently discards the packets that the first region of each pair sends to the second.
func (w *world) drop(pairs ...[2]*region) {
	var rules strings.Builder
	for _, p := range pairs {
		fmt.Fprintf(&rules, "add rule inet wan forward ip saddr %s ip daddr %s drop; ", p[0].ip, p[1].ip)
	}
	w.shell("nft '" + rules.String() + "'")
}

// isolate partitions r from the other regions in both directions.
func (w *world) isolate(r *region) {
	var pairs [][2]*region
	for _, other := range w.regions() {
		if other != r {
			pairs = append(pairs, [2]*region{r, other}, [2]*region{other, r})
		}
	}
	w.drop(pairs...)
}

func (w *world) heal() { w.shell("nft flush chain inet wan forward") }

// startCallsByName makes a workload in eu call a restricted mTLS service and a TCP service, which run in every
// region. The result waits until the named region serves both.
func (w *world) startCallsByName() (waitServedBy func(region string)) {
	for r, others := range map[*region]string{w.eu: "us,ap", w.us: "eu,ap", w.ap: "us,eu"} {
		for name, flag := range map[string]string{"secure": "--mtls", "db": "--protocol=tcp"} {
			r.must("deploy", name, flag, "--visibility", "cluster-local", "--env", "LABEL="+r.name, "--", testapp)
			r.must("set", "export/"+name, "to="+others)
			r.must("set", name, "policy.failover.regions="+others, "policy.allowedCallers=service/caller")
		}
	}
	log := filepath.Join(w.eu.data, "calls")
	w.eu.must("deploy", "caller", "--pool", "--", "sh", "-c",
		`while sleep 0.3; do echo "$(curl -sSm 5 http://secure/label http://db/label 2>&1)" >>`+log+"; done")
	return func(region string) {
		w.t.Helper()
		eventually(w.t, region+" serves the calls by name", func() bool {
			calls, _ := os.ReadFile(log)
			return strings.HasSuffix(string(calls), "\n"+region+region+"\n")
		})
	}
}

// regionClient calls web continuously, and records the region that served each request.
type regionClient struct {
	name     string
	mu       sync.Mutex
	served   []string
	failures []string
}

// regionClients is a gateway client, a Go resolver and Envoy in one region.
type regionClients struct {
	t   *testing.T
	all []*regionClient
}

// startClients starts the load, and waits until the region itself serves it.
func (r *region) startClients() regionClients {
	t := r.t
	config, identity := filepath.Join(r.data, "envoy.yaml"), filepath.Join(r.data, "caller")
	r.must("discovery", "bootstrap", "envoy", "--xds", "127.0.0.1:7730", "--listen", r.ip+":10000", "--service", "web", "--out", config)
	line := r.commandLine("envoy", "-c", config, "--disable-hot-restart", "--concurrency", "1", "--log-level", "warn")
	r.startCommand(exec.Command(line[0], line[1:]...))
	route{r.ip + ":10000", "web"}.waitFor(t, http.StatusOK, "web-")

	r.must("identity", "caller", "load", "--out", identity)
	res, err := resolver.Open(t.Context(), resolver.Config{StateDir: t.TempDir(), Services: []string{"web"}, Servers: []string{r.api}, IdentityDir: identity})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { res.Close() })
	if err := res.Await(t.Context(), "web"); err != nil {
		t.Fatal(err)
	}

	clients := regionClients{t: t}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for _, kind := range []struct {
		name, address, host string
		transport           http.RoundTripper
	}{
		{"gateway client", r.ip + ":8080", "web.localhost", &http.Transport{}},
		{"resolver", "web", "web", httpresolver.New(res)},
		{"Envoy", r.ip + ":10000", "web", &http.Transport{}},
	} {
		c := &regionClient{name: r.name + " " + kind.name}
		clients.all = append(clients.all, c)
		for range 2 {
			wg.Go(func() {
				for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
					c.send(&http.Client{Transport: kind.transport, Timeout: time.Minute}, kind.address, kind.host)
				}
			})
		}
	}
	clients.waitServedBy(r)
	return clients
}

func (c *regionClient) send(client *http.Client, address, host string) {
	req, _ := http.NewRequest(http.MethodGet, "http://"+address+"/label", nil) // the URL is valid
	req.Host = host
	var body []byte
	resp, err := client.Do(req)
	if err == nil {
		body, err = io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			err = fmt.Errorf("status %d: %s", resp.StatusCode, body)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.failures = append(c.failures, time.Now().Format("15:04:05.000 ")+err.Error())
	} else {
		c.served = append(c.served, string(body))
	}
}

// sample returns, for each client, how many of its next n successful requests each region served.
func (cs regionClients) sample(n int) map[string]map[string]int {
	cs.t.Helper()
	from := map[*regionClient]int{}
	for _, c := range cs.all {
		c.mu.Lock()
		from[c] = len(c.served)
		c.mu.Unlock()
	}
	counts := map[string]map[string]int{}
	for _, c := range cs.all {
		counts[c.name] = map[string]int{}
		eventually(cs.t, fmt.Sprintf("%s completes %d requests", c.name, n), func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			if len(c.served) < from[c]+n {
				return false
			}
			for _, region := range c.served[from[c]:][:n] {
				counts[c.name][region]++
			}
			return true
		})
	}
	return counts
}

// waitServedBy waits until one region serves all the requests of every client.
func (cs regionClients) waitServedBy(r *region) {
	cs.t.Helper()
	const n = 50
	start, last := time.Now(), ""
	eventually(cs.t, r.name+" serves all requests", func() bool {
		counts := cs.sample(n)
		if now := fmt.Sprint(counts); now != last && time.Since(start) > hangTimeout-5*time.Second {
			last = now
			cs.t.Log(now)
		}
		return !slices.ContainsFunc(slices.Collect(maps.Values(counts)), func(c map[string]int) bool { return c[r.name] < n })
	})
	cs.t.Logf("%s serves all requests after %s", r.name, time.Since(start).Round(100*time.Millisecond))
}

// checkNoFailures fails the test if a request has failed since the previous call.
func (cs regionClients) checkNoFailures(t *testing.T) {
	t.Helper()
	for _, c := range cs.all {
		c.mu.Lock()
		if n := len(c.failures); n > 0 {
			t.Errorf("%s: %d requests failed, including:\n%s", c.name, n, strings.Join(c.failures[:min(n, 3)], "\n"))
		}
		c.failures = nil
		c.mu.Unlock()
	}
}
