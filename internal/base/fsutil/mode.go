package fsutil

import (
	"io/fs"
	"runtime"
)

// HasPermissionBits is false on Windows, where a file's mode shows neither who may read the file nor
// whether it is executable.
const HasPermissionBits = runtime.GOOS != "windows"

// OpenToOthers reports whether mode is known to give access to users other than the owner.
func OpenToOthers(mode fs.FileMode) bool { return HasPermissionBits && mode&0o077 != 0 }
