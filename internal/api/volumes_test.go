package api

import (
	"testing"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestVolumes_RefusesASecondWriter(t *testing.T) {
	t.Parallel()
	type mount = workload.VolumeMount
	template := func(v mount) workload.Template {
		v.Path = "/data"
		digest := "sha256:0000000000000000000000000000000000000000000000000000000000000000"
		unread := workload.Container{Image: "db", Digest: digest, IgnoredVolumes: []string{"/"}} // no registry has it
		return workload.Template{Container: unread, Volumes: []mount{v}}
	}
	deploy := func(name string, v mount, edit func(*fairleadv1.DeployRequest)) func(*fixture) error {
		return func(w *fixture) error {
			m := &fairleadv1.DeployRequest{Service: name, Template: templatepb.TemplateProto(template(v))}
			if name == "db" {
				m.ExpectedGeneration, m.Force = 1, true
			}
			if edit != nil {
				edit(m)
			}
			_, err := w.deploy(m)
			return err
		}
	}
	scale := func(w *fixture) error {
		_, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "db", Instances: 2})
		return err
	}
	data, shared := mount{Name: "data", SubPath: "db"}, mount{Name: "data", SubPath: "db", Shared: true}
	retired := func(w *fixture) error {
		w.put(service.KindVolume.Name, "lost", service.Volume{Host: "h1"})
		w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1", Retired: true})
		return nil
	}
	two := func(m *fairleadv1.DeployRequest) { m.Instances = 2 }
	for name, tc := range map[string]struct {
		first, request func(*fixture) error
		ok             bool
	}{
		"redeploy":       {request: deploy("db", data, nil), ok: true},
		"two instances":  {request: deploy("db", data, two)},
		"two if shared":  {request: deploy("db", shared, two), ok: true},
		"scale":          {request: scale},
		"scale too soon": {first: deploy("db", shared, nil), request: scale},
		"autoscale": {request: deploy("db", data, func(m *fairleadv1.DeployRequest) {
			m.Autoscaling = workloadpb.AutoscalingProto(service.Autoscaling{Max: 2})
		})},
		"scale to zero": {request: deploy("db", data, func(m *fairleadv1.DeployRequest) {
			m.Autoscaling = workloadpb.AutoscalingProto(service.Autoscaling{Max: 1})
		}), ok: true},
		"no traffic": {request: deploy("db", data, func(m *fairleadv1.DeployRequest) { m.NoTraffic = true })},
		"slow start": {request: deploy("db", data, func(m *fairleadv1.DeployRequest) {
			m.Strategy = workloadpb.StrategyProto(service.Strategy{SlowStart: true})
		})},
		"tag on the old revision": {request: deploy("db", shared, func(m *fairleadv1.DeployRequest) {
			m.SetTraffic, m.Traffic = true, []*fairleadv1.TrafficTarget{{Percent: 100}, {Revision: "db-00001", Tag: "old"}}
		})},
		"another service":     {request: deploy("other", mount{Name: "data"}, nil)},
		"shared by only one":  {request: deploy("other", shared, nil)},
		"old revision serves": {first: deploy("db", mount{Name: "new"}, nil), request: deploy("other", data, nil)},
		"pool":                {request: deploy("other", data, func(m *fairleadv1.DeployRequest) { m.Template.Kind = "pool" })},
		"retired host":        {first: retired, request: deploy("other", mount{Name: "lost"}, nil)},
		"reader":              {request: deploy("other", mount{Name: "data", ReadOnly: true}, two), ok: true},
		"separate subpath":    {request: deploy("other", mount{Name: "data", SubPath: "db2"}, nil), ok: true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t, memory.Open(memory.Options{}))
			w.mustDeploy(&fairleadv1.DeployRequest{Service: "db", Template: templatepb.TemplateProto(template(data))})
			w.put(service.KindRevision.Name, "db-00001", service.Revision{
				Name: "db-00001", Service: "db", Number: 1, State: service.RevisionServing, Template: template(data),
			})
			w.put(service.KindCatalog.Name, "db", service.Catalog{
				Service: "db", Latest: "db-00001", ObservedGeneration: 1, Traffic: []service.TrafficShare{{Revision: "db-00001", Percent: 100}},
			})
			if tc.first != nil {
				if err := tc.first(w); err != nil {
					t.Fatal(err)
				}
			}
			before := w.dumpStore()
			switch err := tc.request(w); {
			case tc.ok && err != nil:
				t.Error(err)
			case !tc.ok && (connect.CodeOf(err) != connect.CodeInvalidArgument || w.dumpStore() != before):
				t.Errorf("error = %v, want a refusal that changes nothing", err)
			}
		})
	}
}
