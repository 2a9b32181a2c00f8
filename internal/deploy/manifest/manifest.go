// Package manifest reads, writes and compares service manifests, which extend the format of Knative
// and Cloud Run. Every setting in a manifest is implemented, causes a warning, or is refused; a
// restriction on access is never merely a warning. docs/reference/manifest.md describes the format.
package manifest

import (
	"cmp"
	"encoding/base64"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// File is the content of a manifest file.
type File struct {
	Services []Service // and worker pools
	Jobs     []Job
	// Resources has the documents of all other kinds, and the settings of every service.
	Resources []*pb.Resource
	// Secrets holds the file's Secret and ConfigMap objects, by secret name.
	Secrets map[string]Secret
	// Skipped has the names of the Kubernetes Services that were ignored. One may be a mistyped manifest.
	Skipped []string
	// Opened has the names of the services whose manifests say that they are public.
	Opened []string
}

// Secret is a Secret or ConfigMap object.
type Secret struct {
	Namespace string // never empty
	Values    workload.SecretValues
}

// ParseAll parses and validates streams of YAML or JSON documents, which may all be empty. It returns the
// problems of each in order of appearance. If any is an error, the File is nil. It calls added after each
// stream, with that stream's index.
func ParseAll(texts [][]byte, added func(int, *File)) (*File, [][]Problem) {
	f, reports := &File{Secrets: map[string]Secret{}}, make([][]*report, len(texts))
	set := newSetState()
	for i, text := range texts {
		documents, err := userfile.Documents("", text)
		if err != nil {
			reports[i] = []*report{{problems: []Problem{FileProblem(err)}}}
		}
		for _, n := range documents {
			reports[i] = append(reports[i], f.addDocument(n, set)...)
		}
		added(i, f)
	}
	problems, failed := make([][]Problem, len(texts)), false
	for i := range texts {
		for _, document := range reports[i] {
			f.checkConfigMaps(document)
			problems[i], failed = append(problems[i], document.problems...), failed || document.failed()
		}
		slices.SortStableFunc(problems[i], compareProblems)
	}
	if failed {
		return nil, problems
	}
	return f, problems
}

// Empty reports whether f declares nothing.
func (f *File) Empty() bool { return len(f.Services)+len(f.Jobs)+len(f.Secrets)+len(f.Resources) == 0 }

// setState is what the checks of one document need to know of the earlier ones.
type setState struct {
	declared      map[[2]string]bool // by kind and name
	expandedBytes int                // that references to variables have added
}

func newSetState() *setState { return &setState{declared: map[[2]string]bool{}} }

// declare reports whether the name is new among those of its kind.
func (s *setState) declare(kind, name string) bool {
	key := [2]string{kind, name}
	isNew := !s.declared[key]
	s.declared[key] = true
	return isNew
}

// skippedKinds often accompany a service, and do not restrict access to it. Any other kind might,
// and is refused.
const skippedKinds = "Namespace ServiceAccount Role RoleBinding ClusterRole ClusterRoleBinding " +
	"HorizontalPodAutoscaler PodDisruptionBudget PodMonitor ServiceMonitor ImageStream " +
	"Broker Trigger Channel InMemoryChannel Subscription ApiServerSource KafkaSource PingSource"

// addDocument returns a report for the document, and for each of its items if it is a list.
func (f *File) addDocument(n *yaml.Node, set *setState) (reports []*report) {
	r := &report{lines: map[string]int{"": n.Line}, set: set}
	var header struct {
		APIVersion string      `yaml:"apiVersion"`
		Kind       string      `yaml:"kind"`
		Items      []yaml.Node `yaml:"items"`
		Metadata   yaml.Node   `yaml:"metadata"`
		Spec       yaml.Node   `yaml:"spec"`
	}
	err := n.Decode(&header)
	known := slices.IndexFunc(resourceKinds(), func(k *apikind.Kind) bool { return k.GetName() == header.Kind })
	switch kind, core := header.Kind, header.APIVersion == "v1"; {
	case err != nil || kind == "" || header.APIVersion == "":
		r.add(Invalid, "", "a manifest must be a mapping with the fields apiVersion and kind")
	case kind == "List" || kind == "ServiceList" || kind == "JobList" || kind == "WorkerPoolList":
		for _, item := range header.Items {
			reports = append(reports, f.addDocument(&item, set)...)
		}
	case kind == "Service" && (!core || hasKey(&header.Spec, "template")): // a v1 Service has no template
		f.addService(r, n)
	case kind == "Job" && !strings.HasPrefix(header.APIVersion, "batch/"):
		f.addJob(r, n)
	case kind == "WorkerPool":
		f.addPool(r, n)
	case (header.APIVersion == nativeAPIVersion || isGatewayAPI(header.APIVersion)) && known >= 0:
		f.addResourceDocument(r, n, resourceKinds()[known])
	case isGatewayAPI(header.APIVersion) && hasWord("Gateway GatewayClass ReferenceGrant", kind):
		r.add(NoEffect, "kind", "%s is skipped: routes attach to Fairlead's gateways, whose flags set their listeners and certificates", kind)
		checkSkippedGateway(r, n)
	case core && (kind == "Secret" || kind == "ConfigMap"):
		f.addSecret(r, n, kind == "ConfigMap")
	case hasWord(skippedKinds, kind):
		r.add(NoEffect, "kind", "%s has no equivalent, and is skipped", kind)
	case hasWord("Service DomainMapping ClusterDomainClaim Certificate ManagedCertificate", kind):
		if meta := (struct{ Name string }{}); kind == "Service" && header.Metadata.Decode(&meta) == nil {
			f.Skipped = append(f.Skipped, meta.Name)
		}
		r.add(NoEffect, "kind", "%s %s is skipped: services are reached through gateways; "+
			"to add a domain, list it in fairlead.hostNames", header.APIVersion, kind)
	case hasWord("PersistentVolumeClaim PersistentVolume StorageClass", kind):
		r.add(NoEffect, "kind", "%s is skipped: hosts provide storage with --volume CLAIM=DIR", kind)
	default:
		r.add(Unsupported, "kind", "%s %s is not supported; %s", header.APIVersion, kind, adviseOnKind(kind))
	}
	return append(reports, r)
}

// adviseOnKind says what to use in place of a kind that is not supported.
func adviseOnKind(kind string) string {
	var native []string
	for _, k := range apikind.All() {
		if routeType(k) == nil {
			native = append(native, k.GetName())
		}
	}
	all := slices.Concat(native, strings.Fields("Job WorkerPool Secret ConfigMap HTTPRoute GRPCRoute"))
	if similar := naming.Closest(kind, all); similar != "" && similar != kind {
		return "did you mean " + similar + "?"
	}
	return "use a Service of Knative, a Job or WorkerPool of Cloud Run, a Secret, a ConfigMap, an HTTPRoute, a GRPCRoute, " +
		"or one of these kinds of " + nativeAPIVersion + ": " + strings.Join(native, ", ")
}

// checkConfigMaps warns about the ConfigMaps that a document uses and the file lacks.
func (f *File) checkConfigMaps(r *report) {
	for _, use := range slices.Compact(r.configMapUses) {
		if _, ok := f.Secrets[use.secret]; !ok {
			r.add(Differs, use.path, "the ConfigMap is read from the secret %s, which applying the ConfigMap creates", use.secret)
		}
	}
}

func (f *File) addService(r *report, n *yaml.Node) {
	var doc serviceDocument
	if r.decode("", n, reflect.ValueOf(&doc).Elem()); r.failed() {
		return
	}
	r.checkName(doc.Metadata.Name)
	if _, hasTemplate := r.lines["spec.template"]; !hasTemplate {
		f.addSettings(r, doc)
		return
	}
	deployed := func(s *pb.ServiceSource) bool { return s.GetDeployed() != nil }
	if s := doc.Fairlead.settingsSpec; len(s.Endpoints) > 0 || len(s.Sources) > 0 && !slices.ContainsFunc(s.Sources, deployed) {
		r.add(Invalid, "fairlead", "a service with a template and other instances must list them all in sources, with {name: NAME, deployed: {}}")
	}
	s := convert(r, doc)
	if s.Visibility == service.Public {
		f.Opened = append(f.Opened, s.Name)
	}
	if f.Services = append(f.Services, s); !r.failed() {
		f.addResource(r, resourceMeta{Name: doc.Metadata.Name}, doc.Fairlead.settingsSpec.proto())
	}
}

// checkName refuses a name that another workload in the file has.
func (r *report) checkName(name string) {
	if !r.set.declare("workload", name) {
		r.add(Invalid, "metadata.name", "duplicate name %s; names must be unique across kinds and namespaces", name)
	}
}

func (f *File) addSecret(r *report, n *yaml.Node, isConfigMap bool) {
	var doc dataDocument
	if r.decode("", n, reflect.ValueOf(&doc).Elem()); r.failed() {
		return
	}
	values := workload.SecretValues{}
	read := func(field string, data map[string]string, encoded bool) {
		for key, text := range data {
			var err error
			if values[key] = []byte(text); encoded {
				values[key], err = base64.StdEncoding.DecodeString(text)
			}
			r.check(elementPath(field, key), err)
		}
	}
	read("data", doc.Data, !isConfigMap)
	read("binaryData", doc.BinaryData, true)
	read("stringData", doc.StringData, false)
	r.check("data", values.Validate())

	name := doc.Metadata.Name
	r.check("metadata.name", workload.CheckSecretName(name))
	if isConfigMap {
		name = rbac.ConfigMapPrefix + name
	}
	if _, duplicate := f.Secrets[name]; duplicate {
		r.add(Invalid, "metadata.name", "duplicate secret %s; names must be unique across namespaces", name)
	}
	f.Secrets[name] = Secret{cmp.Or(doc.Metadata.Namespace, service.DefaultNamespace), values}
}
