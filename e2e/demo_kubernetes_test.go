//go:build cloud

package e2e

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// TestDemo_Kubernetes is also `make demo-kubernetes`, so it prints what it does.
func TestDemo_Kubernetes(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	d := &kubernetesDemo{dir: os.Getenv("FAIRLEAD_DEMO_DIR")}
	for _, step := range []struct {
		heading string
		run     func()
	}{
		{"Start a Kubernetes node, PostgreSQL, S3 and a registry, and push the images", func() { d.start(t) }},
		{"Install the chart, and wait until its pods are ready", d.install},
		{"Deploy an image to the default runtime, and start the load", d.deployFirst},
		{"Release the next version as a canary", d.canary},
		{"Read the logs, run a command, and roll back", d.operate},
		{"Delete the runtime's own pod, and wait until its replacement has taken over", d.replaceRuntime},
		{"Start a host outside Kubernetes, and move the service there", d.moveToHosts},
		{"Move it back, and count the failed requests", d.finish},
	} {
		if !d.interrupted() {
			fmt.Printf("\n== %s\n", step.heading)
			step.run()
		}
	}
	if os.Getenv("FAIRLEAD_DEMO_KEEP") != "" && !d.interrupted() {
		d.stayUp()
	}
	fmt.Println("\n== Stop everything, and remove its files")
}

type kubernetesDemo struct {
	*helmRelease
	dir  string // of scripts/demo-kubernetes.sh, if that runs the test
	load *load
}

func (d *kubernetesDemo) interrupted() bool {
	_, err := os.Stat(filepath.Join(d.dir, "stop"))
	return d.dir != "" && err == nil
}

// run shows a command and its output as it runs, and returns the output, which must contain want.
func (d *kubernetesDemo) run(want, program string, args ...string) string {
	d.t.Helper()
	fmt.Println("$", filepath.Base(program), strings.Join(args, " "))
	p := d.w.startCommand(exec.Command("bash", append([]string{
		"-o", "pipefail", "-c", fmt.Sprintf(`"$@" 2>&1 | tee -a /proc/%d/fd/1`, os.Getpid()), "bash", program,
	}, args...)...))
	if err := p.wait(); err != nil || !strings.Contains(p.out.String(), want) {
		d.t.Fatalf("%s %v: error %v; want success and %q", program, args, err, want)
	}
	return p.out.String()
}

func (d *kubernetesDemo) fairlead(want, command string) string {
	d.t.Helper()
	return d.run(want, fairlead, strings.Fields(command)...)
}

func (d *kubernetesDemo) start(t *testing.T) {
	d.helmRelease = newHelmRelease(t)
	d.Kubectl("label", "namespace", "fairlead", "pod-security.kubernetes.io/enforce-") // for the node proxy
	d.pushImage()
	d.pushWebImages()
	t.Setenv("KUBECONFIG", d.Kubeconfig)
	t.Setenv("KUBECACHEDIR", t.TempDir())
}

func (d *kubernetesDemo) install() {
	const runtime = "runtime.enabled=true,runtime.name=prod-1"
	fmt.Println("$ helm install fairlead ./deploy/helm/fairlead -n fairlead --wait -f local-node.yaml --set", runtime)
	d.deploy("install", smallRelease, "--set=agent.hostPath="+d.t.TempDir(), "--set="+runtime)
	d.connectCLI()
	d.run("fairlead-proxy", "kubectl", "get", "pods", "-n", "fairlead")
	d.cli("get hosts", "prod-1")
	d.fairlead("prod-1", "get hosts")
}

func (d *kubernetesDemo) deployFirst() {
	d.fairlead("", "deploy web --image "+webImage+":1 --instances 2 --drain 10s")
	d.run("web-00001", "kubectl", "get", "pods", "-n", "fairlead-apps")
	d.load = d.w.startLoad("web", "/", 4)
}

func (d *kubernetesDemo) canary() {
	d.fairlead("", "deploy web --image "+webImage+":2 --runtime prod-1 --canary 10,50 --step-duration 10s --step-timeout 2m")
	d.show("web-00002")
}

// show sends one request to the gateway, which the revision must answer.
func (d *kubernetesDemo) show(revision string) {
	d.t.Helper()
	d.run(revision, "curl", "-sS", "--noproxy", "*", "-H", "Host:web.localhost", d.w.gateway)
}

