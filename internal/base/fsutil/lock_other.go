//go:build !unix

package fsutil

import "os"

// flock does nothing on systems without advisory locks.
func flock(*os.File, bool, bool) error { return nil }
