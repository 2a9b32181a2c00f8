package fsutil

import "path/filepath"

// ResolveLinks follows the symbolic links in the part of an absolute path that exists.
func ResolveLinks(name string) string {
	if resolved, err := filepath.EvalSymlinks(name); err == nil || name == filepath.Dir(name) {
		return resolved
	}
	return filepath.Join(ResolveLinks(filepath.Dir(name)), filepath.Base(name))
}

// IsWithin reports whether path is dir or is below it.
func IsWithin(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}
