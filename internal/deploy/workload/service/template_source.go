package service

import (
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// Artifacts returns the digests of the uploads that t needs: its executable and its source directory.
func (t Template) Artifacts() []string {
	return slices.DeleteFunc([]string{t.Artifact, t.Source}, func(d string) bool { return d == "" })
}

// SourceCommand returns the path of the program within the source directory, or "" if the program
// comes from elsewhere.
func (t Template) SourceCommand() string {
	if t.Source == "" || t.Artifact != "" || len(t.Command) == 0 {
		return ""
	}
	if program := t.Command[0]; strings.Contains(program, "/") && !path.IsAbs(program) {
		return path.Join(t.Dir, program)
	}
	return ""
}

func (t Template) checkSource() error {
	switch program := t.SourceCommand(); {
	case t.Source == "":
		return nil
	case t.IsContainer():
		return naming.Invalidf("use either --source or --image",
			"a revision cannot have both a source directory and an image")
	case t.Dir != "" && !filepath.IsLocal(t.Dir):
		return naming.Invalidf("use a path relative to the source directory, or clear it with --dir ''",
			"working directory %q is outside the source directory", t.Dir)
	case program != "" && !filepath.IsLocal(program):
		return naming.Invalidf("", "command %q is outside the source directory", t.Command[0])
	}
	return CheckDigest(t.Source)
}
