package api

import (
	"cmp"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestDeploy_KeepsTheNamesOfAnApplication(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, tc := range []struct {
		name, application string
		generation        int32
		want              errcode.Code
	}{
		{"db", "shop", 0, errcode.Invalid},
		{"shop-api-db", "shop", 0, ""},
		{"shop-api-db", "shop-api", 1, errcode.Exists},
	} {
		_, err := w.services.Deploy(w.ctx, &pb.DeployRequest{
			Service: tc.name, ExpectedGeneration: tc.generation, Template: &pb.Template{Command: []string{"run"}, Application: tc.application},
		})
		if (err == nil) != (tc.want == "") || err != nil && errcode.CodeOf(errcode.FromConnect(err)) != tc.want {
			t.Errorf("deploying %s in %s returned %v, want %q", tc.name, tc.application, err, tc.want)
		}
	}
}

func TestRollbackApplication_NeedsThePermissionForEachWorkload(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, name := range []string{"shop-a", "shop-b"} {
		d := service.Desired{Service: name, Generation: 2, Instances: 1}
		for n := int32(1); n <= 2; n++ {
			d.Template, d.Release = workload.Template{Application: "shop", Command: []string{workload.RevisionName("v", n)}}, service.Release{Number: n}
			r := service.Revision{
				Name: workload.RevisionName(name, n), Service: name, Number: n, State: service.RevisionServing,
				Template: d.Template, Digest: d.Template.Digest(w.st.Incarnation()), PartOf: d.Release,
			}
			w.put(service.KindRevision.Name, r.Name, r)
		}
		w.put(service.KindDesired.Name, name, d)
		w.put(service.KindCatalog.Name, name, service.Catalog{
			Service: name, ObservedGeneration: 2, Latest: name + "-00002", PastPrimaries: []service.PastPrimary{{Revision: name + "-00001"}},
			Traffic: []service.TrafficShare{{Revision: name + "-00002", Percent: 100}},
		})
	}
	for _, tc := range []struct {
		scope      string
		dryRun     bool
		want       errcode.Code
		generation int32
	}{
		{"other-*", false, errcode.NotFound, 2},
		{"shop-a", false, errcode.Forbidden, 2},
		{"shop-*", true, "", 2},
		{"shop-*", false, "", 3},
	} {
		ctx := asUser(w.ctx, rbac.Grant{Role: rbac.Deployer, Services: []string{tc.scope}})
		_, err := (&applicationAPI{w.api.deps}).RollbackApplication(ctx, &pb.RollbackApplicationRequest{Application: "shop", DryRun: tc.dryRun})
		a, _ := w.services.GetService(w.ctx, &pb.GetServiceRequest{Service: "shop-a"})
		if got := a.GetService().GetGeneration(); got != tc.generation || (err == nil) != (tc.want == "") || err != nil && errcode.CodeOf(err) != tc.want {
			t.Errorf("%+v: the result is %v, at generation %d", tc, err, got)
		}
	}
}

// A rollback withdraws a release that has not begun, which would leave a workload with the account that it removes.
func TestRollbackApplication_DeployerCannotWithdrawTheRemovalOfAnAccount(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		account string
		grant   rbac.Grant
		denied  bool
	}{{"root", payDeployer, true}, {"root", rbac.Grant{Role: rbac.Admin}, false}, {"", payDeployer, false}} {
		w := newFixture(t, memory.Open(memory.Options{}))
		next := workload.Template{Application: "pay", Kind: workload.JobWorkload, Command: []string{"new"}}
		earlier := next
		earlier.User, earlier.Command = tc.account, []string{"old"}
		w.put(job.KindJob.Name, "pay-job", job.Job{Name: "pay-job", Generation: 2, Spec: job.Spec{Template: next}, Deployment: job.Deployment{
			Stage: job.StageWaiting, Earlier: []job.EarlierTemplate{{Template: earlier}}, Release: service.Release{Number: 2},
		}})
		_, err := (&applicationAPI{w.api.deps}).RollbackApplication(asUser(w.ctx, tc.grant), &pb.RollbackApplicationRequest{Application: "pay"})
		if (err != nil) != tc.denied || tc.denied && !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
			t.Errorf("%+v: the result is %v", tc, err)
		}
	}
}

