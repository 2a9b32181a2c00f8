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
