package api

import (
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestDeploy_KeepsTheNamesOfAnApplication(t *testing.T) {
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
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, name := range []string{"shop-a", "shop-b"} {
		d := service.Desired{Service: name, Generation: 2, Instances: 1}
		for n := int32(1); n <= 2; n++ {
			d.Template, d.Release = service.Template{Application: "shop", Command: []string{service.RevisionName("v", n)}}, service.Release{Number: n}
			r := service.Revision{
				Name: service.RevisionName(name, n), Service: name, Number: n, State: service.RevisionServing,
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
