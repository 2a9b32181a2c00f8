package fsutil

import "os"

// MkdirExact is like [os.Mkdir], but ignores the umask. Other users must not be able to write to the
// parent directory.
func MkdirExact(path string, perm os.FileMode) error {
	if err := os.Mkdir(path, perm); err != nil {
		return err
	}
	return os.Chmod(path, perm)
}
