package kubetest

import (
	"os/exec"
	"path/filepath"
	"strings"
)

// GatewayAPIDefinitions returns the directory with the standard CustomResourceDefinitions of the version of Gateway
// API that go.mod requires.
func (c *Cluster) GatewayAPIDefinitions() string {
	c.t.Helper()
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "sigs.k8s.io/gateway-api").Output()
	c.check(err)
	return filepath.Join(strings.TrimSpace(string(dir)), "config/crd/standard")
}

// InstallGatewayAPI waits until the API server serves Gateway API.
func (c *Cluster) InstallGatewayAPI() {
	c.t.Helper()
	c.Kubectl("apply", "--server-side", "-f", c.GatewayAPIDefinitions())
	c.awaitDefinitions()
}

// InstallController creates what the Helm chart in a directory has for the controller, in the namespace fairlead. It
// returns the path of a kubeconfig with the permissions that the chart gives the control plane.
func (c *Cluster) InstallController(chart string) (kubeconfig string) {
	c.t.Helper()
	c.InstallGatewayAPI()
	c.AddNamespace("fairlead")
	helm := exec.Command("helm", "template", "fairlead", chart, "--namespace=fairlead", "--api-versions=gateway.networking.k8s.io/v1",
		"--set=image.repository=fairlead,image.tag=v1,database.secretName=database,bucket.url=s3://fairlead,controller.enabled=true",
		"--show-only=templates/rbac.yaml", "--show-only=templates/controller.yaml")
	helm.Env = []string{"HOME=" + c.dir}
	manifests, err := helm.Output()
	c.check(err)
	c.kubectl(string(manifests), "apply", "--server-side", "-f", "-")
	c.awaitDefinitions()
	return c.KubeconfigFor("fairlead", "fairlead-control")
}

func (c *Cluster) awaitDefinitions() {
	c.t.Helper()
	c.Kubectl("wait", "--for=condition=Established", "--timeout="+startTimeout.String(), "customresourcedefinitions", "--all")
}
