package manifest

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// Integration is a document that connects Fairlead to another system, or sets a field of a
// service's policy or its export. Its spec has the fields of an API message.
type Integration struct {
	Kind, Name string
	Spec       proto.Message
}

type integrationKind struct {
	name string
	spec proto.Message
}

// integrationKinds is ordered so that a kind may refer to earlier ones.
var integrationKinds = []integrationKind{
	{"Source", (*fairleadv1.SourceSpec)(nil)},
	{"ExternalService", (*fairleadv1.ExternalServiceSpec)(nil)},
	{"Sink", (*fairleadv1.SinkSpec)(nil)},
	{"AlertReceiver", (*fairleadv1.AlertReceiverSpec)(nil)},
	{"IdentityBinding", (*fairleadv1.BindingSpec)(nil)},
	{"DisruptionBudget", (*fairleadv1.DisruptionBudget)(nil)},
	{"Export", (*fairleadv1.ExportSpec)(nil)},
	{"FailoverPolicy", (*fairleadv1.FailoverPolicy)(nil)},
}

// integrationIndex returns the position of kind in integrationKinds, or -1.
func integrationIndex(kind string) int {
	return slices.IndexFunc(integrationKinds, func(k integrationKind) bool { return k.name == kind })
}

// documentType returns the format type of the kind's documents.
func (k integrationKind) documentType() reflect.Type {
	text := reflect.TypeFor[string]()
	return reflect.StructOf([]reflect.StructField{
		{Name: "APIVersion", Type: text, Tag: `yaml:"apiVersion" required:"true" enum:"` + nativeAPIVersion + `"`},
		{Name: "Kind", Type: text, Tag: `yaml:"kind" required:"true"`},
		{Name: "Metadata", Type: reflect.TypeFor[integrationMeta](), Tag: `yaml:"metadata" required:"true"`},
		{Name: "Spec", Type: formatType(k.spec.ProtoReflect().Descriptor()), Tag: `yaml:"spec" required:"true"`},
	})
}

type integrationMeta struct {
	Name string `yaml:"name" required:"true"`
}

func (integrationMeta) foreign() foreignFields {
	return foreignFields{descriptive: "annotations labels", ignored: "namespace"}
}

// formatType returns a format type that has one field for each of a message's, in the same order.
func formatType(message protoreflect.MessageDescriptor) reflect.Type {
	if message.FullName() == "google.protobuf.Duration" {
		return durationType
	}
	fields := make([]reflect.StructField, message.Fields().Len())
	for i := range fields {
		field := message.Fields().Get(i)
		t := reflect.TypeFor[string]()
		switch field.Kind() {
		case protoreflect.MessageKind:
			t = reflect.PointerTo(formatType(field.Message()))
		case protoreflect.BoolKind:
			t = reflect.TypeFor[bool]()
		case protoreflect.Int32Kind:
			if t = reflect.TypeFor[int](); field.HasPresence() {
				t = reflect.PointerTo(t)
			}
		}
		if field.IsList() {
			t = reflect.SliceOf(t)
		}
		fields[i] = reflect.StructField{Name: fmt.Sprint("F", i), Type: t, Tag: reflect.StructTag(`yaml:"` + field.JSONName() + `"`)}
	}
	return reflect.StructOf(fields)
}

// fillMessage sets the fields of m from v, whose type comes from formatType.
func (r *report) fillMessage(path string, m protoreflect.Message, v reflect.Value) protoreflect.Message {
	if v.Type() == durationType {
		return durationpb.New(time.Duration(v.Int())).ProtoReflect()
	}
	for i := range v.NumField() {
		field, value := m.Descriptor().Fields().Get(i), v.Field(i)
		if value.IsZero() {
			continue
		}
		path := fieldPath(path, field.JSONName())
		if oneof := field.ContainingOneof(); oneof != nil && m.WhichOneof(oneof) != nil {
			r.add(Invalid, path, "cannot be set together with %s", m.WhichOneof(oneof).JSONName())
		}
		switch {
		case field.IsList(): // of text
			for _, item := range value.Seq2() {
				m.Mutable(field).List().Append(protoreflect.ValueOf(item.Interface()))
			}
		case field.Message() != nil:
			m.Set(field, protoreflect.ValueOf(r.fillMessage(path, m.NewField(field).Message(), value.Elem())))
		case reflect.Indirect(value).CanInt():
			m.Set(field, protoreflect.ValueOf(int32(reflect.Indirect(value).Int())))
		default:
			m.Set(field, protoreflect.ValueOf(value.Interface()))
		}
	}
	return m
}

func (f *File) addIntegration(r *report, n *yaml.Node, kind integrationKind) {
	doc := reflect.New(kind.documentType()).Elem()
	if r.decode("", n, doc); r.failed() {
		return
	}
	x := Integration{Kind: kind.name, Name: doc.FieldByName("Metadata").Interface().(integrationMeta).Name}
	x.Spec = r.fillMessage("spec", kind.spec.ProtoReflect().New(), doc.FieldByName("Spec")).Interface()
	switch {
	case !naming.IsDNSLabel(x.Name):
		r.add(Invalid, "metadata.name", "invalid name %q; use at most 63 lower-case letters, digits and hyphens", x.Name)
	case slices.ContainsFunc(f.Integrations, func(y Integration) bool { return x.Kind == y.Kind && x.Name == y.Name }):
		r.add(Invalid, "metadata.name", "duplicate %s %s", x.Kind, x.Name)
	case proto.Size(x.Spec) == 0:
		r.add(Invalid, "spec", "must not be empty")
	}
	f.Integrations = append(f.Integrations, x)
	slices.SortStableFunc(f.Integrations, func(a, b Integration) int { return integrationIndex(a.Kind) - integrationIndex(b.Kind) })
}
