package cgroup

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

func TestDetectUnified_PicksHighestUsableCgroup(t *testing.T) {
	const all = "cpuset cpu memory pids"
	for name, c := range map[string]struct {
		files map[string]string // a cgroup without cgroup.procs stands for one that is not writable
		want  string
	}{
		"root": {map[string]string{"cgroup.controllers": all, "cgroup.procs": "1"}, "fairlead"},
		"delegated": {map[string]string{
			"cgroup.controllers": all, "user/cgroup.controllers": all, "user/cgroup.type": "domain", "user/cgroup.procs": "",
		}, "user/fairlead"},
		"missing controller": {map[string]string{"cgroup.controllers": "memory pids", "cgroup.procs": ""}, ""},
		"has processes":      {map[string]string{"cgroup.controllers": all, "cgroup.type": "domain", "cgroup.procs": "1"}, ""},
	} {
		root, tree := t.TempDir(), fstest.MapFS{}
		for path, text := range c.files {
			tree[path] = &fstest.MapFile{Data: []byte(text)}
		}
		if err := os.CopyFS(root, tree); err != nil {
			t.Fatal(err)
		}
		h, err := detectUnified(root, "/user/app")
		if (err != nil) != (c.want == "") || err == nil && h.parents[0] != filepath.Join(root, c.want) {
			t.Errorf("%s: got %v, %v; want %q", name, h, err, c.want)
		}
	}
}
