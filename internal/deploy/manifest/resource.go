package manifest

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// documentType returns the format type of a kind's documents.
func documentType(k *apikind.Kind) reflect.Type {
	if t := routeType(k); t != nil {
		return t
	}
	text := reflect.TypeFor[string]()
	return reflect.StructOf([]reflect.StructField{
		{Name: "APIVersion", Type: text, Tag: `yaml:"apiVersion" required:"true" enum:"` + nativeAPIVersion + `"`},
		{Name: "Kind", Type: text, Tag: `yaml:"kind" required:"true"`},
		{Name: "Metadata", Type: reflect.TypeFor[resourceMeta](), Tag: `yaml:"metadata"`},
		{Name: "Spec", Type: reflect.TypeOf(k.NewSpec()), Tag: `yaml:"spec"`},
	})
}

type resourceMeta struct {
	Name    string `yaml:"name"`
	Version string `yaml:"resourceVersion" doc:"If set, the resource must still have this version."`
}

func (resourceMeta) foreign() foreignFields {
	return foreignFields{descriptive: "annotations labels", ignored: "namespace"}
}

// resourceKinds returns the kinds whose documents have a spec. That of a Service is under fairlead.
func resourceKinds() []*apikind.Kind {
	return slices.DeleteFunc(slices.Clone(apikind.All()), func(k *apikind.Kind) bool { return k.GetName() == "Service" })
}

func (f *File) addResourceDocument(r *report, n *yaml.Node, k *apikind.Kind) {
	doc := reflect.New(documentType(k)).Elem()
	if r.decode("", n, doc); r.failed() {
		return
	}
	spec := k.NewSpec()
	proto.Merge(spec, doc.FieldByName("Spec").Interface().(proto.Message))
	if meta, ok := doc.FieldByName("Metadata").Interface().(routeMeta); ok {
		f.addRoute(r, meta, spec)
		return
	}
	meta := doc.FieldByName("Metadata").Interface().(resourceMeta)
	if k.GetSingleton() {
		meta.Name = cmp.Or(meta.Name, apikind.Singleton)
	}
	f.addResource(r, meta, spec)
}

func (f *File) addResource(r *report, meta resourceMeta, spec proto.Message) {
	x := apikind.New(meta.Name, spec)
	if version, err := strconv.ParseUint(meta.Version, 10, 64); err == nil {
		x.Version = &version
	} else if meta.Version != "" {
		r.add(Invalid, "metadata.resourceVersion", "must be a whole number")
	}
	switch k := apikind.For(spec); {
	case meta.Name == "":
		r.add(Invalid, "metadata.name", "is required")
	case !r.set.declare(k.GetName(), meta.Name):
		r.add(Invalid, "metadata.name", "duplicate %s %s", k.GetName(), meta.Name)
	}
	f.Resources = append(f.Resources, x)
}

// settingsSpec holds the fields of a Service that apply with or without a template.
type settingsSpec struct {
	Health           *pb.HealthContract   `yaml:"health" doc:"How the instances' health is judged. See health-contract.md."`
	Policy           *pb.ServicePolicy    `yaml:"policy" doc:"The owner, allowed callers, routing and failover. See service-policy.md."`
	Exposure         *pb.Exposure         `yaml:"exposure" doc:"Lets gateways serve a service that is not deployed, or whose policy restricts callers."`
	DisruptionBudget *pb.DisruptionBudget `yaml:"disruptionBudget" doc:"How many instances overrides may leave unavailable."`
	Endpoints        []*pb.StaticEndpoint `yaml:"endpoints" doc:"Short for one static source."`
	Sources          []*pb.ServiceSource  `yaml:"sources" doc:"Where the instances come from, with weights and tags. See sources.md."`
	SourceRollout    *pb.RolloutStrategy  `yaml:"sourceRollout" doc:"How traffic moves when the sources' weights change."`
	Ports            []*pb.ServicePort    `yaml:"ports" doc:"The ports at which clients call the service. The first is the one at the instances' addresses."`
	Aliases          []string             `yaml:"aliases" doc:"Other DNS names by which clients may call the service."`
	ConsulTags       []string             `yaml:"consulTags" doc:"Tags that the Consul API reports for every instance."`
	Paths            []*pb.ServicePath    `yaml:"paths" doc:"Who may request each part of the service, by whichever name or route. See paths.md."`
}

func (s settingsSpec) proto() *pb.ServiceSettings {
	return &pb.ServiceSettings{
		Health: s.Health, Policy: s.Policy, Exposure: s.Exposure, DisruptionBudget: s.DisruptionBudget, Endpoints: s.Endpoints,
		Sources: s.Sources, SourceRollout: s.SourceRollout, Ports: s.Ports, Aliases: s.Aliases, ConsulTags: s.ConsulTags, Paths: s.Paths,
	}
}

// exportSettings returns the settings of the named service, with references to environment variables for its passwords.
func exportSettings(name string, s *pb.ServiceSettings) settingsSpec {
	s = proto.CloneOf(s)
	apikind.EditCredentials(s, func(path, _ string) string { return variableFor("service", name, path) })
	return settingsSpec{
		s.GetHealth(), s.GetPolicy(), s.GetExposure(), s.GetDisruptionBudget(), s.GetEndpoints(),
		s.GetSources(), s.GetSourceRollout(), s.GetPorts(), s.GetAliases(), s.GetConsulTags(), s.GetPaths(),
	}
}

