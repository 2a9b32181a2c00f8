//go:build cloud

package e2e

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// podGate is a server that pods can reach. It records the paths of requests, and answers them once it is opened.
type podGate struct {
	t     *testing.T
	url   string
	open  func()
	mu    sync.Mutex
	paths []string
}

func newPodGate(t *testing.T) *podGate {
	listener, err := net.Listen("tcp", kubetest.NodeIP+":0")
	if err != nil {
		t.Fatal(err)
	}
	opened := make(chan struct{})
	g := &podGate{t: t, url: "http://" + listener.Addr().String(), open: sync.OnceFunc(func() { close(opened) })}
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		g.mu.Lock()
		g.paths = append(g.paths, r.URL.Path)
		g.mu.Unlock()
		select {
		case <-opened:
		case <-r.Context().Done():
		}
	})}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	return g
}

// await waits for n requests, and returns the sorted paths of all.
func (g *podGate) await(n int) (paths []string) {
	g.t.Helper()
	eventually(g.t, fmt.Sprintf("%d requests have reached the gate", n), func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		paths = slices.Sorted(slices.Values(g.paths))
		return len(paths) >= n
	})
	return paths
}

func TestRuntime_DisruptionsUseNoAttempts(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c, gate := newPodCluster(t), newPodGate(t)
	c.must("job", "deploy", "batch", "--image", c.image, "--runtime", runtimeName, "--tasks", "2", "--parallelism", "2", "--max-retries", "0",
		"--", "sh", "-c", `trap "exit 0" TERM; wget -qO- `+gate.url+`/$FAIRLEAD_TASK_INDEX/$FAIRLEAD_TASK_ATTEMPT & wait $!`)
	run := c.jobRun(0, "run", "batch", "--no-wait").GetName()
	gate.await(2)

	t.Log("One pod is evicted, and exits with status 0. The other is deleted by force.")
	pods := c.pods("batch")
	if err := c.evict(pods[0].Name); err != nil {
		t.Fatal(err)
	}
	c.kubectl("delete", "pod", pods[1].Name, "--force", "--grace-period=0")
	gate.await(4)

	t.Log("Their node is deleted.")
	c.node.Kubectl("delete", "node", kubetest.NodeName)
	for _, pod := range c.pods("batch") { // as the garbage collector does after a minute
		c.kubectl("delete", "pod", pod.Name, "--force", "--grace-period=0")
	}
	c.node.RestartDaemons()                              // the kubelet registers it again
	eventually(t, "the node accepts pods", func() bool { // this cluster has no controller for nodes
		return c.node.KubectlCommand("taint", "node", kubetest.NodeName, "node.kubernetes.io/not-ready-").Run() == nil
	})
	gate.await(6)

	t.Log("The tasks finish while the runtime is down.")
	c.runtime.kill()
	gate.open()
	eventually(t, "the pods have finished", func() bool {
		return !slices.ContainsFunc(c.pods("batch"), func(p corev1.Pod) bool { return p.Status.Phase != corev1.PodSucceeded })
	})
	c.startRuntime()
	c.awaitRun(run, runSucceeded)
	c.awaitNoObjects()
	if got, want := gate.await(6), []string{"/0/0", "/0/0", "/0/0", "/1/0", "/1/0", "/1/0"}; !slices.Equal(got, want) {
		t.Errorf("tasks and attempts = %q, want %q", got, want)
	}

	t.Log("An evicted worker's task is delivered again, even after the runtime has lost its key.")
	gate = newPodGate(t)
	c.must("deploy", "mailer", "--pool", "--queue", "mail", "--image", c.image, "--runtime", runtimeName, "--grace-period", "1s", "--", "sh", "-c",
		`while :; do task=$(wget -qO- --post-data= --header "Authorization: Bearer $FAIRLEAD_SELF_TOKEN" $FAIRLEAD_QUEUE_URL/lease) || sleep 1
		test -z "$task" || wget -qO- `+gate.url+`/$task; done`)
	c.replaceRuntime()
	c.must("queue", "publish", "mail", "--payload", "7")
	gate.await(1)
	if err := c.evict(c.pods("mailer")[0].Name); err != nil {
		t.Fatal(err)
	}
	gate.await(2)
	if workers := c.awaitLive("mailer", 1); workers[0].Restarts > 0 {
		t.Errorf("workers = %+v, want no restarts", workers)
	}
}

const podManifest = `apiVersion: v1
kind: Secret
metadata: {name: settings}
stringData: {greeting: hello, name: world, "check.sh": "#!/bin/sh\ntest ! -e /www/hung"}
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: web}
spec:
  template:
    spec:
      initContainers:
        - name: setup
          image: IMAGE
          command: [sh, -ec, 'echo $GREETING $(cat /etc/name) >/www/index.html; touch /www/ready']
          env: [{name: GREETING, valueFrom: {secretKeyRef: {name: settings, key: greeting}}}]
          volumeMounts: [{name: www, mountPath: /www}, {name: settings, mountPath: /etc/name, subPath: name}]
      containers:
        - name: helper
          image: IMAGE
          command: [sh, -c, 'sleep 1; httpd -p 9000 -h /www; until test -e /www/crash; do sleep 0.1; done; exit 5']
          startupProbe: {tcpSocket: {port: 9000}, periodSeconds: 240, failureThreshold: 1}
          volumeMounts: [{name: www, mountPath: /www}]
        - name: app
          image: IMAGE
          command: [sh, -ec, 'exec httpd -f -p $(PORT) -h /www']
          ports: [{containerPort: 8080}]
          resources: {limits: {memory: 64Mi, cpu: "4"}, requests: {cpu: 10m}}
          startupProbe: {httpGet: {path: /}}
          readinessProbe: {exec: {command: [test, -e, /www/ready]}}
          livenessProbe: {exec: {command: [/settings/check.sh]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1}
          volumeMounts: [{name: www, mountPath: /www}, {name: settings, mountPath: /settings}]
      volumes:
        - {name: www, emptyDir: {}}
        - {name: settings, secret: {secretName: settings}}
`

