// Package project writes a Dockerfile for a directory that has none. It recognizes Node.js, Python, Go and Ruby projects and
// static sites by their files, and runs none of their code.
package project

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// Recipe says how to build a project.
type Recipe struct {
	// Name is the kind of project, such as "Django".
	Name       string
	Dockerfile string
	// Ignore lists the patterns of files that the image does not need.
	Ignore []string
	// ServesFiles is set if every file in the image is public.
	ServesFiles bool
}

// recognizers are tried in order. A project with a server in another language often has a package.json for its assets,
// so Node.js comes late.
var recognizers = []struct {
	markers []string
	recipe  func(*directory) (Recipe, error)
}{
	{[]string{"go.mod"}, goRecipe},
	{[]string{"requirements.txt", "pyproject.toml", "Pipfile", "manage.py"}, pythonRecipe},
	{[]string{"Gemfile"}, rubyRecipe},
	{[]string{"package.json"}, nodeRecipe},
	{[]string{"index.html", "public/index.html"}, staticRecipe},
}

// Recognize returns the recipe for the project in dir. Its errors say what to add.
func Recognize(dir string) (Recipe, error) {
	d := &directory{path: dir}
	var err error
	if d.procfile, err = ReadProcfile(dir); err != nil {
		return Recipe{}, err
	}
	var firstErr error
	for _, r := range recognizers {
		if !slices.ContainsFunc(r.markers, d.has) {
			continue
		}
		// A marker may belong to a tool, such as a Gemfile for a linter, so a later kind may still fit.
		recipe, err := r.recipe(d)
		if d.err != nil {
			return Recipe{}, d.err
		}
		if err == nil && (firstErr == nil || !recipe.ServesFiles) {
			recipe.Ignore = append([]string{".git", "**/.DS_Store"}, recipe.Ignore...)
			return recipe, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return Recipe{}, cmp.Or[error](firstErr, errcode.New(errcode.Invalid,
		"add a Dockerfile, or one of package.json, requirements.txt, pyproject.toml, go.mod, Gemfile and index.html",
		"%s has no Dockerfile, and is not a project that Fairlead recognizes", dir))
}

// directory reads a project's files. It keeps the first error, so that recipes can treat a file as present or absent.
type directory struct {
	path     string
	procfile Procfile
	err      error
}

// maxFileBytes limits the files that are read to recognize a project.
const maxFileBytes = 4 << 20

func (d *directory) has(name string) bool {
	info, err := os.Stat(filepath.Join(d.path, name))
	return err == nil && info.Mode().IsRegular()
}

// read returns the text of a file, or "" if there is none.
func (d *directory) read(name string) string {
	if !d.has(name) {
		return ""
	}
	text, err := readText(filepath.Join(d.path, name))
	d.err = cmp.Or(d.err, err)
	return text
}

func readText(path string) (string, error) {
	content, err := userfile.Read(path, maxFileBytes)
	if err != nil {
		return "", err
	}
	return userfile.Text(path, content)
}

// glob returns the matching names that need no quoting in a Dockerfile.
func (d *directory) glob(pattern string) []string {
	names, _ := fs.Glob(os.DirFS(d.path), pattern) // the patterns are constant
	return slices.DeleteFunc(names, func(name string) bool { return !plainPath.MatchString(name) })
}

var plainPath = regexp.MustCompile(`^\w[\w./-]*$`)

// find returns the first group of the first match of a regular expression, or "".
func find(pattern, text string) string {
	if m := regexp.MustCompile(pattern).FindStringSubmatch(text); m != nil {
		return m[1]
	}
	return ""
}

func noWebCommand(kind, advice string) error {
	return errcode.New(errcode.Invalid, advice+", or a Procfile with a line such as `web: COMMAND`",
		"this is a %s project, but nothing says how to start its server", kind)
}
