//go:build !unix

package fsutil

import "os"

// TryLock does nothing on systems without flock.
func TryLock(*os.File) error { return nil }
