//go:build cloud && slow

package e2e

import (
	"context"
	"fmt"
	"io"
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

	corev1 "k8s.io/api/core/v1"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// webDeployment has two Services, because clients of address records need one with the pods' own port.
const webDeployment = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: app
        image: shop/web:v1
        ports: [{containerPort: 8080}]
        readinessProbe: {httpGet: {path: /check, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
        lifecycle: {preStop: {sleep: {seconds: 5}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {fairlead.dev/service: web}}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: direct, annotations: {fairlead.dev/service: direct}}
spec: {selector: {app: web}, ports: [{port: 8080}]}
`

// regionWithAgent returns a region with an agent, and without the emulator of AWS.
func regionWithAgent(t *testing.T, k *kubetest.Cluster) *mixedRegion {
	r := &mixedRegion{kubeRegion: joinKubernetes(k, newCluster(t, clusterOptions{})), xds: porttest.Free(t), dns: porttest.Free(t), consul: porttest.Free(t)}
	r.start("agent", "--name", "a1", "--data", r.data, "--control", r.api, "--token", r.token("agent"), "--socket", r.agentSocket(),
		"--ops", "127.0.0.1:0", "--xds", r.xds, "--dns", r.dns, "--consul-api", r.consul).waitFor("agent is up")
	return r
}

func (r *mixedRegion) agentSocket() string { return filepath.Join(r.data, "a1.sock") }

// startWebDeployment runs webDeployment on a real node. Its image bad passes its probe, and fails every other request.
func startWebDeployment(t *testing.T) *mixedRegion {
	node := kubetest.StartNode(t)
	layers := imagetest.Program(t, testapp, "/bin/testapp")
	for tag, env := range map[string][]string{"v1": nil, "v2": nil, "bad": {"FAIL_EVERY=1"}} {
		config := imagetest.Config{Cmd: []string{"/bin/testapp", "-graceful"}, Env: append(env, "PORT=8080", "FAIRLEAD_REVISION="+tag)}
		node.Registry.Push(t, "shop/web:"+tag, imagetest.Image(t, config, layers))
	}
	node.Apply(webDeployment)
	r := regionWithAgent(t, node.Cluster)
	r.k.Kubectl("rollout", "status", "deployment/web", "--timeout="+hangTimeout.String())
	r.awaitEndpoints("web", 3)
	r.must("expose", "web")
	return r
}

func (r *mixedRegion) awaitEndpoints(service string, n int) {
	r.t.Helper()
	eventually(r.t, fmt.Sprint(service, " has ", n, " eligible instances"), func() bool {
		return strings.Count(r.run("instances", service).stdout, " eligible ") == n
	})
}

// retryingClients returns those that see their own failures.
func (r *mixedRegion) retryingClients(service string) []testClient {
	return []testClient{
		r.gatewayClient(), listeningAt("Call by name", r.deployCaller("caller"), ""), r.resolverClient([]string{service}), r.envoyClient(service),
	}
}

// addressClient connects to port 8080 of a service's address records, for each request.
func (r *mixedRegion) addressClient(service string) testClient {
	res := &net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) { return net.Dial(network, r.dns) }}
	client := &http.Client{Transport: &http.Transport{DialContext: (&net.Dialer{Resolver: res}).DialContext, DisableKeepAlives: true}}
	return r.relayingClient("DNS (A)", func(string, http.Header) (*http.Response, error) {
		return client.Get("http://" + service + ".fairlead.internal.:8080")
	})
}

// steadyLoad sends GETs through several clients at a fixed rate, so that a request which hangs delays no other.
type steadyLoad struct {
	t       *testing.T
	stop    context.CancelFunc
	abandon context.CancelFunc // fails the requests that are waiting
	running sync.WaitGroup

	mu      sync.Mutex
	results map[string]*steadyResults // by client
}

type steadyResults struct {
	answers  map[string]int // by the first word of the response
	total    int
	failures []string
}

func startSteadyLoad(t *testing.T, service string, clients []testClient) *steadyLoad {
	l := &steadyLoad{t: t, results: map[string]*steadyResults{}}
	for _, c := range clients {
		c.to(service).waitFor(t, http.StatusOK, "")
		l.results[c.name] = &steadyResults{answers: map[string]int{}}
	}
	requests, abandon := context.WithCancel(t.Context())
	ctx, stop := context.WithCancel(requests)
	l.stop, l.abandon = stop, abandon
	for _, c := range clients {
		l.running.Go(func() {
			for tick := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-tick {
				l.running.Go(func() { l.send(requests, c.name, c.to(service)) })
			}
		})
	}
	return l
}

func (r route) getAs(ctx context.Context, userAgent string) (code int, body string) {
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.address, nil)
	req.Host = r.host
	req.Header.Set("User-Agent", userAgent)
	resp, err := routeClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(text)
}

func (l *steadyLoad) send(ctx context.Context, client string, to route) {
	began := time.Now()
	code, body := to.getAs(ctx, client)
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.results[client]
	if r.total++; code != http.StatusOK {
		r.failures = append(r.failures, fmt.Sprintf("%s +%s: %d %.150q", began.Format("15:04:05.000"), time.Since(began).Round(time.Millisecond), code, body))
		return
	}
	word, _, _ := strings.Cut(strings.TrimSpace(body), " ")
	r.answers[word]++
}

// awaitAnswers waits until each client has had n more responses that start with a word.
func (l *steadyLoad) awaitAnswers(word string, n int) {
	l.t.Helper()
	count := func(client string) int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.results[client].answers[word]
	}
	wanted := map[string]int{}
	for client := range l.results {
		wanted[client] = count(client) + n
	}
	for client, want := range wanted {
		eventually(l.t, client+" is answered by "+word, func() bool { return count(client) >= want })
	}
}

// finish stops the load, and fails the test if a client's share of failed requests is not zero or below the limit.
func (l *steadyLoad) finish(limit float64) map[string]*steadyResults {
	l.t.Helper()
	l.stop()
	l.running.Wait()
	for client, r := range l.results {
		failed := len(r.failures)
		l.t.Logf("%s: %d of %d requests failed; answers %v", client, failed, r.total, r.answers)
		if failed > 0 && float64(failed) >= limit*float64(r.total) {
			l.t.Errorf("%s failed requests, including:\n%s", client, strings.Join(r.failures[:min(failed, 8)], "\n"))
		}
	}
	return l.results
}

func (r *mixedRegion) webPods() []corev1.Pod {
	var list corev1.PodList
	r.k.Do("GET", "/api/v1/namespaces/default/pods?labelSelector=app%3Dweb", nil, &list)
	return list.Items
}

// awaitOnlyImage waits until all three pods, and no others, have the image with a tag.
func (r *mixedRegion) awaitOnlyImage(tag string) {
	r.t.Helper()
	eventually(r.t, "only pods of "+tag+" are left", func() bool {
		pods := r.webPods()
		return len(pods) == 3 && !slices.ContainsFunc(pods, func(p corev1.Pod) bool {
			return p.Spec.Containers[0].Image != "shop/web:"+tag || p.DeletionTimestamp != nil
		})
	})
}

func (r *mixedRegion) awaitTemplatePhase(phase string) *pb.Rollout {
	r.t.Helper()
	var rollout *pb.Rollout
	eventually(r.t, "the template's rollout is "+phase, func() bool {
		rollout = query[pb.ListInstancesResponse](r.fixture, "status", "web").GetTemplateRollout()
		return rollout.GetPhase() == phase
	})
	return rollout
}

// useChartAccount gives the source exactly the permissions that the Helm chart does with the given values.
func (r *mixedRegion) useChartAccount(values string) {
	out, err := exec.Command("helm", "template", "fairlead", chartDir, "--namespace=default", "--show-only=templates/rbac.yaml", chartRequired+values).CombinedOutput()
	if err != nil {
		r.t.Fatalf("helm template: %v\n%s", err, out)
	}
	r.k.Apply(string(out))
	r.must("set", "source/prod-1", "kubernetes.kubeconfig=@"+r.k.KubeconfigFor("default", "fairlead-control"))
}

func TestKubernetes_BadImageFailsNoGet(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := startWebDeployment(t)
	r.useChartAccount(",source.autoRollback=true")
	r.k.Kubectl("annotate", "deployment/web", "fairlead.dev/auto-rollback=true")
	load := startSteadyLoad(t, "web", r.retryingClients("web"))
	load.awaitAnswers("v1", 40)

	t.Log("a bad template is undone")
	r.k.Kubectl("set", "image", "deployment/web", "app=shop/web:bad")
	bad := r.awaitTemplatePhase("RolledBack")
	r.awaitOnlyImage("v1")
	r.awaitOutput("TemplateFailed", "alerts")
	r.awaitOutput("Template "+bad.GetRevision()+" of Deployment default/web failed", "status", "web")
	t.Log("\n" + r.must("status", "web").stdout)

	t.Log("a new leader still reports it")
	r.control.kill()
	r.control.start()
	r.awaitOutput("Fairlead undid the rollout", "status", "web")

	t.Log("a good template proceeds after a pause")
	r.k.Kubectl("set", "image", "deployment/web", "app=shop/web:v2")
	r.awaitOutput("Fairlead has paused the rollout", "status", "web")
	r.awaitOnlyImage("v2")
	r.awaitTemplatePhase("Watching")
	load.awaitAnswers("v2", 20)
	if out := r.k.Kubectl("get", "deployment/web", "-o", "yaml"); strings.Contains(out, "paused") {
		t.Errorf("the pause has left a trace:\n%s", out)
	}
	eventually(t, "the alert ends", func() bool { return !strings.Contains(r.must("alerts").stdout, "TemplateFailed") })

	t.Log("without the annotation, Fairlead changes nothing, and old pods rescue requests for as long as Kubernetes keeps them")
	r.k.Kubectl("annotate", "deployment/web", "fairlead.dev/auto-rollback-")
	r.k.Kubectl("patch", "deployment/web", "-p", `{"spec":{"minReadySeconds":500}}`)
	r.k.Kubectl("set", "image", "deployment/web", "app=shop/web:bad")
	r.awaitTemplatePhase("Failed")
	r.awaitOutput("kubectl rollout undo -n default deployment/web", "alerts")
	load.awaitAnswers("v2", 40)
	if out := r.k.Kubectl("get", "deployment/web", "-o", "jsonpath={.spec.paused}{..image}"); out != "shop/web:bad" {
		t.Errorf("the Deployment was changed: %s", out)
	}
	r.k.Kubectl("patch", "deployment/web", "-p", `{"spec":{"minReadySeconds":0,"paused":false,"template":{"spec":{"containers":[{"name":"app","image":"shop/web:v2"}]}}}}`)
	r.awaitTemplatePhase("RolledBack")
	r.awaitOnlyImage("v2")
	load.finish(0)
}

func TestKubernetes_RolloutWithoutControl(t *testing.T) {
	if !netns.EnterWithNameServer(t, kubetest.NodeIP) {
		return
	}
	r := startWebDeployment(t)
	r.awaitEndpoints("direct", 3)
	clients := append(r.retryingClients("web"), r.dnsClient(), r.addressClient("direct"), r.consulClient())
	warmUp := startSteadyLoad(t, "web", clients)
	warmUp.awaitAnswers("v1", 20)
	warmUp.finish(0)
	old := r.webPods()

	r.control.kill()
	load := startSteadyLoad(t, "web", clients)
	r.k.Kubectl("set", "image", "deployment/web", "app=shop/web:v2")
	r.awaitOnlyImage("v2")
	load.awaitAnswers("v2", 20)
	load.finish(0.01)

	t.Log("another application gets the old pods' addresses, and no request")
	for _, p := range old {
		r.require(exec.Command("ip", "address", "add", p.Status.PodIP, "dev", "lo").Run())
		serveAt(t, p.Status.PodIP+":8080", &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "stranger") })})
	}
	load = startSteadyLoad(t, "web", clients)
	load.awaitAnswers("v2", 100)
	var resolved struct{ Degraded bool }
	agent := &http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", r.agentSocket()) }}}
	if r.require(getJSON(agent, "http://agent/v1/resolve/web", &resolved)); !resolved.Degraded {
		t.Error("the agent's view does not say that it is degraded")
	}

	t.Log("the clients return to the pods")
	r.control.start()
	eventually(t, "the view is no longer degraded", func() bool {
		resolved.Degraded = false
		return getJSON(agent, "http://agent/v1/resolve/web", &resolved) == nil && !resolved.Degraded
	})
	load.awaitAnswers("v2", 40)
	for client, results := range load.finish(0.01) {
		if results.answers["stranger"] > 0 {
			t.Errorf("%s reached the other application", client)
		}
	}
}

// The nodes are simulated, and a zone's pods are on one node.
func TestKubernetes_DrainAndLostNode(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := regionWithAgent(t, kubetest.Start(t))
	r.addService("default", "web")
	var envoyConnections sync.Map // to the node that is lost
	addPods := func(zone string) (pods []*kubetest.Pod) {
		for i := range 2 {
			handler := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				if zone == "lost" && req.Header.Get("User-Agent") == "Envoy" {
					envoyConnections.Store(req.RemoteAddr, true)
				}
				io.WriteString(w, zone)
			})
			pods = append(pods, r.k.AddPod(kubetest.PodSpec{Name: fmt.Sprint(zone, "-", i), App: "web", Zone: zone, Handler: handler}))
		}
		return pods
	}
	drained, lost := addPods("drained"), addPods("lost")
	addPods("kept")
	r.awaitEndpoints("web", 6)
	r.must("expose", "web")
	clients := r.retryingClients("web")
	isListed := func(p *kubetest.Pod) bool {
		return slices.ContainsFunc(query[pb.ResolveResponse](r.fixture, "resolve", "web").GetEndpoints(), func(e *pb.ResolvedEndpoint) bool {
			return e.GetAddress() == p.Address() && e.GetWeight() > 0
		})
	}

	t.Log("a node is drained")
	load := startSteadyLoad(t, "web", append(slices.Clone(clients), r.dnsClient(), r.consulClient()))
	load.awaitAnswers("drained", 5)
	drain := r.startCommand(r.k.KubectlCommand("drain", drained[0].Node(), "--force"))
	eventually(t, "the node's pods are withdrawn", func() bool { return !slices.ContainsFunc(drained, isListed) })
	load.awaitAnswers("kept", 30) // the few seconds for which a terminating pod must keep serving
	for _, p := range drained {
		p.FinishDeletion()
	}
	r.require(drain.wait())
	addPods("spare")
	load.awaitAnswers("spare", 5)
	load.finish(0)

	t.Log("a node stops answering, and Kubernetes has yet to notice")
	load, envoyLoad := startSteadyLoad(t, "web", clients[:3]), startSteadyLoad(t, "web", clients[3:])
	load.awaitAnswers("lost", 5)
	envoyLoad.awaitAnswers("lost", 5)
	rules := fmt.Sprintf("table ip lost { chain in { type filter hook input priority 0; ip daddr {%s, %s} drop; }; }", lost[0].IP, lost[1].IP)
	file := filepath.Join(t.TempDir(), "lost.nft")
	r.require(os.WriteFile(file, []byte(rules+"\n"), 0o600))
	r.require(exec.Command("nft", "-f", file).Run())
	eventually(t, "the node's pods are withdrawn", func() bool { return !slices.ContainsFunc(lost, isListed) })
	load.awaitAnswers("kept", 30)
	envoyLoad.awaitAnswers("kept", 30)
	envoyLoad.stop()
	load.finish(0)
	// Envoy cannot limit the silence of an HTTP/1.1 connection for only some requests, so each open one holds a request.
	open := 0
	for range envoyConnections.Range {
		open++
	}
	envoyLoad.abandon()
	if failed := envoyLoad.finish(1)["Envoy"].failures; len(failed) > open {
		t.Errorf("Envoy had at most %d connections to the node, but failed:\n%s", open, strings.Join(failed, "\n"))
	}
}
