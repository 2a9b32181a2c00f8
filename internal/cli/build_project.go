package cli

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/cli/project"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
)

// generateDockerfile gives s the Dockerfile and the ignore file of its project. They are kept outside the project, at a path
// that stays the same, so that the builder reuses its layers.
func (s *imageSource) generateDockerfile() error {
	recipe, ignored, err := recognizeProject(s.build.Context)
	if err != nil {
		return err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return errcode.New(errcode.Invalid, "set HOME, or run `fairlead init`", "cannot write a Dockerfile: %w", err)
	}
	dir := filepath.Join(cache, "fairlead", "projects", fmt.Sprintf("%.8x", sha256.Sum256([]byte(s.build.Context))))
	dockerfile := filepath.Join(dir, "Dockerfile")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot write a Dockerfile: %w", err)
	}
	s.projectKind, s.build.Dockerfile = recipe.Name, dockerfile
	return cmp.Or(fsutil.WriteFile(dockerfile, []byte(recipe.Dockerfile)), fsutil.WriteFile(dockerfile+".dockerignore", []byte(ignored)))
}

// recognizeProject returns the recipe for dir, and the text of its ignore file. That leaves out credentials. It ends with
// the project's own, which can therefore include them again.
func recognizeProject(dir string) (_ project.Recipe, ignored string, _ error) {
	recipe, err := project.Recognize(dir)
	if err != nil {
		return recipe, "", err
	}
	credentials, err := sourcedir.Credentials(dir, recipe.ServesFiles)
	if err != nil {
		return recipe, "", err
	}
	lines := recipe.Ignore
	for _, name := range credentials {
		lines = append(lines, literalPattern.Replace(name))
	}
	var own string
	if file := filepath.Join(dir, ".dockerignore"); fileExists(file) {
		own, err = userfile.ReadText(file)
	}
	return recipe, strings.Join(lines, "\n") + "\n" + own, err
}

// literalPattern makes a line of an ignore file that matches a name. It may also match a few others.
var literalPattern = strings.NewReplacer("[", "?", `\`, "?", "!", "?", "#", "?", " ", "?", "\n", "?", "\r", "?")

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

type initCmd struct {
	Dir string `arg:"" optional:"" default:"." help:"Directory of the project. Default: the current one."`
}

func (cmd *initCmd) Run(c *invocation) error {
	dir, err := filepath.Abs(cmd.Dir)
	if err != nil {
		return err
	}
	switch b, err := (image.Build{Context: dir}).Check(); {
	case err == nil:
		return errcode.New(errcode.Exists, "to start again, delete it", "%s already exists; nothing was changed", b.Dockerfile)
	case !errcode.HasReason(err, image.ReasonNoDockerfile):
		return err
	}
	recipe, ignored, err := recognizeProject(dir)
	if err != nil {
		return err
	}
	for _, f := range []struct{ name, text string }{{".dockerignore", ignored}, {"Dockerfile", recipe.Dockerfile}} {
		if err := os.WriteFile(filepath.Join(dir, f.name), []byte(f.text), 0o644); err != nil {
			return err
		}
	}
	c.out.line("Wrote Dockerfile and .dockerignore for a %s project. `fairlead deploy NAME --build %s` now uses them.", recipe.Name, sanitize(cmd.Dir))
	return nil
}
