package sourcedir

import (
	"io/fs"
	"os"
	"path/filepath"

	"github.com/git-pkgs/gitignore"
)

// Credentials returns the likely credentials in a project that Git ignores. With tracked, it also returns the others, which
// a build may need.
func Credentials(dir string, tracked bool) ([]string, error) {
	var names []string
	err := walkCredentials(dir, tracked, gitignore.New(""), func(name string, _ fs.FileMode) { names = append(names, name) })
	return names, err
}

// walkCredentials calls visit for each of the [Credentials] that ignore does not match.
func walkCredentials(dir string, tracked bool, ignore *gitignore.Matcher, visit func(name string, kind fs.FileMode)) error {
	root, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	finder := newCredentialFinder(root)
	finder.enter("")
	return fs.WalkDir(os.DirFS(root), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return nil // the builder reports a directory that it needs
		}
		switch kind := e.Type(); {
		case e.Name() == ".git", packageDir().MatchString(e.Name()), ignore.MatchPath(name, e.IsDir()):
		case (tracked || finder.gitPattern(name, kind) != "") && finder.isCredential(name, kind):
			visit(name, kind)
		case e.IsDir():
			finder.enter(name)
			return nil
		}
		if e.IsDir() {
			return fs.SkipDir
		}
		return nil
	})
}
