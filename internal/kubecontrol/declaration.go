package kubecontrol

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// forceAnnotation stands for `apply --yes`.
const forceAnnotation = "fairlead.dev/force"

// toolDomains have the labels and annotations with which tools track an object. They are no part of its manifest.
var toolDomains = []string{"kubectl.kubernetes.io", "argocd.argoproj.io", "meta.helm.sh", "kustomize.toolkit.fluxcd.io", "helm.toolkit.fluxcd.io"}

// declaration is a custom resource, read as a manifest.
type declaration struct {
	*manifest.File
	kind, name string
	text       []byte
	force      bool
	warnings   []string
}

func (k *customKind) declaration(object *unstructured.Unstructured) (*declaration, error) {
	d := &declaration{kind: k.Name, name: object.GetName(), force: object.GetAnnotations()[forceAnnotation] == "true"}
	var err error
	if d.text, err = json.Marshal(k.manifestOf(object)); err != nil {
		return nil, err
	}
	file, problems := manifest.ParseAll([][]byte{d.text}, func(int, *manifest.File) {})
	var errors []string
	for _, p := range problems[0] {
		if text := strings.TrimPrefix(p.Path+": "+p.Message, ": "); p.IsError() {
			errors = append(errors, text)
		} else {
			d.warnings = append(d.warnings, text)
		}
	}
	if d.File = file; file == nil {
		return nil, invalidf("", "%s", strings.Join(errors, "; "))
	}
	if w := d.workload(); w != nil && (w.UploadsImage() || w.SourceDir+w.Executable != "") {
		return nil, invalidf("name an image in a registry", "a custom resource cannot upload or build a program")
	}
	return d, nil
}

func (k *customKind) manifestOf(object *unstructured.Unstructured) map[string]any {
	own := func(m map[string]string) map[string]string {
		maps.DeleteFunc(m, func(key, _ string) bool {
			domain, _, _ := strings.Cut(key, "/")
			return key == forceAnnotation || slices.Contains(toolDomains, domain)
		})
		return m
	}
	metadata := map[string]any{"name": object.GetName()}
	if k.isWorkload() {
		metadata["namespace"] = object.GetNamespace()
	}
	for field, values := range map[string]map[string]string{"labels": own(object.GetLabels()), "annotations": own(object.GetAnnotations())} {
		if len(values) > 0 {
			metadata[field] = values
		}
	}
	document := maps.Clone(object.Object)
	document["metadata"] = metadata
	delete(document, "status")
	return document
}

// workload returns the service, pool or job that d deploys, or nil.
func (d *declaration) workload() *manifest.Service {
	switch {
	case len(d.Services) > 0:
		return &d.Services[0]
	case len(d.Jobs) > 0:
		return &d.Jobs[0].Service
	}
	return nil
}

func (d *declaration) attachments() []workload.Attachment {
	if w := d.workload(); w != nil {
		return w.Template("").Attachments()
	}
	return nil
}

// names returns its own name, and those of the secrets, volumes and queues that it uses.
func (d *declaration) names() []string {
	names := []string{d.name}
	for _, a := range d.attachments() {
		names = append(names, strings.TrimPrefix(a.Name, rbac.ConfigMapPrefix))
	}
	return names
}

// request returns what applies d, and whether Fairlead has it at all. Like `apply`, it keeps a restriction on access
// that the manifest merely omits.
func (d *declaration) request(ctx context.Context, api *client) (req *pb.ApplyResourcesRequest, exists bool, err error) {
	req = &pb.ApplyResourcesRequest{Resources: d.Resources, OpenedServices: d.Opened, Force: d.force}
	switch {
	case len(d.Services) > 0:
		s := &d.Services[0]
		deployed, err := api.services.GetService(ctx, &pb.GetServiceRequest{Service: d.name})
		if err = ignoreNotFound(err); err != nil {
			return nil, false, err
		}
		s.StateDefaults()
		if err := complete(ctx, api, s, cmp.Or(deployed.GetLastSuccessful(), deployed.GetService())); err != nil {
			return nil, false, err
		}
		deploy, err := s.Request(deployed, "", false)
		req.Deploys = append(req.Deploys, deploy)
		return req, deployed != nil && !deployed.GetService().GetDeleted(), asRefusal(err)
	case len(d.Jobs) > 0:
		j := &d.Jobs[0]
		deployed, err := api.jobs.GetJob(ctx, &pb.GetJobRequest{Job: d.name})
		if err = ignoreNotFound(err); err != nil {
			return nil, false, err
		}
		if err := complete(ctx, api, &j.Service, &pb.Service{Template: deployed.GetJob().GetSpec().GetTemplate()}); err != nil {
			return nil, false, err
		}
		deploy, err := j.Request(deployed.GetJob(), "", false)
		req.Jobs = append(req.Jobs, deploy)
		return req, deployed != nil && !deployed.GetJob().GetDeleting(), asRefusal(err)
	}
	stored, err := api.get(ctx, d.kind, d.name)
	return req, stored != nil, err
}

// complete gives a workload the runtime and the mutual TLS that it inherits. deployed may be nil.
func complete(ctx context.Context, api *client, s *manifest.Service, deployed *pb.Service) error {
	runtime := deployed.GetTemplate().GetRuntime()
	if deployed.GetTemplate() == nil || deployed.GetDeleted() {
		region, err := api.get(ctx, "DefaultRuntime", apikind.Singleton)
		if err != nil {
			return err
		}
		runtime = region.GetDefaultRuntime().GetRuntime()
	}
	s.EditTemplate(func(t *workload.Template) { t.Runtime = cmp.Or(t.Runtime, runtime, workload.RuntimeHosts) })
	s.KeepMTLS(deployed)
	return asRefusal(s.CheckRuntime())
}

// asRefusal marks an error about a manifest.
func asRefusal(err error) error {
	if err == nil || isRefusal(err) {
		return err
	}
	return invalidf("", "%w", err)
}
