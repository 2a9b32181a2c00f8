package compose

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Keep gives one of a's workloads the deployed settings for which Compose has no field, unless its x-fairlead
// has them. A manifest would reset them. Until [UseImage], it assumes that the image is the deployed one.
// deployed may be nil, or describe a job.
func (a *Application) Keep(s *manifest.Service, deployed *pb.Service) error {
	if deployed == nil || deployed.GetDeleted() {
		s.EditTemplate(func(t *workload.Template) { *t = a.imageUses[s.Name].keepImage(s.Name, *t, workload.Template{}) })
		return nil
	}
	old, ext := templatepb.TemplateFromProto(deployed.GetTemplate()), a.extensions[s.Name]
	if old.Application != "" && old.Application != a.Name {
		return naming.Invalidf("rename the service, or choose another --app", "the name is taken by the application %s", old.Application)
	}
	keep := func(key string, restore func()) {
		if _, given := ext.Settings[key]; !given {
			restore()
		}
	}
	s.EditTemplate(func(t *workload.Template) {
		if t.Kind != old.Kind {
			return // the request reports that
		}
		*t = a.imageUses[s.Name].keepImage(s.Name, *t, old)
		if ext.PullSecret == nil && s.Build == nil {
			t.Container.PullSecret = old.Container.PullSecret
		}
		if ext.NodeSelector == nil {
			t.HostSelector = old.HostSelector
		}
		namespace := t.Kubernetes.Namespace
		t.Kubernetes = old.Kubernetes
		t.Kubernetes.Namespace = namespace
		manifest.KeepOmitted(t, old, ext.Settings)
		keep("release", func() { t.ReleaseCommand, t.ReleaseTimeout = old.ReleaseCommand, old.ReleaseTimeout })
		keep("smokeTest", func() {
			t.SmokeTest, t.SmokeTestTimeout, s.InheritsSmokeTest = old.SmokeTest, old.SmokeTestTimeout, true
		})
		keep("mtls", func() { t.MTLS = t.MTLS || old.MTLS })
		keep("drain", func() { t.Drain = old.Drain })
		if t.Queue = old.Queue; t.EffectiveProtocol() != old.EffectiveProtocol() {
			return
		}
		if ext.Timeout == nil {
			t.RequestTimeout = old.RequestTimeout
		}
		if ext.Concurrency == nil {
			t.Concurrency = old.Concurrency
		}
		keep("sessionAffinity", func() { t.SessionAffinity = old.SessionAffinity })
		keep("idempotent", func() { t.Idempotent = old.Idempotent })
		keep("hostNames", func() { s.HostNames = deployed.GetHostNames() })
		keep("rollout", func() { s.Strategy = workloadpb.StrategyFromProto(deployed.GetStrategy()) })
	})
	s.Labels, s.Annotations = deployed.GetLabels(), deployed.GetAnnotations()
	return nil
}
