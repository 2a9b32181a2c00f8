//go:build cloud && slow

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// kubeRegion is a cluster of separate processes that discovers the Kubernetes source "prod-1".
type kubeRegion struct {
	*cluster
	k *kubetest.Cluster
}

func newKubeRegion(t *testing.T) *kubeRegion {
	return joinKubernetes(kubetest.Start(t), newCluster(t, clusterOptions{}))
}

// joinKubernetes adds a prober to a cluster, and k as a source.
func joinKubernetes(k *kubetest.Cluster, c *cluster) *kubeRegion {
	r := &kubeRegion{k: k, cluster: c}
	r.start("prober", "--name", "p1", "--zone", "zone-a", "--data", r.data, "--control", r.api, "--token", r.token("prober"),
		"--ops", "127.0.0.1:0").waitFor("prober is up")
	r.must("set", "source/prod-1", "kubernetes.kubeconfig=@"+r.k.KubeconfigForToken(kubetest.AdminToken))
	return r
}

func (r *kubeRegion) addService(namespace, name string) {
	r.k.AddService(namespace, name, 8080)
	r.k.Kubectl("annotate", "-n", namespace, "service", name, "fairlead.dev/service="+name)
}

// startEnvoy starts an agent and an Envoy in a zone, and returns the address of Envoy's listener.
func (r *kubeRegion) startEnvoy(zone string, services ...string) (address string) {
	xds, address, data := porttest.Free(r.t), porttest.Free(r.t), filepath.Join(r.data, zone)
	r.start("agent", "--name", zone, "--zone", zone, "--data", data, "--control", r.api, "--token", r.token("agent"),
		"--socket", data+".sock", "--ops", "127.0.0.1:0", "--xds", xds).waitFor("agent is up")
	args := []string{"discovery", "bootstrap", "envoy", "--data", data, "--xds", xds, "--workload", "shop", "--listen", address, "--out", data + ".yaml"}
	for _, name := range services {
		args = append(args, "--service", name)
	}
	r.must(args...)
	r.startCommand(exec.Command("envoy", "-c", data+".yaml", "--disable-hot-restart", "--concurrency", "2", "--log-level", "warn"))
	return address
}

// awaitOutput waits until a command's output contains text.
func (r *kubeRegion) awaitOutput(text string, args ...string) {
	r.t.Helper()
	eventually(r.t, fmt.Sprintf("%v shows %q", args, text), func() bool { return strings.Contains(r.run(args...).stdout, text) })
}

// expectUnavailable waits until the routes return 503, and fails if any instance answers in the next period.
func expectUnavailable(t *testing.T, period time.Duration, routes ...route) {
	t.Helper()
	for _, r := range routes {
		r.waitFor(t, http.StatusServiceUnavailable, "")
	}
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		for _, r := range routes {
			if code, body := r.send(http.MethodGet); code == http.StatusOK {
				t.Fatalf("%v was answered by %s", r, body)
			}
		}
	}
}

func TestKubernetes_NameStaysBound(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := newKubeRegion(t)
	for _, namespace := range []string{"prod", "staging"} {
		r.k.AddNamespace(namespace)
		r.addService(namespace, "pay")
		r.k.AddPod(kubetest.PodSpec{Name: namespace + "-pod", Namespace: namespace, App: "pay"})
		r.awaitOutput("prod/prod-pod", "instances", "pay")
	}
	r.awaitOutput("NameCollision", "get", "sources")
	envoy := route{r.startEnvoy("zone-a", "pay"), "pay"}
	envoy.waitFor(t, http.StatusOK, "prod-pod")

	r.k.Kubectl("delete", "-n", "prod", "service", "pay")
	expectUnavailable(t, 5*time.Second, envoy)
	r.control.kill()
	r.control.start()
	r.awaitOutput("fairlead set pay sources=prod-1/staging", "get", "sources")
	t.Log("\n" + r.must("get", "sources").stdout)
	expectUnavailable(t, 5*time.Second, envoy)
	r.addService("prod", "pay")
	envoy.waitFor(t, http.StatusOK, "prod-pod")
	t.Log("\n" + r.must("get", "sources").stdout)

	r.must("set", "pay", "sources=prod-1/prod,prod-1/staging")
	envoy.waitFor(t, http.StatusOK, "staging-pod")
	r.must("set", "pay", "sources=prod-1/staging")
	eventually(t, "only staging is listed", func() bool { return !strings.Contains(r.must("instances", "pay").stdout, "prod-pod") })
}

