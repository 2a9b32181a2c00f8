package api

import (
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestClusterOwner_AllowsOnlyItselfAndRollbacks(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	owner := kubeowner.Object{Source: "local", Namespace: "pay", Resource: "jobs.fairlead.dev", Name: "pay-job"}
	other := owner
	other.Namespace = "shop"
	source := &pb.KubernetesSource{Controller: &pb.KubernetesController{}}
	w.put(orchestrator.Kind.Name, "local", resource.Record[*pb.SourceSpec]{Spec: &pb.SourceSpec{Type: &pb.SourceSpec_Kubernetes{Kubernetes: source}}})
	w.put(resource.KindMember.Name, "Workload/pay-job", owner.Set())
	next := workload.Template{Application: "pay", Kind: workload.JobWorkload, Command: []string{"new"}}
	earlier := next
	earlier.Command = []string{"old"}
	w.put(job.KindJob.Name, "pay-job", job.Job{Name: "pay-job", Generation: 2, Spec: job.Spec{Template: next}, Deployment: job.Deployment{
		Stage: job.StageWaiting, Earlier: []job.EarlierTemplate{{Template: earlier}}, Release: service.Release{Number: 2},
	}})

	deploy := &pb.DeployJobRequest{Job: "pay-job"}
	if err := w.api.resources.checkOwner(w.ctx, deploy); !errcode.HasReason(err, reasonOwnedByCluster) {
		t.Errorf("a client's deploy: %v", err)
	}
	if err := w.api.resources.checkOwner(kubeowner.NewContext(w.ctx, other), deploy); !errcode.HasReason(err, reasonNameInUse) {
		t.Errorf("another object's deploy: %v", err)
	}
	if err := w.api.resources.checkOwner(kubeowner.NewContext(w.ctx, owner), deploy); err != nil {
		t.Errorf("its owner's deploy: %v", err)
	}
	if _, err := w.api.resources.ApplyResources(w.ctx, &pb.ApplyResourcesRequest{Set: owner.Set(), Prune: true, Force: true}); errcode.CodeOf(err) != errcode.Invalid {
		t.Errorf("a client's prune of its set: %v", err)
	}
	if _, err := (&applicationAPI{w.api.deps}).RollbackApplication(asUser(w.ctx, payDeployer), &pb.RollbackApplicationRequest{Application: "pay"}); err != nil {
		t.Errorf("a rollback: %v", err)
	}
}
