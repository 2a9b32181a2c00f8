package workload

import (
	"cmp"
	"testing"
)

func TestTemplate_RefusesMountsOverRuntimeDirectories(t *testing.T) {
	for target, allowed := range map[string]bool{
		"/dev": false, "/dev/null": false, "/dev/shm/../pts": false, "//proc/sys": false, "/a/../sys/": false,
		"/dev/shm": true, "/devices": true, "/data/proc": true,
	} {
		for kind, tmpl := range map[string]Template{
			"empty directory":     {Container: Container{EmptyDirs: []string{target}}},
			"read-only directory": {Container: Container{ReadOnlyDirs: []string{target}}},
			"volume":              {Volumes: []VolumeMount{{Name: "v", Path: target}}},
			"secret":              {Secrets: []SecretRef{{Name: "s", Path: target}}},
		} {
			tmpl.Container.Image = "app"
			if err := cmp.Or(tmpl.checkContainer(), tmpl.checkSecrets()); (err == nil) != allowed {
				t.Errorf("%s at %s: error = %v", kind, target, err)
			}
		}
	}
}

func TestCheckVolumeName_RefusesPaths(t *testing.T) {
	for name, allowed := range map[string]bool{
		"data": true, "a..b": true, "nfs:/": true, "nfs:/a/b": true,
		"a/../b": false, "a/../..": false, "a/./b": false, "a//b": false, "a/": false, "nfs:/a/../b": false, "a/../b:/": false,
	} {
		if err := CheckVolumeName(name); (err == nil) != allowed {
			t.Errorf("%s: error = %v", name, err)
		}
	}
}
