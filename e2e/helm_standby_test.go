//go:build cloud && slow

package e2e

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestHelm_StandbyTakesOverTheRuntime(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := newHelmRelease(t)
	r.pushImage()
	r.pushWebImages()
	flags := []string{smallRelease, "--set=agent.enabled=false,prober.enabled=false,runtime.enabled=true", "--set-json=manifests=[]"}
	r.deploy("install", flags...)
	r.connectCLI()
	r.awaitRuntime("fairlead")
	r.w.must("deploy", "web", "--image", webImage+":1", "--drain", "6s")
	workloadPods := func() string { return r.Kubectl("-n", "fairlead-apps", "get", "pods", "-o", "name") }
	first, load := workloadPods(), r.w.startLoad("web", "/", 1)

	// awaitHolder returns the pod that has the Lease and is connected, once that is not at the given address.
	awaitHolder := func(formerIP string) (holder corev1.Pod) {
		eventually(t, "a pod is the runtime", func() bool {
			address := r.Kubectl("-n", "fairlead-apps", "get", "leases", "-o", "jsonpath={..holderIdentity}")
			pods := r.pods("fairlead")
			i := slices.IndexFunc(pods, func(p corev1.Pod) bool { return p.Status.PodIP != formerIP && address == p.Status.PodIP+":7707" })
			if i < 0 {
				return false
			}
			holder = pods[i]
			return strings.Contains(r.kubectl("logs", holder.Name), `"connected to the control plane"`)
		})
		return holder
	}

	r.step("an upgrade adds the standby")
	r.deploy("upgrade", append(flags, "--set=runtime.standby=true")...)
	lost := awaitHolder("")

	r.step("the runtime's pod is cut off, as if its node were lost")
	r.killed.Store(lost.Status.ContainerStatuses[0].ContainerID, true)
	nft := func(script string) {
		cmd := exec.Command("nft", "-f", "-")
		cmd.Stdin = strings.NewReader(script + "\n")
		r.check(cmd.Run())
	}
	// The kubelet's probes still pass, so that it does not restart the container.
	nft(fmt.Sprintf(`table ip lost {
		chain routed { type filter hook forward priority 0; ip saddr %[1]s drop; ip daddr %[1]s drop; }
		chain local { type filter hook input priority 0; ip saddr %[1]s tcp sport != 7701 drop; }
	}`, lost.Status.PodIP))
	awaitHolder(lost.Status.PodIP)
	if now := workloadPods(); now != first {
		t.Errorf("pods = %q, want %q", now, first)
	}
	r.w.must("deploy", "web", "--image", webImage+":2")

	r.step("it returns, and stands by")
	nft("delete table ip lost")
	eventually(t, "it has restarted", func() bool {
		return r.kubectl("get", "pod", lost.Name, "-o", "jsonpath={..restartCount} {.status.containerStatuses[0].ready}") == "1 true"
	})

	r.step("it takes over again, without its outdated state")
	successor := awaitHolder(lost.Status.PodIP)
	r.kubectl("delete", "pod", successor.Name)
	awaitHolder(successor.Status.PodIP)
	r.w.must("scale", "web", "2")
	if seen := load.finish(); seen["web-00002"] == 0 {
		t.Errorf("the second revision served no request: %v", seen)
	}
}