func (d *kubernetesDemo) operate() {
	d.fairlead("GET /", "logs web --tail 2")
	d.run("uid=101", fairlead, "exec", "web", "--", "sh", "-c", "hostname;id")
	d.fairlead("", "rollback web")
	d.show("web-00001")
}

func (d *kubernetesDemo) replaceRuntime() {
	live := func() (ids []string) {
		s := d.w.status("web")
		for _, i := range s.Instances {
			if i.State == "live" && i.Revision == s.serving() && i.Restarts == 0 {
				ids = append(ids, i.ID)
			}
		}
		return slices.Sorted(slices.Values(ids))
	}
	before := live()
	d.run("", "kubectl", "delete", "pod", "-n", "fairlead", "fairlead-runtime-0")
	d.awaitRuntime("fairlead")
	eventually(d.t, fmt.Sprint("the same instances are live: ", before), func() bool { return slices.Equal(live(), before) })
	d.load.waitMore(100)
	d.fairlead("", "instances web")
	// The instance API has kept its address, and accepts the token of an earlier process.
	report := `wget -qO- --header "Authorization: Bearer $FAIRLEAD_SELF_TOKEN" $FAIRLEAD_SELF_URL`
	eventually(d.t, "a pod reaches the instance API", func() bool { return d.w.run("exec", "web", "--", "sh", "-c", report).code == 0 })
}

func (d *kubernetesDemo) moveToHosts() {
	args := []string{"host", "--name", "vm-1", "--advertise", kubetest.NodeIP, "--control", os.Getenv("FAIRLEAD_API")}
	fmt.Println("$ fairlead", strings.Join(args, " "), "--token ... &")
	host := d.w.start(append(args, "--token", d.w.token("host"), "--no-isolate", "--drain-timeout=0",
		"--insecure-registry", kubetest.RegistryAddress)...)
	d.t.Cleanup(func() {
		host.signal(syscall.SIGTERM) // so that it removes its containers
		host.wait()
	})
	host.waitFor(`msg="connected to the control plane"`)
	d.fairlead("", "deploy web --runtime hosts")
	d.fairlead("vm-1", "status web")
	d.show("web-00003")
}

func (d *kubernetesDemo) finish() {
	d.fairlead("", "deploy web --runtime prod-1 --image "+webImage+":2")
	d.load.waitMore(100)
	seen := d.load.finish()
	fmt.Printf("%d requests succeeded and %d failed. They were served by %s.\n",
		d.load.succeeded.Load(), len(d.load.failures), strings.Join(slices.Sorted(maps.Keys(seen)), ", "))
	if len(seen) < 4 {
		d.t.Errorf("responses = %v, want some from at least four revisions", seen)
	}
}

// stayUp writes a script that enters the test's network, and waits for the interrupt.
func (d *kubernetesDemo) stayUp() {
	script := "#!/bin/sh\nexport"
	for name, value := range map[string]string{
		"PATH": filepath.Dir(fairlead) + ":" + os.Getenv("PATH"), "KUBECONFIG": d.Kubeconfig,
		"FAIRLEAD_API": os.Getenv("FAIRLEAD_API"), "FAIRLEAD_DATA": d.w.data, "FAIRLEAD_CONFIG": filepath.Join(d.w.data, "config.json"),
		"GATEWAY": d.w.gateway, "REGISTRY": kubetest.RegistryAddress, "no_proxy": "*", "NO_PROXY": "*",
	} {
		script += fmt.Sprintf(" %s=%q", name, value)
	}
	script += fmt.Sprintf("\n[ $# != 0 ] || set -- bash\nexec nsenter --net=/proc/%d/ns/net -- \"$@\"\n", os.Getpid())
	enter := filepath.Join(d.dir, "enter")
	d.check(os.WriteFile(enter, []byte(script), 0o700))
	fmt.Printf(`
== The cluster runs until Ctrl-C, in a network of its own. Open a shell there, or run one command:
  %[1]s [COMMAND]
In it, fairlead, kubectl and helm use this cluster:
  fairlead status web
  kubectl get pods -n fairlead-apps
  curl -H 'Host: web.localhost' $GATEWAY
  skopeo copy --dest-tls-verify=false oci:DIR docker://$REGISTRY/app:1    # $REGISTRY is %[2]s
  fairlead deploy app --image $REGISTRY/app:1
  helm upgrade fairlead deploy/helm/fairlead -n fairlead --reuse-values --set ...
`, enter, kubetest.RegistryAddress)
	for !d.interrupted() {
		time.Sleep(200 * time.Millisecond)
	}
}
