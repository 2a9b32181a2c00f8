package unixsock

import (
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// maxSocketPath is the longest Unix socket path that the kernel accepts, in bytes.
const maxSocketPath = 107

// ShortPath returns an equivalent socket path within the kernel's 107-byte limit, using a descriptor
// of the parent directory if necessary. The result is valid until release is called.
func ShortPath(path string) (short string, release func(), err error) {
	if len(path) <= maxSocketPath {
		return path, func() {}, nil
	}
	fd, err := unix.Open(filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", nil, fmt.Errorf("cannot open the directory of socket %s: %w", path, err)
	}
	release = func() { _ = unix.Close(fd) }
	return fmt.Sprintf("/proc/self/fd/%d/%s", fd, filepath.Base(path)), release, nil
}
