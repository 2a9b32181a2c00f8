//go:build cloud

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

// controllerRelease has the controller, and gateways that are small enough for many to fit on the node.
const controllerRelease = "--set=controller.enabled=true,control.replicas=1,gateway.replicas=1,prober.replicas=1,relay.enabled=false," +
	"gateway.shutdownDelaySeconds=0,gateway.resources.requests.cpu=10m"

// controlledCluster is a cluster without nodes, which configures a `fairlead up` with the chart's permissions.
type controlledCluster struct {
	*kubetest.Cluster
	t  *testing.T
	w  *fixture
	up *process
}

func startControlledCluster(t *testing.T, settings ...string) *controlledCluster {
	c := &controlledCluster{Cluster: kubetest.Start(t), t: t, w: newFixture(t)}
	kubeconfig := c.InstallController(chartDir)
	c.startUp()
	c.w.must(append([]string{
		"set", "source/local", "kubernetes.kubeconfig=@" + kubeconfig,
		"kubernetes.controller.namespace=fairlead", "kubernetes.controller.gatewayTemplate=fairlead-gateway-template",
	}, settings...)...)
	c.AddNamespace("shop")
	return c
}

func (c *controlledCluster) startUp() { c.up = c.w.up("--min-ready", "100ms") }

// awaitCondition waits until an object's current generation has a condition such as "Ready=False/NameInUse", and
// returns its message. The reason is optional. For a route, it looks at the first parent.
func (c *controlledCluster) awaitCondition(namespace, object, want string) (message string) {
	c.t.Helper()
	conditions, last := ".status.conditions", ""
	if strings.HasPrefix(object, "httproute/") {
		conditions = ".status.parents[0].conditions"
	}
	name, _, _ := strings.Cut(want, "=")
	template := fmt.Sprintf(`jsonpath={.metadata.generation}|{range %s[?(@.type==%q)]}{.observedGeneration}|{.type}={.status}/{.reason}|{.message}{end}`, conditions, name)
	eventually(c.t, object+" has the condition "+want, func() bool {
		out, _ := c.KubectlCommand("-n", namespace, "get", object, "-o", template).Output()
		if string(out) != last {
			last = string(out)
			c.t.Logf("%s: %s", object, last)
		}
		parts := strings.SplitN(last, "|", 4)
		if len(parts) < 4 {
			return false
		}
		message = parts[3]
		return parts[0] == parts[1] && strings.HasPrefix(parts[2], want)
	})
	return message
}

// wantRefusal checks that the CLI refuses a command, and says what to edit instead.
func (c *controlledCluster) wantRefusal(edit string, args ...string) {
	c.t.Helper()
	if r := c.w.run(args...); r.code == 0 || !strings.Contains(r.all(), "kubectl edit "+edit) {
		c.t.Errorf("fairlead %v: exit %d, want a refusal that names %s:\n%s", args, r.code, edit, r.all())
	}
}
