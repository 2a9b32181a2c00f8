package service

import (
	"slices"
	"strings"
	"testing"
)

func TestOneOff(t *testing.T) {
	digest := "sha256:" + strings.Repeat("0", 64)
	data, media := VolumeMount{Name: "data", Path: "/data"}, VolumeMount{Name: "media", Path: "/media", Shared: true}
	protected := VolumeMount{Name: "data", Path: "/data", ReadOnly: true}
	for name, tc := range map[string]struct{ from, want Template }{
		"an image keeps its entrypoint": {
			Template{MTLS: true, Container: Container{Image: "i", Args: []string{"serve"}, Port: 80}, Volumes: []VolumeMount{data, media}},
			Template{Container: Container{Image: "i", Args: []string{"./app", "up"}}, Volumes: []VolumeMount{protected, media}},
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
			Template{Command: []string{"./serve"}, Source: digest, ReleaseCommand: []string{"x"}, Handover: HandoverExclusive},
			Template{Command: []string{"./app", "up"}, Source: digest},
		},
	} {
		got, readOnly := tc.from.OneOff([]string{"./app", "up"}, true)
		if tc.want.Kind = JobWorkload; !got.Equal(tc.want) || got.Validate() != nil || slices.Contains(readOnly, "data") != (got.Volumes != nil) {
			t.Errorf("%s: got %+v with %v read-only (%v), want %+v", name, got, readOnly, got.Validate(), tc.want)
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

func TestNewReleaseRun_WritesOnlyVolumesThatNoInstanceWrites(t *testing.T) {
	next := Revision{Name: "web-00002", Template: Template{ReleaseCommand: []string{"x"}, Volumes: []VolumeMount{{Name: "data", Path: "/data"}}}}
	for name, tc := range map[string]struct {
		old      Revision
		readOnly bool
	}{
		"serving":    {Revision{Template: next.Template, Slots: []Slot{{}}}, true},
		"stopping":   {Revision{Template: next.Template, Leaving: []Slot{{}}}, true},
		"stopped":    {Revision{Template: next.Template}, false},
		"new volume": {Revision{Slots: []Slot{{}}}, false},
	} {
		s := &Snapshot{Revisions: []Doc[Revision]{{Value: tc.old}}}
		next.Release = s.NewReleaseRun(next, Slot{Host: "a"})
		if got := next.ReleaseAssignment().Template.Volumes[0].ReadOnly; got != tc.readOnly {
			t.Errorf("%s: read-only = %t", name, got)
		}
	}
}
