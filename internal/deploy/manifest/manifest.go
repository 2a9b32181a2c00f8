// Package manifest reads, writes and compares service manifests, which extend the format of Knative
// and Cloud Run. Every setting in a manifest is implemented, causes a warning, or is refused; a
// restriction on access is never merely a warning. docs/reference/manifest.md describes the format.
package manifest

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"io"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// File is the content of a manifest file.
type File struct {
	Services []Service // and worker pools
	Jobs     []Job
	// Integrations are in the order in which to apply them.
	Integrations []Integration
	// Secrets holds the file's Secret and ConfigMap objects, by secret name.
	Secrets map[string]Secret
}

// Secret is a Secret or ConfigMap object.
type Secret struct {
	Namespace string // never empty
	Values    service.SecretValues
}

// Parse parses and validates a stream of YAML or JSON documents. It returns their problems in order
// of appearance. If any is an error, the File is nil.
func Parse(text []byte) (*File, []Problem) {
	f := &File{Secrets: map[string]Secret{}}
	documents, err := splitDocuments(text)
	if err != nil {
		return nil, []Problem{{Reason: Invalid, Message: describeSyntaxError(err, text)}}
	}
	var reports []*report
	for _, n := range documents {
		reports = append(reports, f.addDocument(n)...)
	}
	var r report
	for _, document := range reports {
		f.checkConfigMaps(document)
		r.problems = append(r.problems, document.problems...)
	}
	if len(f.Services)+len(f.Jobs)+len(f.Secrets)+len(f.Integrations) == 0 && !r.failed() {
		r.add(Invalid, "", "the input contains no workloads or secrets")
	}
	slices.SortStableFunc(r.problems, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Path, b.Path))
	})
	if r.failed() {
		return nil, r.problems
	}
	return f, r.problems
}

// splitDocuments returns the non-empty documents of a YAML stream.
func splitDocuments(text []byte) (documents []*yaml.Node, err error) {
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var n yaml.Node
		if err := decoder.Decode(&n); errors.Is(err, io.EOF) {
			return documents, nil
		} else if err != nil {
			return nil, err
		}
		// A full decode rejects duplicate keys, and aliases that are cyclic or expand excessively.
		var value any
		if err := n.Decode(&value); err != nil {
			return nil, err
		}
		if value != nil {
			documents = append(documents, n.Content[0])
		}
	}
}

func describeSyntaxError(err error, text []byte) string {
	message := "invalid YAML: " + strings.Join(strings.Fields(strings.TrimPrefix(err.Error(), "yaml:")), " ")
	if bytes.Contains(text, []byte("{{")) {
		message += "; if the file is a template, render it first"
	}
	return message
}

// skippedKinds often accompany a service, and do not restrict access to it. Any other kind might,
// and is refused.
const skippedKinds = "Namespace ServiceAccount Role RoleBinding ClusterRole ClusterRoleBinding " +
	"HorizontalPodAutoscaler PodDisruptionBudget PodMonitor ServiceMonitor ImageStream " +
	"Broker Trigger Channel InMemoryChannel Subscription ApiServerSource KafkaSource PingSource"

// addDocument returns a report for the document, and for each of its items if it is a list.
func (f *File) addDocument(n *yaml.Node) (reports []*report) {
	r := &report{lines: map[string]int{"": n.Line}}
	var header struct {
		APIVersion string      `yaml:"apiVersion"`
		Kind       string      `yaml:"kind"`
		Items      []yaml.Node `yaml:"items"`
		Spec       yaml.Node   `yaml:"spec"`
	}
	err := n.Decode(&header)
	switch kind, core := header.Kind, header.APIVersion == "v1"; {
	case err != nil || kind == "" || header.APIVersion == "":
		r.add(Invalid, "", "a manifest must be a mapping with the fields apiVersion and kind")
	case kind == "List" || kind == "ServiceList" || kind == "JobList" || kind == "WorkerPoolList":
		for _, item := range header.Items {
			reports = append(reports, f.addDocument(&item)...)
		}
	case kind == "Service" && (!core || hasKey(&header.Spec, "template")): // a v1 Service has no template
		f.addService(r, n)
	case kind == "Job" && !strings.HasPrefix(header.APIVersion, "batch/"):
		f.addJob(r, n)
	case kind == "WorkerPool":
		f.addPool(r, n)
	case header.APIVersion == nativeAPIVersion && integrationIndex(kind) >= 0:
		f.addIntegration(r, n, integrationKinds[integrationIndex(kind)])
	case core && (kind == "Secret" || kind == "ConfigMap"):
		f.addSecret(r, n, kind == "ConfigMap")
	case hasWord(skippedKinds, kind):
		r.add(NoEffect, "kind", "%s has no equivalent, and is skipped", kind)
	case hasWord("Service DomainMapping ClusterDomainClaim Certificate ManagedCertificate", kind):
		r.add(NoEffect, "kind", "%s %s is skipped: services are reached through gateways; "+
			"to add a domain, list it in fairlead.hostNames", header.APIVersion, kind)
	case hasWord("PersistentVolumeClaim PersistentVolume StorageClass", kind):
		r.add(NoEffect, "kind", "%s is skipped: hosts provide storage with --volume CLAIM=DIR", kind)
	default:
		r.add(Unsupported, "kind", "%s %s is not supported; use a Service, Source, ExternalService, Sink, IdentityBinding, DisruptionBudget, Export or FailoverPolicy of %s, a Service of Knative, a Job or WorkerPool of Cloud Run, a Secret or a ConfigMap",
			header.APIVersion, kind, nativeAPIVersion)
	}
	return append(reports, r)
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
	f.checkName(r, doc.Metadata.Name)
	f.Services = append(f.Services, convert(r, doc))
}

// checkName refuses a name that another workload in the file has.
func (f *File) checkName(r *report, name string) {
	if slices.ContainsFunc(f.Services, func(s Service) bool { return s.Name == name }) ||
		slices.ContainsFunc(f.Jobs, func(j Job) bool { return j.Name == name }) {
		r.add(Invalid, "metadata.name", "duplicate name %s; names must be unique across kinds and namespaces", name)
	}
}

// configMapPrefix turns the name of a ConfigMap into the name of the secret that stores it.
const configMapPrefix = "configmap."

func (f *File) addSecret(r *report, n *yaml.Node, isConfigMap bool) {
	var doc dataDocument
	if r.decode("", n, reflect.ValueOf(&doc).Elem()); r.failed() {
		return
	}
	values := service.SecretValues{}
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
	r.check("metadata.name", service.CheckSecretName(name))
	if isConfigMap {
		name = configMapPrefix + name
	}
	if _, duplicate := f.Secrets[name]; duplicate {
		r.add(Invalid, "metadata.name", "duplicate secret %s; names must be unique across namespaces", name)
	}
	f.Secrets[name] = Secret{cmp.Or(doc.Metadata.Namespace, service.DefaultNamespace), values}
}
