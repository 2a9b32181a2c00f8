//go:build cloud

package kubernetes

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestProvider_RealCluster(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := kubetest.Start(t)
	howto, err := os.ReadFile("../../../../docs/reference/kubernetes.md")
	if err != nil {
		t.Fatal(err)
	}
	c.Apply(string(regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(howto)[1]))
	for _, test := range []struct {
		name string
		run  func(*testing.T, *kubetest.Cluster)
	}{
		{"pod lifecycle", testPodLifecycle},
		{"250 pods in three slices", testManySlices},
		{"credentials", testCredentials},
		{"namespaces", testNamespaces},
		{"steering", testSteering},
		{"outages", testOutages},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, c.With(t)) })
	}
}

func documentedAccount(c *kubetest.Cluster) *pb.KubernetesSource {
	return &pb.KubernetesSource{KubeconfigPath: c.KubeconfigFor("fairlead-source", "fairlead-source")}
}

func startProvider(t *testing.T, spec *pb.KubernetesSource) *recorder {
	p, err := New(spec, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	r, done := newRecorder(), make(chan struct{})
	go func() {
		defer close(done)
		p.Run(t.Context(), r)
	}()
	t.Cleanup(func() { <-done })
	return r
}

func (r *recorder) await(t *testing.T, description string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); !cond(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %s", description, r)
		}
	}
}

func (r *recorder) awaitInstances(t *testing.T, service string, want ...orchestrator.Instance) {
	t.Helper()
	r.await(t, fmt.Sprint(want), func() bool {
		return slices.EqualFunc(r.Registered()[service], want, func(got, want orchestrator.Instance) bool {
			want.Ports = got.Ports // it has the cluster IP, which the API server chooses
			return got == want && got.Ports.Decode().Service.Name == service+".default.svc.cluster.local"
		})
	})
}

func (r *recorder) awaitCount(t *testing.T, service string, n int) {
	t.Helper()
	r.await(t, fmt.Sprint(n, " instances"), func() bool { return len(r.Registered()[service]) == n })
}

func (r *recorder) awaitProblem(t *testing.T, subject string, want remote.Reason) {
	t.Helper()
	r.await(t, fmt.Sprintf("the problem %q", want), func() bool { return r.problem(subject) == want })
}

func (r *recorder) checkNoRemovals(t *testing.T) {
	t.Helper()
	if n := r.count().removals; n > 0 {
		t.Errorf("%d instances were removed", n)
	}
}

func addAnnotatedService(c *kubetest.Cluster, namespace, name string) {
	c.AddService(namespace, name, 8080)
	c.Kubectl("annotate", "-n", namespace, "service", name, "fairlead.dev/service="+name)
}

func testPodLifecycle(t *testing.T, c *kubetest.Cluster) {
	r := startProvider(t, documentedAccount(c))
	addAnnotatedService(c, "default", "web")
	pod := c.AddPod(kubetest.PodSpec{Name: "web-1", App: "web", Zone: "zone-b", Revision: "abc"})
	want := orchestrator.Instance{
		Key: pod.UID + "/0/8080", Workload: pod.UID, Namespace: "default", Name: "default/web-1", Address: pod.Address(),
		Zone: "zone-b", Revision: "abc", Ephemeral: true, Ready: true,
	}
	r.awaitInstances(t, "web", want)
	pod.SetReady(false)
	want.Ready = false
	r.awaitInstances(t, "web", want)
	pod.Restart()
	want.Key = pod.UID + "/1/8080"
	r.awaitInstances(t, "web", want)
	pod.Delete()
	want.Terminating = true
	r.awaitInstances(t, "web", want)
	pod.FinishDeletion()
	r.awaitInstances(t, "web")

	c.Apply(`
apiVersion: v1
kind: Service
metadata: {name: db, annotations: {fairlead.dev/service: db}}
spec: {clusterIP: None, ports: [{port: 5432}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-1, labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{port: 5433}]
endpoints: [{addresses: [10.1.1.1]}]`)
	r.awaitCount(t, "db", 1)
	if got := r.Registered()["db"][0]; got.Address != "10.1.1.1:5433" || !got.Ready {
		t.Errorf("got %+v for a Service without a selector", got)
	}
}

