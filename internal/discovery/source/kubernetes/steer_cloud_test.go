//go:build cloud

package kubernetes

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

func testSteering(t *testing.T, c *kubetest.Cluster) {
	c.AddNamespace("steered")
	kubectl := func(command string) string {
		return c.Kubectl(append(strings.Fields(command), "--namespace=steered")...)
	}
	setImage := func(image string) (hash string) {
		kubectl("set image deployment/web *=" + image)
		for deadline := time.Now().Add(3 * time.Minute); hash == "" && time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
			hash = kubectl(`get replicasets -o jsonpath={.items[?(@.spec.template.spec.containers[0].image=="` + image + `")].metadata.labels.pod-template-hash}`)
		}
		return hash
	}
	kubectl("create deployment web --image=a")
	a, b := setImage("a"), setImage("b")
	steerAs := func(spec *pb.KubernetesSource) func(podtemplate.Action, string, string) {
		p, err := New(spec, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		cfg, _ := p.(*provider).loadConfig()
		streams, disconnect, _ := newStreams(cfg, []string{""})
		t.Cleanup(disconnect)
		return func(action podtemplate.Action, want, wantError string) {
			t.Helper()
			order := podtemplate.Order{Namespace: "steered", Name: "web", Revision: "pods/" + b, Baseline: "pods/" + a, Action: action}
			p.(*provider).client.Store(streams[0].Client)
			_, err := p.(*provider).Steer(t.Context(), order)
			if (err != nil) != (wantError != "") || err != nil && !strings.Contains(err.Error(), wantError) {
				t.Fatalf("got the error %v, want %q", err, wantError)
			}
			if got := kubectl(`get deployment/web -o jsonpath={..image}/{.spec.paused}`); got != want {
				t.Fatalf("the Deployment is %s, want %s", got, want)
			}
		}
	}
	steer := steerAs(&pb.KubernetesSource{KubeconfigPath: c.Kubeconfig})

	t.Log("both the annotation and the permission are needed")
	steer(podtemplate.Undo, "b/", "")
	kubectl("annotate deployment/web " + podtemplate.Annotation + "=yes")
	steer(podtemplate.Undo, "b/", "neither true nor false")
	kubectl("annotate --overwrite deployment/web " + podtemplate.Annotation + "=true")
	steerAs(documentedAccount(c))(podtemplate.Hold, "b/", "source.autoRollback=true")

	t.Log("a user's pause stays, and so does the end of Fairlead's")
	kubectl("rollout pause deployment/web")
	steer(podtemplate.Hold, "b/true", "")
	steer(podtemplate.Proceed, "b/true", "")
	steer(podtemplate.Undo, "b/true", "someone else has paused")
	kubectl("rollout resume deployment/web")
	steer(podtemplate.Hold, "b/true", "")
	kubectl("rollout resume deployment/web")
	steer(podtemplate.Hold, "b/", "")
	steer(podtemplate.Proceed, "b/", "")

	t.Log("another template ends the pause, and is not undone")
	steer(podtemplate.Hold, "b/true", "")
	kubectl("set image deployment/web *=c")
	steer(podtemplate.Hold, "c/", "")
	steer(podtemplate.Undo, "c/", "")

	t.Log("an undo returns to the baseline's ReplicaSet")
	setImage("b")
	steer(podtemplate.Hold, "b/true", "")
	steer(podtemplate.Undo, "a/", "")
	if sets := strings.Fields(kubectl("get replicasets -o name")); len(sets) > 3 {
		t.Errorf("the undo has made a new template: %v", sets)
	}
}
