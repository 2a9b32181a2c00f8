package sourcedir

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/git-pkgs/gitignore"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// copyInstruction matches a COPY or ADD. Its groups are the flags, and the sources with the destination.
var copyInstruction = naming.LazyRegexp(`(?im)^[ \t]*(?:COPY|ADD)((?:[ \t]+--\S+)*)[ \t]+(.*)$`)

// CopiedCredentials returns the credentials in a build context that Git ignores, but that the Dockerfile would copy
// along with their directory. It also returns the file that can exclude or include them.
func CopiedCredentials(context, dockerfile string) (names []string, ignoreFile string, _ error) {
	instructions, err := os.ReadFile(dockerfile)
	if err != nil {
		return nil, "", err
	}
	copied := copiedDirs(string(instructions))
	ignore, ignoreFile := readDockerignore(context, dockerfile)
	err = walkCredentials(context, false, ignore, func(name string, kind fs.FileMode) {
		if isBelow(name, copied) && !includes(ignore, name, kind) {
			names = append(names, name)
		}
	})
	return names, ignoreFile, err
}

// copiedDirs returns the paths that a Dockerfile copies from its context.
func copiedDirs(dockerfile string) map[string]bool {
	dirs := map[string]bool{}
	joined := strings.NewReplacer("\\\r\n", " ", "\\\n", " ").Replace(dockerfile)
	for _, m := range copyInstruction().FindAllStringSubmatch(joined, -1) {
		words := strings.FieldsFunc(m[2], func(r rune) bool { return strings.ContainsRune(" \t\r[],\"", r) })
		if strings.Contains(m[1], "--from=") || len(words) == 0 {
			continue
		}
		for _, source := range words[:len(words)-1] {
			if path.Base(source) == "*" {
				source = path.Dir(source)
			}
			dirs[path.Join(".", source)] = true
		}
	}
	return dirs
}

func isBelow(name string, dirs map[string]bool) bool {
	for name != "." {
		name = path.Dir(name)
		if dirs[name] {
			return true
		}
	}
	return false
}

// readDockerignore returns the patterns that apply to a build, and their file. Unlike Git's, all begin at the top.
func readDockerignore(context, dockerfile string) (*gitignore.Matcher, string) {
	matcher, usual := gitignore.New(""), filepath.Join(context, ".dockerignore")
	for _, file := range []string{dockerfile + ".dockerignore", usual, filepath.Join(context, ".containerignore")} {
		text, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		for line := range strings.Lines(strings.TrimPrefix(string(text), "\ufeff")) {
			pattern, negated := strings.CutPrefix(strings.TrimSpace(line), "!")
			if pattern == "" || pattern[0] == '#' {
				continue
			}
			pattern = path.Join("/", pattern)
			if negated {
				pattern = "!" + pattern
			}
			matcher.AddPatterns([]byte(pattern), "")
		}
		return matcher, file
	}
	return matcher, usual
}
