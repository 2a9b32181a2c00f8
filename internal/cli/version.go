package cli

import (
	"fmt"
	"runtime"
)

// version is set at link time.
var version = "dev"

type programVersion struct {
	Version  string `json:"version"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

func currentVersion() programVersion {
	return programVersion{Version: version, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
}

func (v programVersion) String() string {
	return fmt.Sprintf("fairlead %s %s %s", v.Version, v.Go, v.Platform)
}