func TestRuntime_SameManifestAsOnHosts(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c, private := newPodCluster(t), imagetest.StartPrivateRegistry(t)
	c.must("apply", "-f", writeProgram(t, "web.yaml", "{apiVersion: fairlead.dev/v1, kind: DefaultRuntime, spec: {runtime: "+runtimeName+"}}"))
	c.must("apply", "-f", writeProgram(t, "web.yaml", strings.ReplaceAll(podManifest, "IMAGE", c.image)))
	if _, body, _ := c.get("web", "/"); body != "hello world\n" {
		t.Errorf("the response is %q", body)
	}
	if pod := c.kubectl("get", "pods", "-o", "json"); strings.Contains(pod, "hello") {
		t.Errorf("the pod shows a secret: %s", pod)
	}

	for restarts, file := range []string{"crash", "hung"} {
		t.Logf("The file %s ends the instance.", file)
		c.kubectl("exec", c.pods("web")[0].Name, "--", "touch", "/www/"+file)
		eventually(t, "it has been replaced", func() bool {
			all := c.status("web").Instances
			return len(all) == 1 && all[0].State == "live" && all[0].Restarts == restarts+1 && len(c.pods("web")) == 1
		})
	}

	t.Log("A pod pulls a private image, and wakes from zero.")
	config := imagetest.Config{Cmd: []string{"/bin/app"}, User: "101"}
	image := private.Push(t, "private:1", imagetest.Image(t, config, imagetest.Program(t, testapp, "/bin/app"))).Image
	login := fmt.Sprintf(`{"auths": {%q: {"username": %q, "password": %q}}}`, private.Address, imagetest.Username, imagetest.Password)
	c.must("secret", "set", "registry", "--from-file", writeProgram(t, "config.json", login))
	c.must("deploy", "lazy", "--image", image, "--pull-secret", "registry", "--min-instances", "0", "--idle-timeout", "2s", "--drain", "2s")
	eventually(t, "it has no pod", func() bool { return !strings.Contains(c.kubectl("get", "pods", "-o", "name"), "lazy") })
	c.control.kill()
	if code, body, _ := c.get("lazy", "/"); code != http.StatusOK {
		t.Errorf("with control down, the first request got %d %s", code, body)
	}
	c.control.start()
	c.must("delete", "web")
	c.must("delete", "lazy")
	c.awaitNoObjects()
}

func TestRuntime_OneNamespaceCannotStopTheOthers(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t, "--namespaces", "team=own")
	c.deployPods("web")
	if r := c.run(c.moveArgs("web", "team")...); r.code == 0 || !strings.Contains(r.all(), "failed at step install") {
		t.Errorf("a namespace that is reserved for another workload was not refused before a start:\n%s", r.all())
	}
	c.must("apply", "-f", writeProgram(t, "own.yaml", fmt.Sprintf(`{apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: own},
  spec: {template: {spec: {containers: [{image: %q}]}}}, fairlead: {runtime: %s, kubernetesNamespace: team}}`, c.image, runtimeName)))
	pods := func() string { return c.node.Kubectl("get", "pods", "--namespace=team", "-o", "name") }
	before, binding := pods(), c.node.Kubectl("get", "rolebindings", "--namespace=team", "-o", "yaml")
	c.node.Kubectl("delete", "rolebindings", "--namespace=team", "--all")
	c.runtime.kill() // a watch outlasts its permission
	c.startRuntime()
	c.runtime.waitFor("cannot use a namespace")
	c.deployPods("web", "--env", "LABEL=2")
	c.awaitLive("own", 1)
	if code, _, _ := c.get("own", "/"); code != http.StatusOK {
		t.Errorf("a pod that the runtime can no longer see returned status %d", code)
	}
	c.replaceRuntime()
	c.deployPods("web", "--env", "LABEL=3")
	c.awaitLive("own", 1)
	if code, _, _ := c.get("own", "/"); code != http.StatusOK {
		t.Errorf("a pod that only the leader remembers returned status %d", code)
	}
	if out := c.run("status", "own").stdout; strings.Contains(out, "crash") {
		t.Errorf("the status blames a crash:\n%s", out)
	}
	if out := c.run("get", "hosts").stdout; !strings.Contains(out, "namespaces: team") {
		t.Errorf("the denial is not shown:\n%s", out)
	}

	c.node.Apply(binding)
	if err := c.runtime.wait(); err == nil {
		t.Error("the runtime exited with status 0, so its supervisor may not start it again")
	}
	c.startRuntime()
	c.awaitLive("own", 1)
	if code, _, _ := c.get("own", "/"); code != http.StatusOK || pods() != before {
		t.Errorf("status %d, pods %q; want 200 and %q", code, pods(), before)
	}
}
