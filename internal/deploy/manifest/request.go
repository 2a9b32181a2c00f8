package manifest

import (
	"path/filepath"
	"slices"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Command returns the program and its arguments.
func (d Service) Command() []string {
	c := d.Spec.Template.Spec.Containers[0]
	return slices.Concat(c.Command, c.Args)
}

// template builds the revision template. Omitted fields get their defaults, not the deployed values.
func (d Service) template(artifact string) (service.Template, error) {
	spec := d.Spec.Template.Spec
	c := spec.Containers[0]
	t := service.Template{
		Command: d.Command(), Dir: c.WorkingDir, ReadyPath: c.ReadinessProbe.HTTPGet.Path, User: d.Fairlead.User,
		Concurrency: spec.ContainerConcurrency, RequestTimeout: seconds(spec.TimeoutSeconds),
		Drain: time.Duration(d.Fairlead.Drain), ReadyTimeout: time.Duration(d.Fairlead.ReadyTimeout),
		Group: d.Fairlead.RequestGroup, Handover: d.Fairlead.Handover, Idempotent: d.Fairlead.Idempotent,
	}
	if artifact != "" {
		t.Command[0], t.Artifact = filepath.Base(t.Command[0]), artifact
	}
	for _, e := range c.Env {
		if _, dup := t.Env[e.Name]; dup {
			return t, errcode.New(errcode.Invalid, "", "duplicate environment variable %s in service %s", e.Name, d.Metadata.Name)
		}
		if t.Env == nil {
			t.Env = map[string]string{}
		}
		t.Env[e.Name] = e.Value
	}
	return t, t.Validate()
}

// Request returns the request that applies the manifest; the caller sets its ExpectedGeneration.
// artifact is the digest of the executable, or empty if the program is installed on the hosts.
// Traffic and the instance count are unchanged unless the manifest sets them.
func (d Service) Request(artifact string) (*fairleadv1.DeployRequest, error) {
	t, err := d.template(artifact)
	if err != nil {
		return nil, err
	}
	req := &fairleadv1.DeployRequest{
		Service: d.Metadata.Name, Template: servicepb.TemplateProto(t), Instances: wire.ClampInt32(d.Fairlead.Instances),
		HostNames: d.Fairlead.HostNames, SetTraffic: len(d.Spec.Traffic) > 0,
	}
	for _, t := range d.Spec.Traffic {
		req.Traffic = append(req.Traffic, &fairleadv1.TrafficTarget{
			Revision: t.RevisionName, Percent: wire.ClampInt32(t.Percent), Tag: t.Tag,
		})
	}
	return req, nil
}

// seconds converts n seconds to a Duration without overflow. Out-of-range values are rejected later.
func seconds(n int) time.Duration { return time.Duration(wire.ClampInt32(n)) * time.Second }
