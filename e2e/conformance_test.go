//go:build cloud && conformance

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

const conformanceModule = "testdata/conformance"

// casesEnv, if set, has an expression that selects cases.
const casesEnv = "FAIRLEAD_TEST_CASES"

// The suite runs as it would against any cluster: its Gateways, back ends and mesh clients are pods.
func TestGatewayAPI_Conformance(t *testing.T) {
	programs := filepath.Dir(fairlead)
	suite, echo, meshEcho := filepath.Join(programs, "suite"), filepath.Join(programs, "echo-basic"), filepath.Join(programs, "meshecho")
	if !netns.Inside() { // there, modules cannot be downloaded
		for _, args := range [][]string{
			{"test", "-vet=off", "-c", "-o", suite, "."},
			{"build", "-o", echo, "sigs.k8s.io/gateway-api-conformance-images/echo-basic"},
			{"build", "-o", meshEcho, "./meshecho"},
		} {
			build := exec.Command("go", args...)
			build.Dir = conformanceModule
			if out, err := build.CombinedOutput(); err != nil {
				t.Fatalf("go %v: %v\n%s", args, err, out)
			}
		}
	}
	if !netns.Enter(t) {
		return
	}
	r := newHelmRelease(t)
	r.Kubectl("label", "namespace", "fairlead", "pod-security.kubernetes.io/enforce-")
	r.pushImage()
	basic := imagetest.Image(t, imagetest.Config{Entrypoint: []string{"/echo-basic"}}, imagetest.Program(t, echo, "/echo-basic"))
	r.Registry.Push(t, "gateway-api/conformance/echo-basic:v0.1.0", basic)
	r.Registry.Push(t, "gateway-api/conformance/echo-basic:v0.2.0", basic)
	r.Registry.Push(t, "gateway-api/conformance/echo-advanced:v0.1.0", imagetest.Image(t, imagetest.Config{Entrypoint: []string{"/bin/server"}},
		imagetest.Program(t, meshEcho, "/bin/server"), imagetest.Layer{imagetest.Symlink("bin/client", "server")}))
	r.InstallGatewayAPI()
	r.deploy("install", controllerRelease, "--set=proxy.enabled=true,agent.hostPath="+t.TempDir())

	run := exec.Command(suite, "-test.v", "-test.timeout=80m", "-test.run=TestConformance/"+os.Getenv(casesEnv))
	run.Dir, run.Env = conformanceModule, append(os.Environ(), "KUBECONFIG="+r.Kubeconfig)
	run.Stdout, run.Stderr = os.Stdout, os.Stderr
	if err := run.Run(); err != nil {
		t.Errorf("the suite failed: %v", err)
	}
}
