//go:build cloud

package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestRuntime_DeployEvictAndDelete(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t)
	c.deployPods("web", "--instances", "2")
	load := c.startLoad("web", "/", 2)
	c.deployPods("web", "--env", "LABEL=2")
	c.assertServing("web", rev2("web"))

	t.Log("The disruption budget allows one eviction at a time, and none counts as a restart.")
	var victim, other string
	eventually(t, "Kubernetes accepts an eviction", func() bool {
		pods := c.pods("web")
		if pods = pods[max(len(pods)-2, 0):]; len(pods) < 2 { // those of the second revision
			return false
		}
		victim, other = pods[0].Name, pods[1].Name
		return strings.Contains(c.kubectl("get", "poddisruptionbudgets", "-o", "name"), rev2("web")) && c.evict(victim) == nil
	})
	if err := c.evict(other); err == nil {
		t.Error("both pods could be evicted at once")
	}
	eventually(t, "the evicted pod is gone", func() bool { return !strings.Contains(c.kubectl("get", "pods", "-o", "name"), victim) })
	load.waitMore(20)

	t.Log("A runtime that has lost its directory takes over its pods.")
	before := c.kubectl("get", "pods", "-o", "name", "-l", "fairlead.dev/revision="+rev2("web"))
	c.replaceRuntime()
	c.assertServing("web", rev2("web"))
	if after := c.kubectl("get", "pods", "-o", "name", "-l", "fairlead.dev/revision="+rev2("web")); after != before {
		t.Errorf("pods = %q, want %q", after, before)
	}
	load.waitMore(20)
	load.finish()
	if instances := c.status("web").Instances; slices.ContainsFunc(instances, func(i instance) bool { return i.Restarts > 0 }) {
		t.Errorf("instances = %+v, want no restarts", instances)
	}
	c.must("delete", "web")
	c.awaitNoObjects()
}
