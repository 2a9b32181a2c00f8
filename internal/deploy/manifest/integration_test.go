package manifest

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
)

func TestParse_Integrations(t *testing.T) {
	doc := func(kind, name, spec string) string {
		return fmt.Sprintf("---\napiVersion: fairlead.dev/v1\nkind: %s\nmetadata: {name: %s}\nspec: %s\n", kind, name, spec)
	}
	inCluster := doc("Source", "a", "{kubernetes: {}}")
	for text, want := range map[string]string{
		doc("ExternalService", "web", "{sources: [a, b]}") + inCluster:             `Source{"kubernetes":{}}ExternalService{"sources":["a","b"]}`,
		doc("Source", "a", "{ecs: {aws: {roleArn: r}, cluster: c, interval: 1m}}"): `Source{"ecs":{"aws":{"roleArn":"r"},"cluster":"c","interval":"60s"}}`,
		doc("Source", "a", "{ecs: {clustr: c}}"):                                   "UnknownField:spec.ecs.clustr",
		doc("Source", "a", "{ecs: {interval: 10}}"):                                "Invalid:spec.ecs.interval",
		doc("Source", "a", "{ecs: {}, kubernetes: {}}"):                            "Invalid:spec.ecs",
		doc("Source", "A_", "{ecs: {}}"):                                           "Invalid:metadata.name",
		doc("ExternalService", "web", "{sources: []}"):                             "Invalid:spec",
		inCluster + inCluster:                                                      "Invalid:metadata.name",
	} {
		var got string
		file, problems := Parse([]byte(text))
		for _, p := range problems {
			got += string(p.Reason) + ":" + p.Path
		}
		if file != nil {
			for _, x := range file.Integrations {
				got += x.Kind + strings.Join(strings.Fields(protojson.Format(x.Spec)), "")
			}
		}
		if got != want {
			t.Errorf("%s\ngot  %s\nwant %s", text, got, want)
		}
	}
}

// TestIntegrationKinds_FieldTypes fails when a spec gains a field that manifests cannot set.
func TestIntegrationKinds_FieldTypes(t *testing.T) {
	var check func(protoreflect.MessageDescriptor)
	check = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			switch f := m.Fields().Get(i); {
			case m.FullName() == "google.protobuf.Duration", f.Kind() == protoreflect.StringKind:
			case f.Cardinality() == protoreflect.Repeated:
				t.Errorf("%s is not a list of text", f.FullName())
			case f.Message() != nil:
				check(f.Message())
			case f.Kind() != protoreflect.Int32Kind && (f.HasPresence() || f.Kind() != protoreflect.BoolKind):
				t.Errorf("%s has an unsupported type", f.FullName())
			}
		}
	}
	for _, kind := range integrationKinds {
		check(kind.spec.ProtoReflect().Descriptor())
	}
}