// addSettings adds a Service that has no template.
func (f *File) addSettings(r *report, doc serviceDocument) {
	for path := range r.lines {
		name, inExtensions := strings.CutPrefix(path, "fairlead.")
		isSetting := slices.ContainsFunc(fieldsOf(reflect.TypeFor[settingsSpec]()), func(f reflect.StructField) bool { return f.Tag.Get("yaml") == name })
		if inExtensions && !isSetting && !strings.ContainsAny(name, ".[") || path == "spec.traffic" {
			r.add(Invalid, path, "needs spec.template, because it applies only to a deployed service")
		}
	}
	f.readSettingsMetadata(r, doc.Metadata)
	if doc.APIVersion != nativeAPIVersion {
		r.add(Invalid, "spec.template", "is required")
	}
	r.check("metadata.name", naming.CheckServiceName(doc.Metadata.Name))
	f.addResource(r, resourceMeta{Name: doc.Metadata.Name}, doc.Fairlead.settingsSpec.proto())
}

var (
	reference         = regexp.MustCompile(`^\$\{(env|file):(.+)\}$`)
	plainWords        = regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)*$`)
	notInVariableName = regexp.MustCompile(`[^A-Z0-9]+`)
)

// ParseReference splits a value of the form ${env:NAME} or ${file:PATH}, which stands for a credential or
// a secret's value. scheme is empty for any other value.
func ParseReference(value string) (scheme, name string) {
	if m := reference.FindStringSubmatch(value); m != nil {
		return m[1], m[2]
	}
	return "", ""
}

// variableFor returns a reference to the environment variable for one value of an object. Different
// values get different variables, so a part that capitals and underscores would make ambiguous gets a hash.
func variableFor(kind, name, key string) string {
	parts := []string{name, key}
	for i, part := range parts {
		if !plainWords.MatchString(part) {
			parts[i] = fmt.Sprintf("%s-%.3x", part, sha256.Sum256([]byte(part)))
		}
		parts[i] = strings.Trim(notInVariableName.ReplaceAllString(strings.ToUpper(parts[i]), "_"), "_")
	}
	return fmt.Sprintf("${env:FAIRLEAD_%s_%s__%s}", strings.ToUpper(strings.ReplaceAll(kind, "-", "_")), parts[0], parts[1])
}

// ExportResource writes a manifest for r, with its version if it has one. Credentials appear as references
// to environment variables.
func ExportResource(w io.Writer, r *pb.Resource) error {
	k, spec := apikind.SpecOf(proto.CloneOf(r))
	if settings, ok := spec.(*pb.ServiceSettings); ok {
		return writeDocument(w, serviceDocument{
			APIVersion: nativeAPIVersion, Kind: k.GetName(), Metadata: objectMeta{Name: r.GetName()},
			Fairlead: fairleadSpec{settingsSpec: exportSettings(r.GetName(), settings)},
		})
	}
	apikind.EditCredentials(spec, func(path, _ string) string {
		if !strings.Contains(path, "[") { // otherwise the last field's name is not unique
			path = strings.ToLower(path[strings.LastIndex(path, ".")+1:])
		}
		return variableFor(k.String(), r.GetName(), path)
	})
	meta := resourceMeta{Name: r.GetName()}
	if r.Version != nil {
		meta.Version = strconv.FormatUint(r.GetVersion(), 10)
	}
	doc := reflect.New(documentType(k)).Elem()
	values := []any{nativeAPIVersion, k.GetName(), meta, spec}
	if routeType(k) != nil {
		values[0], values[2] = gatewayAPIVersion, routeMeta{resourceMeta: meta}
	}
	for i, value := range values {
		doc.Field(i).Set(reflect.ValueOf(value))
	}
	return writeDocument(w, doc.Interface())
}

// ExportSecret writes a manifest that names s and the keys of its newest version. Their values appear as
// references to environment variables.
func ExportSecret(w io.Writer, s *pb.Secret) error {
	doc := struct {
		APIVersion string `yaml:"apiVersion"`
		Kind       string `yaml:"kind"`
		dataDocument
	}{"v1", "Secret", dataDocument{Metadata: objectMeta{Name: s.GetName()}, StringData: map[string]string{}}}
	if s.GetNamespace() != service.DefaultNamespace {
		doc.Metadata.Namespace = s.GetNamespace()
	}
	if versions := s.GetVersions(); len(versions) > 0 {
		for _, key := range versions[len(versions)-1].GetKeys() {
			doc.StringData[key] = variableFor("secret", s.GetName(), key)
		}
	}
	return writeDocument(w, doc)
}

// WriteMessage writes m as YAML, as it would appear in a manifest.
func WriteMessage(w io.Writer, m proto.Message) error { return writeDocument(w, m) }

// ParseMessage reads a file that holds one YAML mapping into m.
func ParseMessage(file string, content []byte, m proto.Message) error {
	root, err := userfile.Mapping(file, content)
	if err != nil {
		return err
	}
	if root.Line == 0 {
		return userfile.Errorf(file, 0, "the file is empty; to use the defaults, write {}")
	}
	r := &report{lines: map[string]int{}}
	r.decodeMessage("", root, m.ProtoReflect())
	return r.err(file)
}

// err returns the problems as a [*naming.InputError], or nil. file is empty if the text came from an argument.
func (r *report) err(file string) error {
	if len(r.problems) == 0 {
		return nil
	}
	slices.SortStableFunc(r.problems, compareProblems)
	var all []string
	for _, p := range r.problems {
		text := strings.TrimPrefix(p.Path+": "+p.Message, ": ")
		if file != "" {
			text = userfile.Errorf(file, p.Line, "%s", text).Error()
		}
		all = append(all, text)
	}
	return naming.Invalidf("", "%s", strings.Join(all, "\n  "))
}
