package manifest

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

func compactJSON(m proto.Message) string {
	return strings.Join(strings.Fields(protojson.Format(m)), "")
}

func TestParse_Resources(t *testing.T) {
	doc := func(kind, metadata, body string) string {
		return fmt.Sprintf("---\napiVersion: fairlead.dev/v1\nkind: %s\nmetadata: {%s}\n%s\n", kind, metadata, body)
	}
	source := func(spec string) string { return doc("Source", "name: a", "spec: "+spec) }
	web := func(body string) string { return doc("Service", "name: web", body) }
	const template = "spec: {template: {spec: {containers: [{command: [sh]}]}}}\n"
	for _, c := range []struct{ text, want string }{
		{web("fairlead: {sources: [a, b]}") + source("{kubernetes: {}}"), `{"name":"web","service":{"sources":[{"name":"a"},{"name":"b"}]}}{"name":"a","source":{"kubernetes":{}}}`},
		{source("{ecs: {aws: {roleArn: r}, interval: 1m}}"), `{"name":"a","source":{"ecs":{"aws":{"roleArn":"r"},"interval":"60s"}}}`},
		{source("{ecs: {clustr: c}}"), "UnknownField:spec.ecs.clustr"},
		{source("{ecs: {interval: 10}}"), "Invalid:spec.ecs.interval"},
		{source("{ecs: {}, kubernetes: {}}"), "Invalid:spec.ecs"},
		{source("{}") + source("{}"), "Invalid:metadata.name"},
		{doc("Queue", "", ""), "Invalid:metadata.name"},
		{doc("Queue", "name: a, resourceVersion: '7'", ""), `{"name":"a","version":"7","queue":{}}`},
		{doc("Queue", "name: a, resourceVersion: x", ""), "Invalid:metadata.resourceVersion"},
		{doc("DrillSchedule", "", "spec: {interval: 2d}"), `{"name":"default","drillSchedule":{"interval":"172800s"}}`},
		{doc("ExternalService", "name: web", ""), "Unsupported:kind"},

		// A Service needs no template.
		{web(""), `{"name":"web","service":{}}`},
		{web("fairlead: {policy: {owner: a}}"), `{"name":"web","service":{"policy":{"owner":"a"}}}`},
		{web(template + "fairlead: {policy: {owner: a}}"), `deploy web{"name":"web","service":{"policy":{"owner":"a"}}}`},
		{web(template + "fairlead: {sources: [a]}"), "Invalid:fairlead"},
		{web("fairlead: {instances: 2}"), "Invalid:fairlead.instances"},
		{web("spec: {traffic: [{latestRevision: true, percent: 100}]}"), "Invalid:spec.traffic"},
		{web("") + web(template), "Invalid:metadata.name"},
		{doc("Service", "name: A_", ""), "Invalid:metadata.name"},
		{strings.Replace(web(""), "fairlead.dev", "serving.knative.dev", 1), "Invalid:spec.template"},

		// An element of a list may be written as its first field.
		{web(`fairlead: {endpoints: ["192.0.2.7:8000", {address: "b:1", zone: z}]}`), `{"name":"web","service":{"endpoints":[{"address":"192.0.2.7:8000"},{"address":"b:1","zone":"z"}]}}`},
		{doc("User", "name: a", "spec: {grants: [viewer]}"), `{"name":"a","user":{"grants":[{"role":"viewer"}]}}`},
		{web("fairlead: {endpoints: [[a]]}"), "Invalid:fairlead.endpoints[0]"},
	} {
		var got string
		file, problems := parseOne([]byte(c.text))
		for _, p := range problems {
			got += string(p.Reason) + ":" + p.Path
		}
		if file != nil {
			for _, s := range file.Services {
				got += "deploy " + s.Name
			}
			for _, r := range file.Resources {
				got += compactJSON(r)
			}
			checkAgainstSchema(t, c.text)
		}
		if got != c.want {
			t.Errorf("%s\ngot  %s\nwant %s", c.text, got, c.want)
		}
	}
}

// fill sets every field of m. Of each oneof, it sets the field that choice selects.
func fill(t *testing.T, m protoreflect.Message, choice int) {
	for fields, i := m.Descriptor().Fields(), 0; i < fields.Len(); i++ {
		switch f, oneof := fields.Get(i), fields.Get(i).ContainingOneof(); {
		case oneof != nil && oneof.Fields().Get(choice%oneof.Fields().Len()) != f:
		case f.IsMap():
			m.Mutable(f).Map().Set(protoreflect.ValueOf("key").MapKey(), sampleValue(t, f.MapValue(), m.Mutable(f).Map().NewValue(), choice))
		case f.IsList():
			m.Mutable(f).List().Append(sampleValue(t, f, m.Mutable(f).List().NewElement(), choice))
		default:
			m.Set(f, sampleValue(t, f, m.NewField(f), choice))
		}
	}
}

