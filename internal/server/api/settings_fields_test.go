package api

import (
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// Contracts are converted through JSON, so the compiler does not notice a field that the API lacks.
func TestHealthContract_HasEveryStoredField(t *testing.T) {
	var check func(reflect.Type, protoreflect.MessageDescriptor)
	check = func(stored reflect.Type, message protoreflect.MessageDescriptor) {
		for stored.Kind() == reflect.Pointer || stored.Kind() == reflect.Slice {
			stored = stored.Elem()
		}
		for f := range stored.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			switch field := message.Fields().ByJSONName(name); {
			case name == "-":
			case field == nil:
				t.Errorf("%s has no field %s", message.Name(), name)
			case field.Message() != nil && field.Message().FullName() != "google.protobuf.Value":
				check(f.Type, field.Message())
			}
		}
	}
	check(reflect.TypeFor[eligibility.Contract](), (*fairleadv1.HealthContract)(nil).ProtoReflect().Descriptor())
}
