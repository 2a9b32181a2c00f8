//go:build integration

package daemon

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestStandby_PortForward(t *testing.T) {
	t.Parallel()
	opts := options.ControlPlane{Store: postgrestest.Start(t).URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	leader, data := run(t, controlRunner(opts), tempDataDir(t)), tempDataDir(t)
	leader.waitFor(controlLine)
	run(t, controlRunner(opts), data).waitFor(controlLine)
	mustRun(t, data, "set", "db", "endpoints="+serveGreeting(t, "db"))
	waitForOutput(t, data, "127.0.0.1", "resolve", "db")
	for _, c := range []struct {
		token string
		end   func()
	}{
		{addUser(t, data, "admin", "--role", "admin"), func() { mustRun(t, data, "delete", "user/admin") }},
		{"", func() { noError(t, leader.stop()) }},
	} {
		_, address := portForward(t, data, c.token, "db", "0")
		wantEcho(t, address, "db")
		open, _, err := greet(t, address)
		noError(t, err)
		c.end()
		wantReset(t, open)
	}
}