func TestDeploy_ScopeLimitsTheEffectOnAnApplication(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, tc := range []struct {
		grant, name, command string
		generation           int32
		denied               bool
		scope                []string
	}{
		{"*-ledger", "shop-ledger", "v1", 0, true, nil},
		{"shop-*", "shop-web", "v1", 0, false, nil},
		{"shop-preview*", "shop-preview", "v1", 0, true, nil},
		{"shop-*", "shop-preview", "v1", 0, false, nil},
		{"shop-preview*", "shop-preview", "v2", 1, false, []string{"shop-preview"}},
	} {
		ctx := asUser(w.ctx, rbac.Grant{Role: rbac.Deployer, Services: []string{tc.grant}})
		req := &pb.DeployRequest{Service: tc.name, ExpectedGeneration: tc.generation, Template: &pb.Template{Command: []string{tc.command}, Application: "shop"}}
		_, err := w.api.resources.ApplyResources(ctx, &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{req}})
		d, _, _ := w.api.deps.state.Desired(w.ctx, tc.name)
		if (err != nil) != tc.denied || tc.denied && !errcode.HasReason(err, errcode.ReasonPermissionDenied) || !slices.Equal(d.Release.Scope, tc.scope) {
			t.Errorf("%+v: the result is %v, with the scope %v", tc, err, d.Release.Scope)
		}
	}
}

func TestAuthorize_DeployerCannotFailTheRemovalOfAnAccount(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	next := workload.Template{Application: "pay", Kind: workload.JobWorkload}
	root := next
	root.User = "root"
	for name, stage := range map[string]job.Stage{"pay-waiting": job.StageWaiting, "pay-running": job.StageRunning, "pay-failed": job.StageFailed} {
		w.put(job.KindJob.Name, name, job.Job{Name: name, Spec: job.Spec{Template: next}, Deployment: job.Deployment{
			Stage: stage, Earlier: []job.EarlierTemplate{{Template: root}}, Release: service.Release{Number: 2, After: []string{"pay-db"}},
		}})
	}
	w.put(job.KindRun.Name, "pay-running/pay-running-00001", job.Run{})
	w.put(job.KindRun.Name, "pay-running/pay-running-00002", job.Run{DeployDigest: "x"})
	for name, program := range map[string]string{"pay-db": "db", "pay-replica": "db", "pay-other": "other"} {
		w.put(service.KindDesired.Name, name, service.Desired{
			Service: name, Template: workload.Template{Application: "pay"}, Release: service.Release{Number: 2, Program: program},
		})
	}
	for _, tc := range []struct {
		method, request string
		allowed         bool
	}{
		{"DeployJob", `{"job": "pay-waiting"}`, false},
		{"DeployJob", `{"job": "pay-running"}`, false},
		{"DeployJob", `{"job": "pay-failed"}`, true},
		{"DeleteJob", `{"job": "pay-waiting"}`, true},
		{"CancelRun", `{"run": "pay-running"}`, false},
		{"CancelRun", `{"run": "pay-running-00001"}`, true},
		{"CancelRun", `{"run": "pay-running-00002"}`, false},
		{"Deploy", `{"service": "pay-db"}`, false},
		{"DeleteService", `{"service": "pay-db"}`, false},
		{"PauseService", `{"service": "pay-db"}`, false},
		{"AbortService", `{"service": "pay-replica"}`, false},
		{"AbortService", `{"service": "pay-other"}`, true},
	} {
		rule, request := parseRequest(t, tc.method, tc.request)
		for _, grant := range []rbac.Grant{payDeployer, {Role: rbac.Admin}} {
			ctx, want := asUser(w.ctx, grant), tc.allowed || grant.Role == rbac.Admin
			err := w.api.deps.authorizer.permissions(ctx).authorize(ctx, rule, request)
			if want && err != nil || !want && !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
				t.Errorf("%s: %s %s: error %v, want allowed = %v", grant, tc.method, tc.request, err, want)
			}
		}
	}
}

func TestApply_RenamingAVolumeNeedsConfirmation(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	mounting := func(volume string, generation int32, force bool) error {
		template := &pb.Template{Command: []string{"db"}, Volumes: []*pb.VolumeMount{{Name: volume, Path: "data"}}}
		_, err := w.api.resources.ApplyResources(asUser(w.ctx, rbac.Grant{Role: rbac.Admin}), &pb.ApplyResourcesRequest{
			Deploys: []*pb.DeployRequest{{Service: "db", ExpectedGeneration: generation, Template: template}}, Force: force, DryRun: generation > 0,
		})
		return err
	}
	if err := mounting("old", 0, false); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"old", "imported"} {
		w.put(service.KindVolume.Name, name, service.Volume{Host: "h", Managed: true})
	}
	if err := mounting("new", 1, false); !errcode.HasReason(err, "VolumeReplaced") {
		t.Errorf("with a new volume: %v", err)
	}
	if err := cmp.Or(mounting("new", 1, true), mounting("imported", 1, false)); err != nil {
		t.Error(err)
	}
}
