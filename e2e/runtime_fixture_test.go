//go:build cloud

package e2e

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

const runtimeName, runtimeNamespace = "prod-1", "apps"

// podCluster is a [cluster] that also has a Kubernetes runtime, with a real node. The runtime's process runs
// outside Kubernetes, so that tests can kill it. Its namespace enforces the restricted Pod Security standard.
type podCluster struct {
	*cluster
	node    *kubetest.Node
	runtime *member
	// image runs testapp as a user other than root, and has busybox.
	image string
}

// newPodCluster must be called in a network namespace. runtimeArgs are further flags of the runtime.
func newPodCluster(t *testing.T, runtimeArgs ...string) *podCluster {
	t.Helper()
	c := &podCluster{node: kubetest.StartNode(t)}
	c.node.AddNamespace(runtimeNamespace)
	c.node.Kubectl("label", "namespace", runtimeNamespace, "pod-security.kubernetes.io/enforce=restricted")
	config := imagetest.Config{Cmd: []string{"/bin/testapp"}, User: "101"}
	app := imagetest.Image(t, config, imagetest.Busybox(t), imagetest.Program(t, testapp, "/bin/testapp"))
	c.image = c.node.Registry.Push(t, "shop/web:1", app).Image
	registry := []string{"--insecure-registry", c.node.Registry.Address}
	c.cluster = newCluster(t, clusterOptions{controlArgs: registry, hostArgs: registry})
	token, kubeconfig := c.token("host"), c.grantChartRoles(runtimeArgs)
	c.runtime = c.member(runtimeName, "host is up", func() *exec.Cmd {
		return exec.Command(fairlead, slices.Concat([]string{
			"host", "--kubernetes", "--kubeconfig", kubeconfig, "--namespaces", runtimeNamespace, "--cluster-id", "test",
			"--name", runtimeName, "--advertise", kubetest.NodeIP, "--data", c.data, "--control", c.controlAddrs(),
			"--pprof", "--ops", "127.0.0.1:0", "--token", token,
		}, registry, runtimeArgs)...)
	})
	c.startRuntime()
	return c
}

// grantChartRoles returns a kubeconfig with exactly the permissions that the Helm chart gives a runtime. It creates
// the further namespaces in runtimeArgs.
func (c *podCluster) grantChartRoles(runtimeArgs []string) string {
	c.t.Helper()
	values := chartRequired + ",runtime.enabled=true,runtime.namespace=" + runtimeNamespace
	if i := slices.Index(runtimeArgs, "--namespaces"); i >= 0 {
		values += ",runtime.allow.namespaces={" + runtimeArgs[i+1] + "}"
		c.node.AddNamespace(strings.Split(runtimeArgs[i+1], "=")[0])
	}
	out, err := exec.Command("helm", "template", "fairlead", chartDir, "--namespace=default", "--show-only=templates/runtime.yaml", values).CombinedOutput()
	if err != nil {
		c.t.Fatalf("helm template: %v\n%s", err, out)
	}
	roles := slices.DeleteFunc(strings.Split(string(out), "\n---"), func(object string) bool { return !strings.Contains(object, "\nkind: Role") })
	c.node.Apply(strings.Join(roles, "\n---"))
	c.node.AddServiceAccount("default", "fairlead-runtime")
	return c.node.KubeconfigFor("default", "fairlead-runtime")
}

// startRuntime starts the runtime's process, and waits until it has reached the control plane.
func (c *podCluster) startRuntime() {
	c.t.Helper()
	c.runtime.start()
	c.runtime.waitFor(`msg="connected to the control plane"`)
}

// replaceRuntime restarts the runtime with only its identity, as if its pod had moved to another node.
func (c *podCluster) replaceRuntime() {
	c.t.Helper()
	c.runtime.kill()
	dir := c.data + "/host/" + runtimeName + "/"
	for _, name := range []string{"slots", "instances", "secrets", "logs", "work", "shims", "self-report.json", "exits.json"} {
		if _, err := os.Stat(dir + name); err != nil && name == "slots" {
			c.t.Fatal(err)
		}
		os.RemoveAll(dir + name)
	}
	c.startRuntime()
}

// deployPods deploys c.image to the runtime, with a drain time that keeps deleted pods only briefly.
func (c *podCluster) deployPods(service string, flags ...string) result {
	c.t.Helper()
	return c.must(c.podArgs(service, flags...)...)
}

func (c *podCluster) podArgs(service string, flags ...string) []string {
	return append([]string{"deploy", service, "--image", c.image, "--runtime", runtimeName, "--drain", "6s"}, flags...)
}

// kubectl runs kubectl in the runtime's namespace.
func (c *podCluster) kubectl(args ...string) string {
	c.t.Helper()
	return c.node.Kubectl(append([]string{"--namespace", runtimeNamespace}, args...)...)
}

// pods returns the pods of a workload that have not been deleted.
func (c *podCluster) pods(workload string) []corev1.Pod {
	c.t.Helper()
	var list corev1.PodList
	c.node.Do("GET", "/api/v1/namespaces/"+runtimeNamespace+"/pods?labelSelector=fairlead.dev/workload%3D"+workload, nil, &list)
	return slices.DeleteFunc(list.Items, func(p corev1.Pod) bool { return p.DeletionTimestamp != nil })
}

// evict asks for a pod's eviction, as a node drain does.
func (c *podCluster) evict(pod string) error {
	eviction := kubetest.Object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": kubetest.Object{"name": pod}}
	return c.node.Try("POST", "/api/v1/namespaces/"+runtimeNamespace+"/pods/"+pod+"/eviction", eviction, nil)
}

// awaitLive waits until a service has exactly n instances, which are live, and returns them.
func (c *podCluster) awaitLive(service string, n int) (live []instance) {
	c.t.Helper()
	eventually(c.t, service+" has only live instances", func() bool {
		live = c.status(service).Instances
		return len(live) == n && !slices.ContainsFunc(live, func(i instance) bool { return i.State != "live" })
	})
	return live
}

// awaitNoObjects waits until the runtime's namespace has none of its objects.
func (c *podCluster) awaitNoObjects() {
	c.t.Helper()
	eventually(c.t, "the runtime has deleted its objects", func() bool {
		return strings.TrimSpace(c.kubectl("get", "pods,secrets,poddisruptionbudgets", "-o", "name", "-l", "fairlead.dev/cluster=test")) == ""
	})
}
