package manifest

import (
	"slices"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestParse_LocalImage(t *testing.T) {
	for _, tc := range []struct {
		container, fields string
		problems          []Reason
	}{
		{"", "build: {}", nil},
		{"args: [serve]", "build: {context: app, dockerfile: app/File, target: web, args: {A: b}}", nil},
		{"", "imageArchive: app.tar", nil},
		{"image: web", "build: {}", []Reason{NoEffect}},
		{"", "build: {}, imageArchive: app.tar", []Reason{Invalid}},
		{"", "build: {}, source: .", []Reason{Invalid}},
		{"", "build: {context: 'https://example.com/app.git'}", []Reason{Unsupported}},
	} {
		pod := "{spec: {containers: [{" + tc.container + "}]}}"
		for kind, template := range map[string]string{"Service": pod, "WorkerPool": pod, "Job": "{spec: {template: " + pod + "}}"} {
			f, problems := parseOne([]byte("{apiVersion: fairlead.dev/v1, kind: " + kind + ", metadata: {name: web}, " +
				"spec: {template: " + template + "}, fairlead: {" + tc.fields + "}}"))
			if !slices.EqualFunc(problems, tc.problems, func(p Problem, want Reason) bool { return p.Reason == want }) {
				t.Errorf("%s with %s: problems = %v, want %v", kind, tc.fields, problems, tc.problems)
			}
			if f == nil {
				continue
			}
			for _, j := range f.Jobs {
				f.Services = append(f.Services, j.Service)
			}
			if s := f.Services[0]; !s.UploadsImage() || !s.Template("").Container.IsUploaded() {
				t.Errorf("%s with %s: got %+v", kind, tc.fields, s)
			}
		}
	}
}

func TestRequest_KeepsUploadedImageUntilAnotherIsBuilt(t *testing.T) {
	s := mustParse(t, "{apiVersion: fairlead.dev/v1, kind: Service, metadata: {name: web}, "+
		"spec: {template: {spec: {containers: [{}]}}}, fairlead: {build: {}}}").Services[0]
	old, built := "sha256:"+strings.Repeat("a", 64), "sha256:"+strings.Repeat("b", 64)
	deployed := &fairleadv1.GetServiceResponse{Service: &fairleadv1.Service{Template: &fairleadv1.Template{
		Container: &fairleadv1.Container{Image: workload.UploadedImage(old), Digest: old, Blobs: []string{built}},
	}}}
	for digest, want := range map[string]string{"": old, old: old, built: built} {
		req, err := s.Request(deployed, digest, false)
		if c := req.GetTemplate().GetContainer(); err != nil || c.GetImage() != workload.UploadedImage(want) || (len(c.GetBlobs()) > 0) != (want == old) {
			t.Errorf("digest %q: got %v, %v", digest, c, err)
		}
	}
}
