package process

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// FormatEnv formats env as sorted KEY=VALUE pairs.
func FormatEnv(env map[string]string) [][]byte {
	out := make([][]byte, 0, len(env))
	for _, k := range slices.Sorted(maps.Keys(env)) {
		out = append(out, []byte(k+"="+env[k]))
	}
	return out
}

// FindCommand returns the path of an executable. A name that contains a slash is resolved against
// workDir, where "" stands for an empty directory. Other names are looked up in searchPath, which has
// the format of $PATH.
func FindCommand(name, workDir, searchPath string) (string, error) {
	if name == "" {
		return "", errEmptyCommand
	}
	if strings.Contains(name, "/") {
		if !filepath.IsAbs(name) {
			if workDir == "" {
				return "", errcode.New(errcode.Invalid, "", "cannot run %s: %w", name, syscall.ENOENT)
			}
			name = filepath.Join(workDir, name)
		}
		if err := checkExecutable(name); err != nil {
			return "", errcode.New(errcode.Invalid, "", "cannot run %s: %w", name, err)
		}
		return name, nil
	}
	var firstErr error
	for _, d := range filepath.SplitList(searchPath) {
		file := filepath.Join(d, name)
		err := checkExecutable(file)
		if err == nil && filepath.IsAbs(file) {
			return file, nil
		}
		if err != nil && !os.IsNotExist(err) && firstErr == nil {
			firstErr = errcode.New(errcode.Invalid, "", "cannot run %s: %w", file, err)
		}
	}
	if firstErr != nil {
		return "", firstErr
	}
	return "", errcode.New(errcode.Invalid, "to run a file that is not in PATH, use a path such as ./NAME",
		"cannot find %q in PATH (%s)", name, strings.Join(filepath.SplitList(searchPath), ", "))
}

func checkExecutable(file string) error {
	st, err := os.Stat(file)
	switch {
	case err != nil:
		return err
	case st.IsDir():
		return fmt.Errorf("is a directory")
	case st.Mode()&0o111 == 0:
		return fmt.Errorf("file is not executable")
	default:
		return nil
	}
}
