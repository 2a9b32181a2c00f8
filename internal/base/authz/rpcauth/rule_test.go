package rpcauth

import (
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// TestRules_MatchDescriptors checks each rule against the definition of its RPC.
func TestRules_MatchDescriptors(t *testing.T) {
	readOnly := regexp.MustCompile(`^(Get|List|Watch|Stream|Explain|Has|Diff|Compare|Tap|Prepare|Verify|Resolve$|ResolvePeerService$|TestContract$|WhoAmI$|RenewLease$)`)
	for name, rule := range methodRules() {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.Replace(name, "/", ".", 1)))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		method := d.(protoreflect.MethodDescriptor)
		fields := method.Input().Fields()
		field := fields.ByName(protoreflect.Name(rule.Field))
		for problem, found := range map[string]bool{
			"no role has its permission":         rule.Permission != "" && rule.Permission.LowestRole() == "",
			"its field is not a string":          rule.Field != "" && (field == nil || field.Kind() != protoreflect.StringKind || field.IsList()),
			"it has ObjectScope but no field":    rule.Scope == ObjectScope && rule.Field == "",
			"it ignores the request's service":   rule.Permission != "" && rule.Scope != ClusterScope && fields.ByName("service") != nil && rule.Field != "service",
			"a stream cannot be filtered":        rule.Scope == FilteredScope && method.IsStreamingServer(),
			"it changes state but is read-only":  rule.ReadOnly && !readOnly.MatchString(string(method.Name())),
			"users can call it without a record": rule.Permission != "" && rule.Audit == AuditNone && !readOnly.MatchString(string(method.Name())),
		} {
			if found {
				t.Errorf("%s: %s", name, problem)
			}
		}
	}
}
