package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const namespaceLabel = "fairlead.dev/namespace"

// Service is the state that a manifest requests. If its Traffic is unset, or both Instances and
// Autoscaling are, the service keeps the current values.
type Service struct {
	Name string
	service.Settings
	// Visibility takes the place of Settings.ClusterLocal, which depends on the deployed service too.
	Visibility service.Visibility
	Strategy   service.Strategy
	DependsOn  []string
	// InheritsSmokeTest is set if the template has the smoke test of the deployed service, because its file names none.
	InheritsSmokeTest bool
	// SourceDir or Executable is a local path to upload, as written in the manifest. At most one is set.
	SourceDir, Executable string
	// Build or ImageArchive is set instead if the image comes from this machine.
	Build        *Build
	ImageArchive string

	template      workload.Template
	zeroInstances bool // Instances is zero, rather than unset
	ownUsers      bool // the manifest requires a user namespace
	disablesMTLS  bool // fairlead.mtls is false, rather than unset
}

// Template returns the revision template, given the digest of the local program or image, if any.
func (s Service) Template(digest string) workload.Template {
	t := s.template
	t.Command, t.Env = slices.Clone(t.Command), maps.Clone(t.Env)
	switch {
	case s.UploadsImage():
		t.Container.Image = workload.UploadedImage(digest)
	case s.SourceDir != "":
		t.Source = digest
	case s.Executable != "":
		t.Command[0], t.Artifact = filepath.Base(s.Executable), digest
	}
	return t
}

// EditTemplate lets edit change the revision template.
func (s *Service) EditTemplate(edit func(*workload.Template)) { edit(&s.template) }

// Request returns the request that applies s over the deployed service, which is nil if there is
// none. digest is as for [Service.Template]. force asks for a new revision. Request fails if the
// deployed service is in another namespace, lacks a variable whose value s has [Redacted], or has
// different settings under the same revision name.
func (s Service) Request(deployed *fairleadv1.GetServiceResponse, digest string, force bool) (*fairleadv1.DeployRequest, error) {
	current := deployed.GetService()
	t := s.Template(s.assumeImage(digest, templatepb.TemplateFromProto(cmp.Or(deployed.GetLastSuccessful(), current).GetTemplate())))
	if current != nil {
		d := service.Desired{Service: s.Name, Deleted: current.GetDeleted(), Template: templatepb.TemplateFromProto(current.GetTemplate())}
		if err := d.CheckKind(t.Kind, "deploy"); err != nil {
			return nil, err
		}
	}
	if current.GetDeleted() {
		current = nil
	}
	if err := cmp.Or(s.checkNamespace(current), restoreRedacted(&t, current.GetTemplate())); err != nil {
		return nil, err
	}
	base := templatepb.TemplateFromProto(cmp.Or(deployed.GetLastSuccessful(), current).GetTemplate())
	if !force {
		t = withoutIdleSettings(t, base)
	}
	if err := base.CheckAliasReuse(t, force); err != nil {
		return nil, err
	}
	// As in Knative, an unchanged template keeps its image even if the tag has moved.
	if t.Equivalent(base) && !force {
		t = base
	} else if pending := templatepb.TemplateFromProto(current.GetTemplate()); t.Equivalent(pending) {
		t = t.WithSecretsOf(pending) // keeps their order
	}
	req := &fairleadv1.DeployRequest{
		Service: s.Name, ExpectedGeneration: deployed.GetService().GetGeneration(), Force: force,
		Template: templatepb.TemplateProto(t), Instances: wire.ClampInt32(s.Instances), HostNames: s.HostNames,
		Labels: s.Labels, Annotations: s.Annotations, SetTraffic: len(s.Traffic) > 0,
		Autoscaling: workloadpb.AutoscalingProto(s.Autoscaling), Strategy: workloadpb.StrategyProto(s.Strategy),
	}
	req.ClusterLocal = s.Visibility.Hides(current != nil && cmp.Or(deployed.GetLastSuccessful(), current).GetClusterLocal())
	req.Public, req.SetSmokeTest = s.Visibility == service.Public, !s.InheritsSmokeTest
	req.ZeroInstances, req.DependsOn = s.zeroInstances, s.DependsOn
	if deployed.GetService().GetDeleted() {
		req.ExpectedGeneration = 0 // the deletion may finish before the request arrives
	}
	for _, t := range s.Traffic {
		req.Traffic = append(req.Traffic, &fairleadv1.TrafficTarget{
			Revision: t.Revision, Percent: wire.ClampInt32(t.Percent), Tag: t.Tag,
		})
	}
	return req, nil
}

// Namespace returns the namespace of the manifest, or the default one.
func (s Service) Namespace() string {
	return cmp.Or(s.Labels[namespaceLabel], service.DefaultNamespace)
}

func (s Service) checkNamespace(current *fairleadv1.Service) error {
	have := cmp.Or(current.GetLabels()[namespaceLabel], service.DefaultNamespace)
	want := s.Namespace()
	if current == nil || have == want {
		return nil
	}
	hint := fmt.Sprintf("choose another name, or move the existing service: fairlead deploy %s --label %s=%s",
		s.Name, namespaceLabel, want)
	return errcode.New(errcode.Exists, hint, "the name is taken by a service in namespace %s", have)
}

// restoreRedacted replaces each [Redacted] value in t with the one that the same container has in current.
func restoreRedacted(t *workload.Template, current *fairleadv1.Template) error {
	deployed := maps.Collect(templatepb.TemplateFromProto(current).Containers())
	return t.EditContainers(func(container string, c *workload.Template) error {
		c.Env = maps.Clone(c.Env)
		for _, name := range slices.Sorted(maps.Keys(c.Env)) {
			if c.Env[name] != Redacted {
				continue
			}
			var ok bool
			if c.Env[name], ok = deployed[container].Env[name]; !ok {
				return errcode.New(errcode.Invalid, "fill in the value, or export the manifest with --show-env",
					"the value of %s is hidden, and there is no deployed value to keep", name)
			}
		}
		return nil
	})
}

// StateDefaults makes s state the defaults of the scaling and traffic that it omits, instead of keeping the deployed ones.
func (s *Service) StateDefaults() {
	if s.Instances == 0 && !s.zeroInstances && !s.Autoscaling.Enabled() {
		s.Instances = 1
	}
	if len(s.Traffic) == 0 && s.template.Kind != workload.PoolWorkload {
		s.Traffic = []service.Target{{Percent: 100}}
	}
}

// LiftRestrictions makes s end those restrictions of the deployed service, which may be nil, that its manifest omits.
// It returns their names, and those of the ones that the manifest ends explicitly. A region that requires mutual TLS keeps that.
func (s *Service) LiftRestrictions(deployed *fairleadv1.Service, regionRequiresMTLS bool) (lifted []string) {
	if deployed.GetDeleted() {
		return nil
	}
	if deployed.GetClusterLocal() && s.Visibility != service.ClusterLocal {
		s.Visibility, lifted = service.Public, append(lifted, "cluster-local visibility")
	}
	if deployed.GetTemplate().GetMtls() && !s.template.MTLS && !regionRequiresMTLS {
		s.disablesMTLS, lifted = true, append(lifted, "mutual TLS")
	}
	return lifted
}
