//go:build cloud

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestRuntime_DefaultAndSettings(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t, "--allow-service-accounts", "default", "--allow-taints", "gpu")
	file := filepath.Join(t.TempDir(), "web.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, `
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: web}
spec:
  template:
    spec:
      serviceAccountName: default
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{key: gpu, operator: Exists}]
      containers: [{image: %q}]
fairlead: {drain: 2s, kubernetesNamespace: %s}
`, c.image, runtimeNamespace), 0o600); err != nil {
		t.Fatal(err)
	}
	wantOutput := func(want string, args ...string) {
		t.Helper()
		if r := c.run(args...); !strings.Contains(r.stdout+r.stderr, want) {
			t.Errorf("%q printed %s%s, want %q", args, r.stdout, r.stderr, want)
		}
	}
	checkPod := func() {
		t.Helper()
		pods := c.pods("web")
		if len(pods) == 0 {
			t.Fatal("web has no pods")
		}
		pod := pods[len(pods)-1]
		if s := pod.Spec; !*s.AutomountServiceAccountToken || s.Tolerations[0].Key != "gpu" || len(s.NodeSelector) != 1 ||
			*s.Containers[0].SecurityContext.RunAsUser != 101 || s.Containers[0].ImagePullPolicy != "IfNotPresent" {
			t.Errorf("pod = %v, want the manifest's settings and the image's user", s)
		}
		wantOutput(runtimeNamespace+"/"+pod.Name, "status", "web")
	}
	wantOutput("the runtimes are: hosts, "+runtimeName, "deploy", "web", "--image", c.image, "--runtime", "prod")
	c.must("set", "default-runtime", "runtime="+runtimeName)
	c.must("apply", "-f", file)
	checkPod()

	t.Log("Neither the default nor what the server adds to a template is a change.")
	c.must("delete", "default-runtime")
	c.must("diff", "-f", file)
	c.must("apply", "-f", file)
	wantOutput("already up to date", "deploy", "web", "--image", c.image)
	wantOutput("already up to date", "deploy", "web")
	wantOutput("runtime: "+runtimeName, "get", "web", "-o", "yaml")

	t.Log("The settings survive a move and back.")
	wantOutput("no effect on hosts", "deploy", "web", "--runtime", "hosts")
	c.assertServing("web", rev2("web"))
	c.must("diff", "-f", file)
	c.must("deploy", "web", "--runtime", runtimeName)
	checkPod()
	wantOutput("NODE/ZONE", "status", "web")
	wantOutput("Kubernetes runtime", "get", "hosts")
	t.Log(c.must("status", "web").stdout, c.must("get", "hosts").stdout)
}
