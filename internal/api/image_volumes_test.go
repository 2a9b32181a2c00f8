//go:build integration

package api

import (
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestDeploy_RefusesToLoseAnImagesVolume(t *testing.T) {
	t.Parallel()
	registry := imagetest.StartRegistry(t)
	plain := registry.Push(t, "web:1", imagetest.Image(t, imagetest.Config{}))
	db := registry.Push(t, "db:1", imagetest.Image(t, imagetest.Config{Volumes: map[string]struct{}{"/data": {}}}))
	mounted := []*pb.VolumeMount{{Name: "data", Path: "/data"}}
	for name, c := range map[string]struct {
		template *pb.Template
		refused  bool
	}{
		"by tag":    {&pb.Template{Container: &pb.Container{Image: db.Image}}, true},
		"by digest": {&pb.Template{Container: &pb.Container{Image: db.Image, Digest: db.Digest}}, true},
		"a sidecar": {&pb.Template{Container: &pb.Container{Image: plain.Image}, Sidecars: []*pb.Sidecar{{Name: "db", Container: &pb.Container{Image: db.Image}}}}, true},
		"mounted":   {&pb.Template{Container: &pb.Container{Image: db.Image}, Volumes: mounted}, false},
		"ignored":   {&pb.Template{Container: &pb.Container{Image: db.Image, IgnoredVolumes: []string{"/data"}}}, false},
		"no VOLUME": {&pb.Template{Container: &pb.Container{Image: plain.Image}}, false},
	} {
		w := newFixture(t, memory.Open(memory.Options{}))
		_, serviceErr := w.deploy(&pb.DeployRequest{Service: "db", Template: c.template})
		w = newFixture(t, memory.Open(memory.Options{}))
		spec := job.Spec{Template: templatepb.TemplateFromProto(c.template)}
		_, _, jobErr := w.api.deps.writer.DeployJob(w.ctx, desired.Request{Service: "db"}, spec)
		for kind, err := range map[string]error{"service": serviceErr, "job": jobErr} {
			if (err != nil) != c.refused || err != nil && !strings.Contains(err.Error(), "VOLUME /data") {
				t.Errorf("%s, as a %s: error = %v, want refused = %t", name, kind, err, c.refused)
			}
		}
	}
}