func TestKubernetes_DeclaredProtocolIsUsed(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := newKubeRegion(t)
	r.addService("default", "rpc")
	r.k.Kubectl("patch", "service", "rpc", "-p", `{"spec":{"ports":[{"port":80,"appProtocol":"kubernetes.io/h2c"}]}}`)
	pod, server := r.k.AddPod(kubetest.PodSpec{Name: "rpc-1", App: "rpc", NoServer: true}), grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	var probed atomic.Bool
	onlyHTTP2 := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/healthz" {
			probed.Store(true)
			return
		}
		server.ServeHTTP(w, req)
	})}
	onlyHTTP2.Protocols.SetUnencryptedHTTP2(true)
	serveAt(t, pod.Address(), onlyHTTP2)
	r.awaitOutput("eligible", "instances", "rpc")
	r.must("expose", "rpc")
	contract := (&xdsCluster{fixture: r.fixture}).writeTemp("contract.yaml", "check: {kind: http, path: /healthz}\n")
	r.must("set", "rpc", "health=@"+contract)
	eventually(t, "a probe uses HTTP/2", probed.Load)

	for _, address := range []string{r.startEnvoy("zone-a", "rpc"), r.gateway} {
		conn, err := grpc.NewClient(address, grpc.WithAuthority("rpc.localhost"), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		eventually(t, "a gRPC call to "+address+" succeeds", func() bool {
			_, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
			return err == nil
		})
	}
}

func serveAt(t *testing.T, address string, server *http.Server) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
}

