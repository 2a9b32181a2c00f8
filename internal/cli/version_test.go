package cli

import (
	"runtime/debug"
	"testing"
)

func TestRecordedVersion(t *testing.T) {
	const commit, pseudo = "f538a5bd0123456789abcdef0123456789abcdef", "v0.0.0-20270101000000-f538a5bd0123"
	for _, tt := range []struct{ name, module, revision, modified, want string }{
		{"a clone", pseudo, commit, "false", "f538a5bd0123"},
		{"a clone with changes", pseudo + "+dirty", commit, "true", "f538a5bd0123-dirty"},
		{"a clone at a tag", "v0.2.0", commit, "false", "v0.2.0"},
		{"a tag with changes", "v0.2.0+dirty", commit, "true", "v0.2.0-dirty"},
		{"a clone without a module version", "(devel)", commit, "false", "f538a5bd0123"},
		{"a downloaded release", "v0.2.0", "", "", "v0.2.0"},
		{"a downloaded commit", pseudo, "", "", pseudo},
		{"a source archive", "(devel)", "", "", "dev"},
	} {
		info := &debug.BuildInfo{Main: debug.Module{Version: tt.module}}
		if tt.revision != "" {
			info.Settings = []debug.BuildSetting{{Key: "vcs.revision", Value: tt.revision}, {Key: "vcs.modified", Value: tt.modified}}
		}
		if got := recordedVersion(info); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
