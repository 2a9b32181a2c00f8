//go:build cloud

package e2e

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestTutorial_Kubernetes(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	n := kubetest.StartNode(t)
	runTutorial(t, readTutorial(t, "docs/tutorials/kubernetes.md"), t.TempDir(), "KUBECONFIG="+n.Kubeconfig, "KUBECACHEDIR="+t.TempDir())
}
