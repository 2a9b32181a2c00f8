//go:build cloud

package kubetest

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestCluster_PublishesPodsAfterRestart(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := Start(t)
	c.AddNamespace("shop")
	c.AddService("shop", "web", 8080)
	c.Apply("apiVersion: v1\nkind: Pod\nmetadata: {name: pending}\nspec: {containers: [{name: app, image: app}]}")
	scheduled := c.SchedulePod(PodSpec{Name: "pending"})
	scheduled.Restart()
	scheduled.Token("fairlead")
	scheduled.Delete()
	scheduled.FinishDeletion()
	c.RestartAPIServer()
	pod := c.AddPod(PodSpec{Name: "web-1", Namespace: "shop", App: "web", Zone: "zone-b"})
	c.Kubectl("--kubeconfig", c.KubeconfigFor("shop", "default"), "auth", "whoami")
	for deadline := time.Now().Add(startTimeout); !strings.Contains(c.Kubectl("get", "endpointslices", "-n", "shop", "-o", "json"), pod.Zone); {
		if time.Now().After(deadline) {
			t.Fatal("the pod is in no EndpointSlice")
		}
	}
}
