//go:build integration

package e2e

import (
	"net/http"
	"syscall"
	"testing"
)

func TestNames_CallsSurviveDeploysAndRestarts(t *testing.T) {
	t.Parallel()
	c := &smallCluster{fixture: newFixture(t)}
	c.control = c.start("control", "--data", c.data, "--api", c.api, "--ops", c.ops, "--min-ready", "100ms")
	c.control.waitFor("control is up")
	c.gw, c.host = c.startGateway("--token", c.token("gateway")), c.startHost("--token", c.token("host"))
	c.must("deploy", "api", "--", testapp)
	api := route{c.deployCaller("web"), "api"}
	l := api.startLoad(t)
	l.waitMore(5)
	c.replaceAgent("h1", syscall.SIGTERM)
	l.waitMore(5)
	c.must("deploy", "api", "--mtls")
	api.waitFor(t, http.StatusOK, "api-00002")

	// The agent outlives its host, and the next host keeps it.
	agent := c.agentPID("h1")
	c.control.kill()
	c.host.kill()
	l.waitMore(5)
	c.host = c.startHost()
	l.waitMore(5)
	if l.finish(); c.agentPID("h1") != agent {
		t.Error("a restart of the host replaced its agent")
	}

	c.replaceAgent("h1", syscall.SIGKILL)
	api.waitFor(t, http.StatusOK, "api-00002")
}

// A database listens while it recovers from a crash, at the address that it had before.
func TestNames_CallsWaitUntilARestartedInstanceIsReady(t *testing.T) {
	t.Parallel()
	c := &smallCluster{fixture: newFixture(t)}
	c.control = c.start("control", "--data", c.data, "--api", c.api, "--ops", c.ops, "--min-ready", "100ms")
	c.control.waitFor("control is up")
	c.gw, c.host = c.startGateway("--token", c.token("gateway")), c.startHost("--token", c.token("host"))
	c.must("deploy", "db", "--ready-path", "/check", "--", testapp, "-slow-start", "2s", "-recovery", "1s")
	db := route{c.deployCaller("web"), "db"}
	db.waitFor(t, http.StatusOK, "db-00001")
	_, before := db.send(http.MethodGet)
	pid := c.status("db").Instances[0].Pid
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the instance is dead", func() bool { return !alive(pid) })
	if code, after := db.send(http.MethodGet); code != http.StatusOK || after == before {
		t.Errorf("a call during the restart got %d %q, want a response from the successor of %q", code, after, before)
	}
}