// All pods are replaced during an outage, and another application gets their addresses.
func TestKubernetes_OutageAndRollout(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r, services := newKubeRegion(t), []string{"no-source", "no-control"}
	envoy := r.startEnvoy("zone-a", services...)
	for _, name := range services {
		r.addService("default", name)
		var pods []*kubetest.Pod
		for i := range 3 {
			pods = append(pods, r.k.AddPod(kubetest.PodSpec{Name: fmt.Sprint(name, "-", i), App: name}))
		}
		r.awaitOutput(pods[2].Name, "instances", name)
		r.must("expose", name)
		routes := []route{{envoy, name}, {r.gateway, name + ".localhost"}}
		for _, p := range pods {
			routes[0].waitFor(t, http.StatusOK, p.Name)
			routes[1].waitFor(t, http.StatusOK, p.Name)
		}
		end := r.control.start
		if name == "no-source" {
			r.k.StopAPIServer()
			r.awaitOutput("Unreachable", "get", "sources")
			end = r.k.StartAPIServer
		} else {
			r.control.kill()
		}
		for _, p := range pods {
			p.StopServer()
		}
		expectUnavailable(t, 5*time.Second, routes...)
		if name == "no-source" {
			eventually(t, "control distrusts all addresses", func() bool {
				return strings.Count(r.must("instances", name, "-o", "json").stdout, "address-unconfirmed") == len(pods)
			})
			t.Log("\n" + r.must("instances", name).stdout + r.run("explain", name).stdout)
		}
		for _, p := range pods {
			serveAt(t, p.Address(), &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a stranger") })})
		}
		expectUnavailable(t, 45*time.Second, routes...) // longer than the recovery period

		if name == "no-source" { // pods can be deleted only through the API server
			r.control.kill()
			end()
			end = r.control.start
		}
		for _, p := range pods {
			p.FinishDeletion()
		}
		r.k.AddPod(kubetest.PodSpec{Name: name + "-new", App: name})
		end()
		for _, x := range routes {
			eventually(t, "the new pod answers", func() bool {
				_, body := x.send(http.MethodGet)
				if body == "a stranger" {
					t.Fatalf("%v reached the other application", x)
				}
				return body == name+"-new"
			})
		}
	}
}

// Each service has three pods in each of two zones, and each zone has one Envoy, so a bad pod has one
// witness. With -v, the test prints the share of its zone's requests that fail from 15 s to 45 s after the
// fault. It asserts only that the share falls below 1% eventually, because that figure needs an idle machine.
func TestKubernetes_OneEnvoyAvoidsABadPod(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r, zones := newKubeRegion(t), []string{"zone-a", "zone-b"}
	services, broken := []string{"hung", "failing", "hung-no-control", "failing-no-control"}, map[string]*atomic.Bool{}
	hung := map[string]*atomic.Int64{} // the number of requests that each service's bad pod has left unanswered
	for _, name := range services {
		r.addService("default", name)
		isBroken, unanswered := new(atomic.Bool), new(atomic.Int64)
		broken[name], hung[name] = isBroken, unanswered
		for i := range 6 {
			handler := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				switch {
				case i > 0 || !isBroken.Load():
					fmt.Fprint(w, i)
				case strings.HasPrefix(name, "hung"):
					unanswered.Add(1)
					<-req.Context().Done()
				case rand.Float64() < 0.4:
					w.WriteHeader(http.StatusInternalServerError)
				}
			})
			r.k.AddPod(kubetest.PodSpec{Name: fmt.Sprint(name, "-", i), App: name, Zone: zones[i%2], Handler: handler})
		}
	}
	envoys := []string{r.startEnvoy(zones[0], services...), r.startEnvoy(zones[1], services...)}
	for _, name := range services {
		for i := range 6 {
			route{envoys[i%2], name}.waitFor(t, http.StatusOK, fmt.Sprint(i))
		}
	}
	time.Sleep(65 * time.Second) // slow start would lower the bad pod's share

	measure := func(name string) {
		bad, other := route{envoys[0], name}, route{envoys[1], name}
		send := func(period time.Duration) (failed float64) {
			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { other.sendFor(period) })
			errorCount, total := bad.sendFor(period)
			return float64(errorCount+hung[name].Swap(0)) / float64(total)
		}
		send(5 * time.Second)
		broken[name].Store(true)
		early, late := send(14*time.Second), send(30*time.Second) // each period ends with up to 1 s of timeouts
		t.Logf("%s: %.1f%% of the zone's requests failed in the first 15 s, and %.2f%% in the next 30 s", name, 100*early, 100*late)
		// The alert ends soon after the requests do, so it is checked while they still arrive.
		alerted := func() bool {
			return strings.HasSuffix(name, "no-control") ||
				regexp.MustCompile(`(InstanceAvoided|SlowInstance) +`+name+` `).MatchString(r.run("alerts").stdout)
		}
		for deadline := time.Now().Add(hangTimeout); late >= 0.01 || !alerted(); late = send(30 * time.Second) {
			if time.Now().After(deadline) {
				t.Errorf("%s: %.1f%% of the zone's requests still fail; alerted: %t", name, 100*late, alerted())
				return
			}
		}
	}
	for _, phase := range [][]string{services[:2], services[2:]} {
		var wg sync.WaitGroup
		for _, name := range phase {
			wg.Go(func() { measure(name) })
		}
		wg.Wait()
		for _, name := range phase { // sendFor would not notice an Envoy that answered nothing
			broken[name].Store(false)
			route{envoys[0], name}.waitFor(t, http.StatusOK, "2")
		}
		if phase[0] == services[0] {
			r.control.kill()
		}
	}
}

// sendFor sends 50 requests a second, and returns the number that failed and the number sent.
// It abandons a request after 1 s without counting it as failed, because a busy machine can delay a good pod's answer.
func (r route) sendFor(period time.Duration) (errorCount, total int64) {
	const interval = 20 * time.Millisecond
	var failed atomic.Int64
	var wg sync.WaitGroup
	tick, total := time.NewTicker(interval), int64(period/interval)
	defer tick.Stop()
	for range total {
		<-tick.C
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.address, nil)
			req.Host = r.host
			resp, err := routeClient.Do(req)
			if errors.Is(err, context.DeadlineExceeded) {
				return
			}
			if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusOK {
				failed.Add(1)
			}
		})
	}
	wg.Wait()
	return failed.Load(), total
}
