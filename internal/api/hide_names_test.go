package api

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volumedata"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestHideUsers_RefusalsAboutAVolume(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	template := workload.Template{
		Container: workload.Container{Image: "db", Digest: "sha256:" + strings.Repeat("0", 64), IgnoredVolumes: []string{"/"}},
		Volumes:   []workload.VolumeMount{{Name: "pay-data", Path: "/data"}},
	}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "auditor", Template: templatepb.TemplateProto(template)})
	w.put(service.KindRevision.Name, "auditor-00001", service.Revision{
		Name: "auditor-00001", Service: "auditor", State: service.RevisionServing, Template: template, Slots: []service.Slot{{Host: "h1"}},
	})
	cluster := &service.ClusterState{Observer: volumeOnHost{host: "h1"}, Hosts: map[string]fleet.HostState{"h1": {Connected: true}, "h2": {Connected: true}}}
	volumes := &volumedata.Manager{Store: w.st, Cluster: func() *service.ClusterState { return cluster }}

	refusals := map[string]error{}
	_, _, refusals["second writer"] = w.api.deps.writer.DeployJob(w.ctx, desired.Request{Service: "pay-job"}, job.Spec{Template: template})
	_, refusals["move"] = volumes.Import(w.ctx, &fairleadv1.ImportVolumeRequest{Volume: "pay-data", Host: "h2", Force: true}, strings.NewReader(""))
	_, refusals["delete"] = volumes.DeleteVolume(w.ctx, &fairleadv1.DeleteVolumeRequest{Volume: "pay-data"})

	for name, refusal := range refusals {
		refuse := authorizer{store: w.api.deps.Store}.WrapStreamingHandler(func(context.Context, connect.StreamingHandlerConn) error { return refusal })
		for _, tc := range []struct {
			grant rbac.Grant
			named bool
		}{{payDeployer, false}, {rbac.Grant{Role: rbac.Deployer}, true}} {
			err := refuse(asUser(w.ctx, tc.grant), logStream{})
			text := fmt.Sprint(err, "; ", errcode.HintOf(err))
			if !errcode.HasReason(err, desired.ReasonVolumeInUse) || strings.Contains(text, "auditor") != tc.named {
				t.Errorf("%s, as %v: %s; want the other workload named = %t", name, tc.grant, text, tc.named)
			}
		}
	}
}

// volumeOnHost is a cluster in which every volume is on one host.
type volumeOnHost struct {
	service.ReportsOnly
	host string
}

func (v volumeOnHost) Volume(string) service.Volume {
	return service.Volume{Host: v.host, Managed: true}
}
