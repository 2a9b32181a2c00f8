package workload

import (
	"strings"
	"testing"
)

func TestOneOff(t *testing.T) {
	digest := "sha256:" + strings.Repeat("0", 64)
	data, media := VolumeMount{Name: "data", Path: "/data"}, VolumeMount{Name: "media", Path: "/media", Shared: true}
	for name, tc := range map[string]struct{ from, want Template }{
		"an image keeps its entrypoint": {
			Template{MTLS: true, Container: Container{Image: "i", Args: []string{"serve"}, Port: 80}, Volumes: []VolumeMount{data, media}},
			Template{Container: Container{Image: "i", Args: []string{"./app", "up"}}, Volumes: []VolumeMount{data, media}},
		},
		"a replaced entrypoint": {
			Template{Command: []string{"serve"}, Container: Container{Image: "i", Args: []string{"-v"}}},
			Template{Command: []string{"./app", "up"}, Container: Container{Image: "i"}},
		},
		"the uploaded executable": {
			Template{Kind: PoolWorkload, Queue: "q", Command: []string{"app", "work"}, Artifact: digest},
			Template{Command: []string{"app", "up"}, Artifact: digest},
		},
		"a file in the source directory": {
			Template{Command: []string{"./serve"}, Source: digest, ReleaseCommand: []string{"x"}, SmokeTest: []string{"x"}, Handover: HandoverExclusive},
			Template{Command: []string{"./app", "up"}, Source: digest},
		},
	} {
		got := tc.from.OneOff([]string{"./app", "up"})
		if tc.want.Kind = JobWorkload; !got.Equal(tc.want) || got.Validate() != nil {
			t.Errorf("%s: got %+v (%v), want %+v", name, got, got.Validate(), tc.want)
		}
	}
}

func TestValidate_RejectsUnusableReleaseCommands(t *testing.T) {
	for name, bad := range map[string]Template{
		"job":              {Kind: JobWorkload, ReleaseCommand: []string{"x"}},
		"only a timeout":   {ReleaseTimeout: 1},
		"negative timeout": {ReleaseCommand: []string{"x"}, ReleaseTimeout: -1},
		"no program":       {ReleaseCommand: []string{""}},
		"not uploaded":     {ReleaseCommand: []string{"./migrate"}},
	} {
		if bad.Command = []string{"app"}; bad.Validate() == nil {
			t.Errorf("%s: the template is valid", name)
		}
	}
}
