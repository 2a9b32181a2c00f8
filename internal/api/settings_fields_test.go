package api

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// Settings are converted through JSON, so the compiler does not notice a field that only one side has.
func TestSettings_FieldsMatch(t *testing.T) {
	t.Parallel()
	onlyStored := []string{ // cleared before the conversion
		"ServicePolicy.disruptionBudget", "ServicePolicy.leftover", "ServicePolicy.ports", "ServicePolicy.aliases", "ServicePolicy.consulTags",
		"ServicePolicy.paths",
	}
	var check func(reflect.Type, protoreflect.MessageDescriptor)
	check = func(stored reflect.Type, message protoreflect.MessageDescriptor) {
		for stored.Kind() == reflect.Pointer || stored.Kind() == reflect.Slice {
			stored = stored.Elem()
		}
		var names []string
		for f := range stored.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			names = append(names, name)
			switch field := message.Fields().ByJSONName(name); {
			case name == "-", slices.Contains(onlyStored, string(message.Name())+"."+name):
			case field == nil:
				t.Errorf("%s has no field %s", message.Name(), name)
			case field.Message() != nil && !field.IsMap() && field.Message().ParentFile().Package() == "fairlead.v1":
				check(f.Type, field.Message())
			}
		}
		for i := range message.Fields().Len() {
			if name := message.Fields().Get(i).JSONName(); !slices.Contains(names, name) {
				t.Errorf("%s has no field %s", stored, name)
			}
		}
	}
	for stored, message := range map[reflect.Type]proto.Message{
		reflect.TypeFor[eligibility.Contract](): &fairleadv1.HealthContract{},
		reflect.TypeFor[policy.Policy]():        &fairleadv1.ServicePolicy{},
		reflect.TypeFor[policy.Budget]():        &fairleadv1.DisruptionBudget{},
	} {
		check(stored, message.ProtoReflect().Descriptor())
	}
}
