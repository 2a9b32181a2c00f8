package manifest

import (
	"path/filepath"
	"slices"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/servicepb"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Command returns the program and its arguments.
func (d Service) Command() []string {
	c := d.Spec.Template.Spec.Containers[0]
	return slices.Concat(c.Command, c.Args)
}

// template says all of it: what the document leaves out has its default.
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
		if _, twice := t.Env[e.Name]; twice {
			return t, errcode.New(errcode.Invalid, "", "environment variable %s of service %s is given twice", e.Name, d.Metadata.Name)
		}
		if t.Env == nil {
			t.Env = map[string]string{} // :: name → value
		}
		t.Env[e.Name] = e.Value
	}
	return t, t.Check()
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
		Service: d.Metadata.Name, Template: servicepb.TemplateProto(t), Instances: wire.Int32(d.Fairlead.Instances),
		HostNames: d.Fairlead.HostNames, SetTraffic: len(d.Spec.Traffic) > 0,
	}
	for _, t := range d.Spec.Traffic {
		req.Traffic = append(req.Traffic, &fairleadv1.TrafficTarget{
			Revision: t.RevisionName, Percent: wire.Int32(t.Percent), Tag: t.Tag,
		})
	}
	return req, nil
}

// seconds converts n without overflow. Validation rejects values that are out of range.
func seconds(n int) time.Duration { return time.Duration(wire.Int32(n)) * time.Second }
