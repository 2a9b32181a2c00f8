package rbac

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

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
		{OperateServices, Object{Name: "index", Owner: "search"}, true},
		{OperateServices, Object{Name: "pay-api"}, false}, // the role of one grant with the scope of another
		{OperateCluster, Object{Owner: "search"}, false},
		{"unknown.verb", Object{Name: "web"}, false},
	} {
		if got := grants.Allow(tc.permission, tc.object); got != tc.want {
			t.Errorf("Allow(%s, %+v) = %v, want %v", tc.permission, tc.object, got, tc.want)
		}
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

// TestRules_MatchDescriptors checks each rule against the definition of its RPC.
func TestRules_MatchDescriptors(t *testing.T) {
	readOnly := regexp.MustCompile(`^(Get|List|Watch|Stream|Explain|Has|Diff|Prepare|Verify|Resolve$|ResolvePeerService$|TestContract$|WhoAmI$|RenewLease$)`)
	for name, rule := range rules {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("fairlead.v1." + strings.Replace(name, "/", ".", 1)))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		method := d.(protoreflect.MethodDescriptor)
		fields := method.Input().Fields()
		field := fields.ByName(protoreflect.Name(rule.Field))
		for problem, found := range map[string]bool{
			"no role has its permission":        !slices.Contains(Roles(), rule.Permission.LowestRole()),
			"its field is not a string":         rule.Field != "" && (field == nil || field.Kind() != protoreflect.StringKind || field.IsList()),
			"it has ObjectScope but no field":   rule.Scope == ObjectScope && rule.Field == "",
			"it ignores the request's service":  rule.Scope != ClusterScope && fields.ByName("service") != nil && rule.Field != "service",
			"a stream cannot be filtered":       rule.Scope == FilteredScope && method.IsStreamingServer(),
			"it changes state but has no audit": rule.Audit == AuditNone && !readOnly.MatchString(string(method.Name())),
		} {
			if found {
				t.Errorf("%s: %s", name, problem)
			}
		}
	}
}
