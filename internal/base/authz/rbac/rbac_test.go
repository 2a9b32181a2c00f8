package rbac

import (
	"testing"

	_ "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestGrants_Allow(t *testing.T) {
	grants := Grants{
		{Role: Viewer},
		{Role: Deployer, Services: []string{"pay-*", "web"}},
		{Role: Operator, Owners: []string{"search"}},
	}
	for _, tc := range []struct {
		permission Permission
		object     Object
		want       bool
	}{
		{ReadServices, Object{Name: "other"}, true},
		{ReadCluster, Object{}, true},
		{DeployServices, Object{Name: "pay-api"}, true},
		{DeployServices, Object{Name: "web"}, true},
		{DeployServices, Object{Name: "web2"}, false},
		{DeployServices, Object{Name: "repay-api"}, false},
		{DeployServices, Object{Name: "index", Owner: "search"}, true},
		{DeployServices, Object{}, false},
		{WriteSecrets, Object{Name: "configmap.pay-api"}, true},
		{WriteSecrets, Object{Name: "configmap.other"}, false},
		{OperateServices, Object{Name: "index", Owner: "search"}, true},
		{OperateServices, Object{Name: "pay-api"}, false}, // the role of one grant with the scope of another
		{OperateCluster, Object{Owner: "search"}, false},
		{"unknown.verb", Object{Name: "web"}, false},
	} {
		if got := grants.Allow(tc.permission, tc.object); got != tc.want {
			t.Errorf("Allow(%s, %+v) = %v, want %v", tc.permission, tc.object, got, tc.want)
		}
	}
	if (Grants{{Role: Deployer, Services: []string{"config*"}}}).Allow(WriteSecrets, Object{Name: "configmap.pay-api"}) {
		t.Error("a pattern that matches only the prefix covers another team's ConfigMap")
	}
	if (Grants{{Role: Operator, Services: []string{"*"}}}).Allow(OperateCluster, Object{}) {
		t.Error("a grant for all services covers the cluster")
	}
	if (Grants{{Role: "root"}}).Allow(ReadServices, Object{Name: "web"}) {
		t.Error("an unknown role has a permission")
	}
}

func TestGrant_ValidateRejects(t *testing.T) {
	for _, g := range []Grant{
		{},
		{Role: "root"},
		{Role: Admin, Services: []string{"web"}},
		{Role: Viewer, Services: []string{""}},
		{Role: Viewer, Services: []string{"pay-[a"}},
		{Role: Viewer, Owners: []string{""}}, // would match every service that has no owner
	} {
		if g.Validate() == nil {
			t.Errorf("%+v is valid", g)
		}
	}
}
