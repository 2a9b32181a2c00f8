//go:build unix

package sourcedir

import (
	"io/fs"
	"syscall"
)

// hardLinkID returns the identity of a file, if it has several names.
func hardLinkID(info fs.FileInfo) (fileID, bool) {
	stat := info.Sys().(*syscall.Stat_t)
	return fileID{uint64(stat.Dev), stat.Ino}, stat.Nlink > 1 //nolint:unconvert // its type depends on the system
}
