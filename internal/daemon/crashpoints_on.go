//go:build crashpoints

package daemon

import (
	"os"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// withCrashPoints wraps the controller's dependencies to inject the errors, delays and crashes listed
// in the file named by FAIRLEAD_CRASHPOINTS.
func withCrashPoints(c controller.Config) controller.Config {
	path := os.Getenv("FAIRLEAD_CRASHPOINTS")
	if path == "" {
		return c
	}
	proc := crashpoints.NewRuleInjector(path).NewProcess(func() {
		if err := syscall.Kill(os.Getpid(), syscall.SIGKILL); err != nil {
			panic(err)
		}
		select {}
	})
	c.Store, c.Hosts, c.Gateways = proc.Store(c.Store), proc.Hosts(c.Hosts), proc.Gateways(c.Gateways)
	return c
}
