package fsutil

import "golang.org/x/sys/unix"

// OnReadOnlyMount reports whether path exists on a file system that is mounted read-only.
func OnReadOnlyMount(path string) bool {
	var mount unix.Statfs_t
	return unix.Statfs(path, &mount) == nil && mount.Flags&unix.ST_RDONLY != 0
}
