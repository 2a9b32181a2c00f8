package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

type fixedHosts []fleet.HostState

func (h fixedHosts) States() []fleet.HostState { return h }

func TestExec_SelectsAndAuthorizesInstance(t *testing.T) {
	t.Parallel()
	revision := func(name, user string) service.Revision {
		return service.Revision{Name: name, Service: "web", UID: name, Template: workload.Template{User: user}}
	}
	instance := func(id, revision string, state fleet.InstanceState) *fleet.Instance {
		return &fleet.Instance{ID: id, Slot: id + ".0", Service: "web", Revision: revision, RevisionUID: revision, State: state}
	}
	w := execWorkload{main: revision("new", ""), revisions: []service.Revision{revision("old", ""), revision("new", ""), revision("root", "root")}}
	old, starting := instance("a", "old", fleet.InstanceLive), instance("b", "new", fleet.InstanceStarting)
	live, root := instance("c", "new", fleet.InstanceLive), instance("d", "root", fleet.InstanceLive)
	ctx := identity.ContextWithPeer(t.Context(), identity.Peer{User: &identity.UserInfo{Grants: rbac.Grants{{Role: rbac.Deployer}}}})
	for name, c := range map[string]struct {
		instances    []*fleet.Instance
		wanted, want string // want is an ID or a reason
	}{
		"serving revision":   {instances: []*fleet.Instance{old, starting, live}, want: "c"},
		"live before newer":  {instances: []*fleet.Instance{starting, old}, want: "a"},
		"by slot":            {instances: []*fleet.Instance{live, starting}, wanted: "b.0", want: "b"},
		"asleep":             {instances: []*fleet.Instance{instance("e", "new", fleet.InstanceDormant)}, want: reasonAsleep},
		"crashed":            {instances: []*fleet.Instance{instance("e", "new", fleet.InstanceExited)}, want: reasonNoInstance},
		"of a deleted owner": {instances: []*fleet.Instance{instance("e", "gone", fleet.InstanceLive)}, want: reasonNoInstance},
		"chosen account":     {instances: []*fleet.Instance{live, root}, wanted: "d", want: errcode.ReasonPermissionDenied},
	} {
		a := execAPI{&deps{Config: Config{Hosts: fixedHosts{{Connected: true, Instances: c.instances}}}}}
		if plan, err := a.planExec(ctx, w, &pb.ExecCommand{Instance: c.wanted}); plan.object+errcode.ReasonOf(err) != c.want {
			t.Errorf("%s: selected %q, error %v; want %s", name, plan.object, err, c.want)
		}
	}
	w.main = revision("root", "root")
	if _, err := (&execAPI{&deps{}}).planRun(ctx, w, &pb.ExecCommand{}); !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
		t.Errorf("a deployer's new instance with a chosen account: %v", err)
	}
}

func TestExec_EndsOnceAnAttachmentIsRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, ctx: t.Context(), st: tabletest.Open(t, memory.Open(memory.Options{}))}
		defer w.st.Close()
		a, shared := &execAPI{&deps{Config: Config{Store: w.st}}}, workload.Template{Volumes: []workload.VolumeMount{{Name: "media"}}}
		ctx, cancel := context.WithTimeout(asUser(w.ctx, payDeployer), time.Hour)
		defer cancel()
		w.put(service.KindDesired.Name, "pay-api", service.Desired{Attachments: shared.Attachments()})
		w.put(job.KindJob.Name, "pay-job", job.Job{Spec: job.Spec{Template: shared}})
		ended := make(chan error, 2)
		for _, name := range []string{"pay-api", "pay-job"} {
			go func() { ended <- a.awaitDetachment(ctx, name, shared) }()
		}
		if time.Sleep(time.Minute); len(ended) > 0 {
			t.Fatalf("a command ended while the volume was attached: %v", <-ended)
		}
		w.put(service.KindDesired.Name, "pay-api", service.Desired{Template: shared}) // as after an automatic rollback
		w.put(job.KindJob.Name, "pay-job", job.Job{})
		for range 2 {
			if err := <-ended; !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
				t.Errorf("after the removal: %v, want a denial", err)
			}
		}
	})
}
