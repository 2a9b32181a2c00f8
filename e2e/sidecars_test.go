//go:build integration && privileged

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// ingressManifest has the shape of Cloud Run's samples: nginx receives the requests and depends on the application,
// and a collector depends on nginx.
const ingressManifest = `apiVersion: v1
kind: Secret
metadata: {name: settings}
stringData:
  greeting: hello-from-a-secret
  nginx.conf: |
    user app;
    events {}
    pid /tmp/nginx.pid;
    http { access_log off; server { listen 8080; location / { proxy_pass http://127.0.0.1:8888; } } }
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: web, labels: {networking.knative.dev/visibility: public}}
spec:
  template:
    metadata:
      annotations: {run.googleapis.com/container-dependencies: "{nginx:[app], collector:[nginx]}"}
    spec:
      initContainers:
        - name: setup
          image: BUSYBOX
          command: [sh, -ec, 'echo waiting; until test -e /gate/open; do sleep 0.1; done; echo $GREETING >/www/index.html']
          env: [{name: GREETING, valueFrom: {secretKeyRef: {name: settings, key: greeting}}}]
          volumeMounts: [{name: www, mountPath: /www}, {name: gate, mountPath: /gate, readOnly: true}]
      containers:
        - name: app
          image: BUSYBOX
          command: [sh, -c, 'sleep 0.5; exec httpd -f -p 127.0.0.1:$PORT -h /www']
          env: [{name: PORT, value: "8888"}]
          securityContext: {runAsUser: 101}
          resources: {limits: {memory: 32Mi}}
          startupProbe: {tcpSocket: {port: 8888}, periodSeconds: 240, failureThreshold: 1}
          livenessProbe: {httpGet: {path: /, port: 8888}, periodSeconds: 0.5, timeoutSeconds: 30, failureThreshold: 1}
          volumeMounts: [{name: www, mountPath: /www}]
        - name: nginx
          image: NGINX
          command: [sh, -ec, 'wget -qO- 127.0.0.1:8888; exec nginx -g "daemon off;"']
          ports: [{containerPort: 8080}]
          startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 240}
          volumeMounts: [{name: settings, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}]
        - name: collector
          image: BUSYBOX
          command: [sh, -ec, 'wget -qO- 127.0.0.1:8080; exec sleep 7000']
      volumes:
        - {name: www, emptyDir: {}}
        - {name: gate, persistentVolumeClaim: {claimName: gate}}
        - {name: settings, secret: {secretName: settings}}
`

const sidecarJobManifest = `apiVersion: run.googleapis.com/v1
kind: Job
metadata: {name: %s}
spec: {template: {spec: {template: {spec: {maxRetries: 0, containers: [
  {image: BUSYBOX, command: [wget, -qO-, "127.0.0.1:9000/etc/group"]}, {name: proxy, image: BUSYBOX, %s}]}}}}}
`

func TestSidecars(t *testing.T) {
	t.Parallel()
	w, registry, gate := newFixture(t), imagetest.StartRegistry(t), t.TempDir()
	flags := []string{"--min-ready", "200ms", "--volume", "gate=" + gate}
	up := w.up(flags...)
	defer func() { // killing the host would leave containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	busybox := registry.Push(t, "busybox:1", imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	images := strings.NewReplacer("BUSYBOX", busybox.Image, "NGINX", registry.Push(t, "nginx:1", imagetest.Nginx(t)).Image)
	file := func(text string) string { return writeProgram(t, "manifest.yaml", images.Replace(text)) }
	shows := func(want string, args ...string) {
		t.Helper()
		eventually(t, fmt.Sprintf("%s to show %q", args, want), func() bool { return strings.Contains(w.run(args...).all(), want) })
	}
	restarts := func(n int) (pid int) {
		t.Helper()
		eventually(t, fmt.Sprint("web to serve after ", n, " restarts"), func() bool {
			_, body, _, _ := w.tryGet("web", "/")
			list := w.status("web").Instances
			if len(list) != 1 || list[0].State != "live" || list[0].Restarts != n {
				return false
			}
			pid = list[0].Pid
			return body == "hello-from-a-secret\n"
		})
		return pid
	}

	t.Log("the start continues after a restart of the host")
	w.must("apply", "-f", file(ingressManifest), "--no-wait")
	shows("init container setup", "status", "web")
	shows("[setup] waiting", "logs", "web")
	up.kill()
	if err := os.WriteFile(filepath.Join(gate, "open"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	up = w.up(flags...)
	pid := restarts(0)
	shows("[collector] [redacted]", "logs", "web")
	shows(busybox.Digest, "explain", "web", "-o", "json")
	shows("hello-from-a-secret", "exec", "web", "-c", "collector", "--", "wget", "-qO-", "http://web")
	shows("hello-from-a-secret", "run", "web", "--", "wget", "-qO-", "127.0.0.1:8888")

	t.Log("an export hides variables, and changes nothing")
	exported := w.must("get", "web", "-o", "yaml").stdout
	if w.must("diff", "-f", file(exported)); strings.Contains(exported, `value: "8888"`) {
		t.Errorf("the export shows a sidecar's variable:\n%s", exported)
	}

	t.Log("an adopted instance is restarted when a sidecar fails")
	up.kill()
	if up = w.up(flags...); restarts(0) != pid {
		t.Error("the instance was not adopted")
	}
	w.run("exec", "web", "-c", "app", "--", "busybox", "rm", "/www/index.html")
	restarts(1)
	shows("sidecar app: liveness", "logs", "web")
	w.run("exec", "web", "-c", "app", "--", "tail", "/dev/zero")
	restarts(2)
	shows("container app: out of memory", "logs", "web")

	t.Log("a failed init container fails the deploy")
	failed := w.run("apply", "-f", file(strings.Replace(ingressManifest, "echo waiting;", "echo no $GREETING; exit 3;", 1)))
	if out := failed.all(); failed.code == 0 || !strings.Contains(out, "init container setup") || !strings.Contains(out, "[setup] no [redacted]") {
		t.Errorf("exit code %d:\n%s", failed.code, out)
	}

	t.Log("a task ends with its main container")
	w.must("apply", "-f", file(fmt.Sprintf(sidecarJobManifest, "batch",
		`command: [sh, -c, "sleep 0.5; exec httpd -f -p 9000"], startupProbe: {tcpSocket: {port: 9000}, failureThreshold: 30}`)))
	w.jobRun(0, "run", "batch", "--wait")
	w.must("apply", "-f", file(fmt.Sprintf(sidecarJobManifest, "stuck",
		`command: [sleep, "7000"], startupProbe: {exec: {command: [test, -e, /no]}, periodSeconds: 0.1}`)))
	if run := w.jobRun(1, "run", "stuck", "--wait"); !strings.Contains(run.String(), "sidecar proxy") {
		t.Errorf("the failure does not name the sidecar: %v", run)
	}
}
