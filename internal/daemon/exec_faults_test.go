//go:build slow

package daemon

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// TestExec_EndsWithHostOrLeader runs its commands through a standby.
func TestExec_EndsWithHostOrLeader(t *testing.T) {
	t.Parallel()
	opts := options.ControlPlane{Store: postgrestest.Start(t).URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	leader, data, hostData := run(t, controlRunner(opts), tempDataDir(t)), tempDataDir(t), tempDataDir(t)
	api := leader.waitFor(controlLine)[1]
	run(t, controlRunner(opts), data).waitFor(controlLine)
	startHost := func(flags ...string) *child {
		host := spawn(t, append([]string{"host", "--name", "h", "--data", hostData, "--control", api, "--ops", anyPort, "--log-level", "info"}, flags...)...)
		host.waitFor("host is up")
		return host
	}
	host := startHost("--token", createToken(t, data, "host"))
	mustRun(t, data, "deploy", "worker", "--pool", "--", "sleep", "700")
	interrupt := func(fault func()) {
		ends := []func(){startStalled(t, data, "", "exec"), startStalled(t, data, "", "run")}
		fault()
		for _, wantEnd := range ends {
			wantEnd()
		}
	}
	onlyWorkerRemains := func() bool {
		shims, _ := filepath.Glob(filepath.Join(hostData, "host", "h", "shims", "*"))
		return len(shims) == 1
	}

	interrupt(func() { host.signal(syscall.SIGKILL) })
	host.exitCode()
	host = startHost()
	noError(t, pollUntil(t.Context(), onlyWorkerRemains))
	waitForOutput(t, data, "adopted", "exec", "worker", "--", "echo", "adopted")

	interrupt(func() { noError(t, leader.stop()) })
	noError(t, pollUntil(t.Context(), onlyWorkerRemains))
	host.signal(os.Interrupt)
	host.exitCode()
}
