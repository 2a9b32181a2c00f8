package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// version is set at link time by scripts/build.sh. It is empty after a plain `go build` or `go install`.
var version string

// unknownVersion is reported by a binary that records neither a version nor a commit.
const unknownVersion = "dev"

func versionText() string {
	return fmt.Sprintf("fairlead %s %s %s/%s", binaryVersion(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

func binaryVersion() string {
	if version != "" {
		return version
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return unknownVersion
	}
	return recordedVersion(info)
}

// recordedVersion returns the tag that the go command recorded, or else the commit. Like `git describe`, it
// marks uncommitted changes with "-dirty".
func recordedVersion(info *debug.BuildInfo) string {
	var commit, dirty string
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			commit = fmt.Sprintf("%.12s", s.Value)
		case s.Key == "vcs.modified" && s.Value == "true":
			dirty = "-dirty"
		}
	}
	module := strings.TrimSuffix(info.Main.Version, "+dirty")
	isPseudoVersion := commit != "" && strings.HasSuffix(module, commit)
	switch {
	case strings.HasPrefix(module, "v") && !isPseudoVersion:
		return module + dirty
	case commit != "":
		return commit + dirty
	}
	return unknownVersion
}
