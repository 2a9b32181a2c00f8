//go:build cloud

package e2e

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestRuntime_PausesAndExplainsFailures(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t)
	c.deployPods("web")
	load := c.startLoad("web", "/", 1)
	shows := func(command, text string) {
		t.Helper()
		eventually(t, command+" shows "+text, func() bool { return strings.Contains(c.run(command, "web").stdout, text) })
	}

	t.Log("A deploy waits for the API server, and succeeds at its first attempt.")
	c.node.StopAPIServer()
	deploy := c.start(c.podArgs("web", "--env", "LABEL=2")...)
	deploy.waitFor("waiting for runtime " + runtimeName)
	shows("status", "APIServerUnavailable")
	shows("explain", "waiting for runtime "+runtimeName)
	c.node.StartAPIServer()
	if err := deploy.wait(); err != nil {
		t.Fatal(err)
	}
	if d := c.status("web").Deployment; d.Attempt > 1 {
		t.Errorf("deployment = %+v, want the first attempt", d)
	}

	t.Log("Failures have a reason code, Kubernetes' words and advice.")
	fails := func(want []string, flags ...string) {
		t.Helper()
		r := c.run(c.podArgs("web", append(flags, "--ready-timeout", "5s")...)...)
		explanation := c.must("explain", "web").stdout
		for _, text := range want {
			if r.code == 0 || !strings.Contains(r.all(), text) || !strings.Contains(explanation, text) {
				t.Errorf("deploy %q: exit status %d, want a failure and an explanation with %q\n%s%s", flags, r.code, text, r.all(), explanation)
			}
		}
	}
	fails([]string{"Unschedulable", "Insufficient cpu", "node selector"}, "--cpu-request", "1000")
	fails([]string{"release command", "Unschedulable", "Insufficient cpu"}, "--cpu-request", "1000", "--release", "/bin/echo")
	missing := "127.0.0.1:1/shop/none@sha256:" + strings.Repeat("0", 64)
	fails([]string{"ImagePullFailed", "pull secret"}, "--image", missing, "--user", "101")
	c.kubectl("create", "quota", "pods", "--hard", "pods=0")
	c.kubectl("patch", "quota", "pods", "--subresource=status", "--type=merge", // the node runs no quota controller
		"-p", `{"status":{"hard":{"pods":"0"},"used":{"pods":"0"}}}`)
	fails([]string{"QuotaExceeded", "exceeded quota", "ResourceQuota"}, "--env", "LABEL=3")
	c.must("abort", "web")

	t.Log("So do the pods of a job, and those that scaling adds.")
	c.must("job", "deploy", "report", "--image", c.image, "--runtime", runtimeName, "--", "/bin/echo")
	run := c.start("job", "run", "report", "--wait")
	c.awaitReason("status", "report", "QuotaExceeded")
	scale := c.start("scale", "web", "2")
	scale.waitFor("QuotaExceeded")
	shows("status", "exceeded quota")
	c.kubectl("delete", "quota", "pods")
	for _, p := range []*process{run, scale} {
		if err := p.wait(); err != nil {
			t.Error(err)
		}
	}
	load.finish()
	c.assertServing("web", rev2("web"))
}
