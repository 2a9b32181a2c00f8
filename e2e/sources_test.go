//go:build cloud && slow

package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest/ecstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// haproxyConfig has no retries, so that every stale server fails a request.
const haproxyConfig = `
global
  stats socket ipv4@%s level admin
defaults
  mode http
  retries 0
  timeout connect 30s
  timeout client 60s
  timeout server 60s
frontend in
  bind %s
  default_backend web
backend web
  balance roundrobin
`

// spanningManifest declares everything but the Kubernetes sources.
const spanningManifest = `
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: web}
fairlead: {sources: [prod-0, prod-1, ecs]}
---
apiVersion: fairlead.dev/v1
kind: Source
metadata: {name: ecs}
spec:
  ecs: {cluster: prod, queueUrl: %q}
---
apiVersion: fairlead.dev/v1
kind: Sink
metadata: {name: edge}
spec:
  service: web
  haproxy: {address: %q, backend: web}
`

func TestSources_ServiceSpansTwoClustersAndECS(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	moto := awstest.Start(t)
	tasks := ecstest.NewCluster(t, moto, "prod")
	var taskNames []string
	for i, task := range tasks.RunTasks(t, "web", 8080, 2) {
		name := fmt.Sprint("task-", i)
		ln, err := net.Listen("tcp", task.Address)
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, name) })}
		go server.Serve(ln)
		defer server.Close()
		taskNames = append(taskNames, name)
	}

	w, xds := newFixture(t), porttest.Free(t)
	w.enter = append([]string{"env"}, moto.Env()...)
	c := &xdsCluster{w, w.up("--xds", xds), xds}
	clusters := kubetest.StartMany(t, 2)
	pods := map[*kubetest.Pod]int{} // to the index of its cluster
	addPod := func(cluster int, revision string, i int) {
		spec := kubetest.PodSpec{Name: fmt.Sprintf("web-%s-%d-%d", revision, cluster, i), App: "web", Revision: revision, Zone: fmt.Sprint("zone-", cluster)}
		pods[clusters[cluster].AddPod(spec)] = cluster
	}
	for n, k := range clusters {
		k.AddService("default", "web", 8080)
		k.Kubectl("annotate", "service", "web", "fairlead.dev/service=web")
		for i := range 3 {
			addPod(n, "v1", i)
		}
		source := fmt.Sprint("prod-", n)
		c.must("set", "source/"+source, "kubernetes.kubeconfig=@"+k.KubeconfigForToken(kubetest.AdminToken))
		c.must("set", "binding/"+source, "service=web", "kubernetes={source: "+source+", namespace: default, serviceAccount: default}")
	}
	admin, haproxy := porttest.Free(t), route{porttest.Free(t), "web"}
	c.startCommand(exec.Command("haproxy", "-f", c.writeTemp("haproxy.cfg", fmt.Sprintf(haproxyConfig, admin, haproxy.address))))
	eventually(t, "HAProxy listens", func() bool {
		conn, err := net.Dial("tcp", admin)
		return err == nil && conn.Close() == nil
	})
	manifest := c.writeTemp("web.yaml", fmt.Sprintf(spanningManifest, tasks.QueueURL, admin))
	c.must("apply", "-f", manifest)
	c.must("diff", "-f", manifest)

	routes := []route{c.startClient(envoyDelta).route, haproxy}
	// awaitAll waits until every current pod and task has responded through both proxies.
	awaitAll := func() {
		t.Helper()
		for _, r := range routes {
			missing := slices.Clone(taskNames)
			for p := range pods {
				missing = append(missing, p.Name)
			}
			eventually(t, fmt.Sprintf("%v reaches %v", r, missing), func() bool {
				for range 20 {
					_, body := r.send(http.MethodGet)
					missing = slices.DeleteFunc(missing, func(name string) bool { return name == body })
				}
				return len(missing) == 0
			})
		}
	}
	awaitAll()
	t.Log("\n" + c.must("instances", "web").stdout + c.must("get", "sources").stdout + c.must("get", "sinks").stdout)
	for _, r := range routes {
		defer r.startLoad(t).finish()
	}
	// replace does what a Deployment and the kubelet would: it does not wait for Fairlead to admit the new
	// pod, and closes the old one's connections as soon as its preStop hook returns.
	replace := func(old *kubetest.Pod, revision string, i int) {
		t.Helper()
		cluster, token := pods[old], c.writeTemp("token", old.Token("fairlead"))
		addPod(cluster, revision, i)
		old.Delete()
		c.must("discovery", "prestop", "--control", c.api, "--ca-bundle", filepath.Join(c.data, "ca", "ca.crt"),
			"--attest", fmt.Sprint("kubernetes:prod-", cluster), "--attest-token-file", token)
		old.FinishDeletion()
		delete(pods, old)
	}
	awaitAlert := func(reason string, want bool) {
		t.Helper()
		eventually(t, fmt.Sprintf("alert %s is %t", reason, want), func() bool {
			lists := func(command string) bool {
				return strings.Contains(c.run(command, "web", "-o", "json").stdout, `"`+reason+`"`)
			}
			return lists("explain") == want && lists("alerts") == want
		})
	}

	t.Log("rolling replacement")
	c.must("set", "web", "health=@"+c.writeTemp("contract.yaml", "check: {kind: http, path: /, tls: false, host: web.example.com}"))
	for i, old := range slices.Collect(maps.Keys(pods)) {
		replace(old, "v2", i)
	}
	awaitAll()

	t.Log("API server restart")
	clusters[0].StopAPIServer()
	awaitAlert("SourceFailing", true)
	if out := c.must("get", "-o", "json").stdout; !strings.Contains(out, "SourceUnreadable") {
		t.Errorf("the list of services hides the unreadable source:\n%s", out)
	}
	awaitAll()
	clusters[0].StartAPIServer()
	awaitAlert("SourceFailing", false)
	for old, cluster := range pods {
		if cluster == 0 {
			replace(old, "v3", 0)
			break
		}
	}
	awaitAll()

	t.Log("bad readiness probe on all pods")
	for p := range pods {
		p.SetReady(false)
	}
	eventually(t, "all pods are ineligible", func() bool {
		instances := query[pb.ListInstancesResponse](w, "instances", "web").GetInstances()
		return !slices.ContainsFunc(instances, func(i *pb.InstanceHealth) bool { return i.GetSource() != "ecs" && i.GetVerdict() != "ineligible" })
	})
	awaitAlert("GuardTripped", true)
	c.waitCurrent("web", 1)
	awaitAll()
	eventually(t, "the registry matches the sources", func() bool { return c.run("discovery", "diff").code == 0 })
}
