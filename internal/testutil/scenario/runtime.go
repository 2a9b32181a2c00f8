package scenario

import (
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

const (
	// runtimeName is the Kubernetes runtime, which exists if the plan has a [movable] service.
	runtimeName = "runtime"
	runtimePods = "/api/v1/namespaces/" + runtimeName + "/pods"
	apiServer   = "api-server"
)

// startKubernetes starts a cluster if the plan needs one. It has a real node only if the plan needs the runtime.
func (w *world) startKubernetes() {
	switch {
	case w.Plan.has(movable):
		w.node = kubetest.StartNode(w)
		w.kube = w.node.Cluster
		w.kube.AddNamespace(runtimeName)
		app := imagetest.Image(w, imagetest.Config{Cmd: []string{"/bin/app"}}, imagetest.Busybox(w), imagetest.Program(w, w.App, "/bin/app"))
		w.image = w.node.Registry.Push(w, "app:1", app).Image
	case w.Plan.has(pods):
		w.kube = kubetest.Start(w)
	}
}

// awaitAPIServer returns when the API server is running, which it then does until the lock is released.
func (w *world) awaitAPIServer() {
	w.await(2*hangTimeout, func() bool { return !w.busy[apiServer] })
}

// program returns the last arguments of a deploy.
func (c call) program() []string {
	switch {
	case kindOf(c.name)&movable == 0:
		return []string{"--", c.App}
	case c.onHosts:
		return []string{"--runtime", "hosts", "--image", "", "--", c.App}
	}
	return []string{"--runtime", runtimeName, "--image", c.image, "--env", "TESTER=" + kubetest.NodeIP + testerPort}
}

// changeRuntime deploys a release to the other runtime. Later deploys go there too.
func (c call) changeRuntime() {
	c.onHosts = !c.onHosts
	deploy(good)(c)
}

func (c call) restartAPIServer() {
	if c.kube == nil {
		return
	}
	if release := c.claim(apiServer); release != nil {
		defer release()
		defer c.begin(stale, source)()
		defer c.begin(impaired, region)()
		c.kube.StopAPIServer()
		c.hold()
		c.unlocked(c.kube.StartAPIServer)
	}
}

// killRuntime kills the runtime's process. In the variant "moved", it also loses all but its identity, as when its pod
// moves to another node.
func (c call) killRuntime() {
	if c.node == nil {
		return
	}
	if release := c.claim(runtimeName); release != nil {
		defer release()
		defer c.begin(down, runtimeName)()
		defer c.begin(stale, runtimeName)()
		defer c.begin(impaired, region)()
		c.stopRoles(kill, runtimeName)
		defer c.resumeRoles(runtimeName)
		if c.hold(); c.Variant == "moved" {
			for _, name := range []string{"slots", "instances", "secrets", "logs", "work", "self-report.json", "exits.json"} {
				c.check(os.RemoveAll(c.path(runtimeName + "/host/" + runtimeName + "/" + name)))
			}
		}
	}
}

// podVictim is like victim, but also returns the path of its pod. It returns nil if it has none.
func (c call) podVictim() (_ *process, path string) {
	c.awaitAPIServer()
	p := c.victim()
	if p == nil || p.host != runtimeName {
		return nil, ""
	}
	var list corev1.PodList
	c.kube.Do("GET", runtimePods+"?labelSelector="+kube.LabelInstance+"%3D"+p.instance, nil, &list)
	if len(list.Items) == 0 {
		return nil, ""
	}
	return p, runtimePods + "/" + list.Items[0].Name
}

// evict evicts pods one after another, as fast as their budget allows. That excuses no failed request.
func (c call) evict() {
	for end := c.now() + c.Length; c.now() < end; c.sleep(2 * time.Second) {
		if p, path := c.podVictim(); p != nil && !p.evicted {
			name := strings.TrimPrefix(path, runtimePods+"/")
			err := c.kube.Try("POST", path+"/eviction", kubetest.Object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": kubetest.Object{"name": name}}, nil)
			p.evicted = err == nil
			c.logf("eviction of %s: %v", name, err)
		}
	}
}

func (c call) forceDelete() {
	if p, path := c.podVictim(); p != nil {
		defer c.begin(sick, p.id)()
		p.evicted = true
		c.logf("forced deletion of %s: %v", path, c.kube.Try("DELETE", path+"?gracePeriodSeconds=0", nil, nil))
		c.hold()
	}
}

// leakedPod returns a problem if the runtime has a pod in which no process runs.
func (w *world) leakedPod() error {
	if w.node == nil {
		return nil
	}
	var list corev1.PodList
	if err := w.kube.Try("GET", runtimePods, nil, &list); err != nil {
		return err
	}
	for _, pod := range list.Items {
		if !slices.ContainsFunc(w.running(pod.Labels[kube.LabelWorkload]), func(p *process) bool { return p.instance == pod.Labels[kube.LabelInstance] }) {
			return errors.New("the pod " + pod.Name + " has no process")
		}
	}
	return nil
}
