package process

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// ReasonCommandNotFound is the reason of the error for a command that is not in the search path.
const ReasonCommandNotFound = "CommandNotFound"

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
// the format of $PATH, skipping the files that user cannot run. A nil user is the host's own.
func FindCommand(name, workDir, searchPath string, user *syscall.Credential) (string, error) {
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
		if _, err := os.Stat(file); err != nil {
			continue // like a shell, also skip a directory that cannot be searched
		}
		err := checkExecutable(file)
		if err == nil && user != nil && !mayExecute(user, file) {
			err = fmt.Errorf("the service's user (ID %d) has no access to it: %w", user.Uid, syscall.EACCES)
		}
		if err == nil && filepath.IsAbs(file) {
			return file, nil
		}
		if err != nil && firstErr == nil {
			firstErr = errcode.New(errcode.Invalid, "", "cannot run %s: %w", file, err)
		}
	}
	if firstErr != nil {
		return "", firstErr
	}
	return "", errcode.New(errcode.Invalid, "to run a file that is not in PATH, use a path such as ./NAME",
		"cannot find %q in PATH (%s)", name, strings.Join(filepath.SplitList(searchPath), ", ")).WithReason(ReasonCommandNotFound)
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

// mayExecute reports whether user may reach and run file, which can be a link.
func mayExecute(user *syscall.Credential, file string) bool {
	target, err := filepath.EvalSymlinks(file)
	for _, path := range []string{file, target} {
		for ; path != filepath.Dir(path); path = filepath.Dir(path) {
			if !hasExecuteBit(user, path) {
				return false
			}
		}
	}
	return err == nil
}

func hasExecuteBit(user *syscall.Credential, path string) bool {
	if _, err := syscall.Getxattr(path, "system.posix_acl_access", nil); err == nil {
		return true // the kernel evaluates the ACL when the command starts
	}
	var stat syscall.Stat_t
	switch {
	case syscall.Stat(path, &stat) != nil:
		return false
	case stat.Uid == user.Uid:
		return stat.Mode&syscall.S_IXUSR != 0
	case stat.Gid == user.Gid || slices.Contains(user.Groups, stat.Gid):
		return stat.Mode&syscall.S_IXGRP != 0
	}
	return stat.Mode&syscall.S_IXOTH != 0
}