func sampleValue(t *testing.T, f protoreflect.FieldDescriptor, zero protoreflect.Value, choice int) protoreflect.Value {
	if hasFields(f) {
		fill(t, zero.Message(), choice)
		return zero
	}
	kind := f.Kind().String()
	if f.Message() != nil {
		kind = string(f.Message().FullName())
	}
	value, ok := map[string]any{
		"string": []string{"text", "true", "010", "a: b\n"}[choice], "bool": true, "double": 0.25,
		"int32": int32(choice), "uint32": uint32(choice), "int64": int64(1) << 40,
		durationMessage: (&durationpb.Duration{Seconds: 48 * 3600}).ProtoReflect(),
		valueMessage:    []*structpb.Value{structpb.NewNumberValue(500), structpb.NewStringValue("5xx")}[choice%2].ProtoReflect(),
	}[kind]
	if !ok {
		t.Fatalf("manifests cannot set %s, which has the type %s", f.FullName(), kind)
	}
	return protoreflect.ValueOf(value)
}

func TestExportResource_RoundTripsEveryFieldOfEveryKind(t *testing.T) {
	for _, k := range apikind.All() {
		for choice := range 4 { // the size of the largest oneof
			spec := k.NewSpec()
			fill(t, spec.ProtoReflect(), choice)
			apikind.EditCredentials(spec, func(string, string) string { return "hunter2" })
			var text strings.Builder
			if err := ExportResource(&text, apikind.New("a", spec)); err != nil {
				t.Fatal(err)
			}
			if strings.Contains(text.String(), "hunter2") || strings.Contains(text.String(), "0m0s") {
				t.Errorf("the export has a credential or a long duration:\n%s", &text)
			}
			checkAgainstSchema(t, text.String())
			f := &File{}
			if documents, _ := userfile.YAML("", []byte(text.String())); routeType(k) != nil {
				f.addDocument(documents[0], newSetState()) // these values are refused, after they have been read
			} else {
				f = mustParse(t, text.String())
			}
			_, got := apikind.SpecOf(f.Resources[0])
			apikind.EditCredentials(got, func(path, value string) string {
				if scheme, name := ParseReference(value); scheme != "env" || !strings.HasPrefix(name, "FAIRLEAD_") {
					t.Errorf("%s of a %s is %q, want a reference to a variable", path, k, value)
				}
				return "hunter2"
			})
			if !proto.Equal(got, spec) {
				t.Errorf("%s\ngot  %v\nwant %v", &text, got, spec)
			}
		}
	}
}

func TestParseReference(t *testing.T) {
	for value, want := range map[string][2]string{
		"${env:TOKEN}": {"env", "TOKEN"}, "${file:../a b.pem}": {"file", "../a b.pem"},
		"${env:}": {}, "${vault:a}": {}, "x${env:A}": {}, "${env:A}x": {}, "$TOKEN": {},
	} {
		if scheme, name := ParseReference(value); [2]string{scheme, name} != want {
			t.Errorf("%s = %q, %q; want %q", value, scheme, name, want)
		}
	}
}

func TestExportSecret_NamesTheKeysOfTheNewestVersion(t *testing.T) {
	var text strings.Builder
	versions := []*pb.SecretVersion{{Keys: []string{"old"}}, {Keys: []string{"tls.crt"}}}
	if err := ExportSecret(&text, &pb.Secret{Name: "web-tls", Namespace: "shop", Versions: versions}); err != nil {
		t.Fatal(err)
	}
	s := mustParse(t, text.String()).Secrets["web-tls"]
	if s.Namespace != "shop" || len(s.Values) != 1 || string(s.Values["tls.crt"]) != "${env:FAIRLEAD_SECRET_WEB_TLS__TLS_CRT_DD573A}" {
		t.Errorf("unexpected export:\n%s", &text)
	}
}

func TestVariableFor_DiffersForEveryValue(t *testing.T) {
	seen := map[string]string{}
	for _, value := range strings.Fields("pg-main/url pg/main-url pg/main_url pg/main.url pg/MAIN-URL pg--main/url pg/-main-url pg.main/url") {
		name, key, _ := strings.Cut(value, "/")
		variable := variableFor("secret", name, key)
		if other, taken := seen[variable]; taken {
			t.Errorf("%s and %s share %s", value, other, variable)
		}
		seen[variable] = value
	}
}
