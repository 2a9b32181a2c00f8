package cli

import (
	"fmt"
	"runtime"
)

// version is set at link time.
var version = "dev"

func versionText() string {
	return fmt.Sprintf("fairlead %s %s %s/%s", version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