func testManySlices(t *testing.T, c *kubetest.Cluster) {
	const pods, path = 250, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
	for i := range pods {
		c.AddPod(kubetest.PodSpec{Name: fmt.Sprint("many-", i), App: "many", NoServer: true})
	}
	addAnnotatedService(c, "default", "many")
	r := startProvider(t, documentedAccount(c))
	var list struct{ Items []kubetest.Object }
	awaitSlices := func() {
		r.await(t, "three complete slices", func() bool {
			list.Items = nil
			c.Do("GET", path+"?labelSelector=kubernetes.io/service-name=many", nil, &list)
			return len(list.Items) >= 3 && strings.Count(fmt.Sprint(list), "ready:true") == pods
		})
	}
	pathOf := func(i int) string { return path + "/" + list.Items[i]["metadata"].(kubetest.Object)["name"].(string) }
	awaitSlices()
	r.await(t, "all pods", func() bool { return len(r.Registered()["many"]) == pods && !strings.Contains(r.String(), "8080?") })
	want := r.Registered()["many"]

	c.Do("DELETE", pathOf(0), nil, nil)
	awaitSlices()
	// Exchange the pods of two slices, so that some are first missing and others listed twice.
	c.Do("PATCH", pathOf(0), kubetest.Object{"endpoints": list.Items[1]["endpoints"]}, nil)
	_ = c.Try("PATCH", pathOf(1), kubetest.Object{"endpoints": list.Items[0]["endpoints"]}, nil) // the controller may have deleted it

	last := c.AddPod(kubetest.PodSpec{Name: "many-last", App: "many"})
	r.awaitCount(t, "many", pods+1) // all earlier events have arrived
	r.checkNoRemovals(t)
	last.FinishDeletion()
	r.awaitInstances(t, "many", want...)
}

func testCredentials(t *testing.T, c *kubetest.Cluster) {
	r := startProvider(t, &pb.KubernetesSource{KubeconfigPath: c.KubeconfigForToken("wrong")})
	r.awaitProblem(t, "", remote.CredentialsInvalid)

	// A token stops working when its pod is deleted.
	holder := c.AddPod(kubetest.PodSpec{Name: "holder", Namespace: "fairlead-source", ServiceAccount: "fairlead-source"})
	file := filepath.Join(t.TempDir(), "token")
	writeToken := func(token string) {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	writeToken(holder.Token())
	addAnnotatedService(c, "default", "rotated")
	c.AddPod(kubetest.PodSpec{Name: "rotated-1", App: "rotated"})
	r = startProvider(t, &pb.KubernetesSource{KubeconfigPath: c.KubeconfigForTokenFile(file)})
	r.awaitCount(t, "rotated", 1)
	holder.FinishDeletion()
	r.awaitProblem(t, "", remote.CredentialsInvalid)
	writeToken(c.Token("fairlead-source", "fairlead-source"))
	c.AddPod(kubetest.PodSpec{Name: "rotated-2", App: "rotated"})
	r.awaitCount(t, "rotated", 2)
	r.awaitProblem(t, "", "")

	role := c.Kubectl("get", "clusterrole", "fairlead-source", "-o", "jsonpath={.rules}")
	setRules := func(rules string) { c.Kubectl("patch", "clusterrole", "fairlead-source", "-p", `{"rules":`+rules+`}`) }
	setRules(strings.Replace(role, `"pods"`, `"nodes"`, 1))
	r.awaitProblem(t, "", remote.PermissionDenied)
	setRules(role)
	r.awaitProblem(t, "", "")
	r.checkNoRemovals(t)
}

func testNamespaces(t *testing.T, c *kubetest.Cluster) {
	c.AddServiceAccount("default", "limited")
	for _, namespace := range []string{"first", "second"} {
		c.AddNamespace(namespace)
		c.Kubectl("create", "rolebinding", "limited", "-n", namespace, "--clusterrole=fairlead-source", "--serviceaccount=default:limited")
		addAnnotatedService(c, namespace, "shared")
		c.AddPod(kubetest.PodSpec{Name: "shared", Namespace: namespace, App: "shared"})
	}
	kubeconfig := c.KubeconfigFor("default", "limited")
	startProvider(t, &pb.KubernetesSource{KubeconfigPath: kubeconfig}).awaitProblem(t, "", remote.PermissionDenied)
	r := startProvider(t, &pb.KubernetesSource{KubeconfigPath: kubeconfig, Namespaces: []string{"second", "first"}})
	r.awaitCount(t, "shared", 2)
	if got := r.Registered(); len(got) != 1 || got["shared"][0].Namespace == got["shared"][1].Namespace {
		t.Errorf("got %v, want first/shared and second/shared", got)
	}
}

func testOutages(t *testing.T, c *kubetest.Cluster) {
	addAnnotatedService(c, "default", "steady")
	c.AddPod(kubetest.PodSpec{Name: "steady-1", App: "steady"})
	r := startProvider(t, documentedAccount(c))
	r.awaitCount(t, "steady", 1)

	resume := c.FreezeAPIServer()
	r.awaitProblem(t, "", remote.Unreachable)
	resume()
	r.awaitProblem(t, "", "")

	c.StopAPIServer()
	r.awaitProblem(t, "", remote.Unreachable)
	c.StartAPIServer()
	r.awaitProblem(t, "", "")
	c.AddPod(kubetest.PodSpec{Name: "steady-2", App: "steady"})
	r.awaitCount(t, "steady", 2)
	r.checkNoRemovals(t)
}
