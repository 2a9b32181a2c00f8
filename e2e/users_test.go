//go:build slow

package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestUsers_TokensOnTwoReplicas(t *testing.T) {
	t.Parallel()
	shared := t.TempDir()
	args := []string{"--store", postgrestest.Start(t).URL, "--ca-dir", filepath.Join(shared, "ca"), "--bucket", filepath.Join(shared, "bucket")}
	args = append(args, "--secret-key-file", filepath.Join(shared, "secret.key"))
	standbyAPI := porttest.Free(t)
	c := newCluster(t, clusterOptions{controlArgs: args, otherControl: standbyAPI})
	standbyData := filepath.Join(c.data, "b")
	c.startCommand(exec.Command(fairlead, append([]string{"control", "--data", standbyData, "--api", standbyAPI, "--ops", porttest.Free(t)}, args...)...)).
		waitFor("this replica is a standby")
	addUser := func(name string, flags ...string) string {
		return strings.TrimSpace(c.must(append([]string{"auth", "add-user", name, "--quiet"}, flags...)...).stdout)
	}
	withToken := func(c *cluster, api, token string) workstation {
		return newWorkstation(c.fixture, "FAIRLEAD_API=https://"+api, "FAIRLEAD_TOKEN="+token)
	}

	ciToken := addUser("ci", "--role", "deployer", "--service", "pay-*")
	ci := withToken(c, standbyAPI, ciToken)
	ci.expect(0, "", c.deployArgs("pay-api")...)
	ci.expect(0, "pay-api-00001", "status", "pay-api") // forwarded to the leader
	ci.expect(2, "services.read", "status", "other")
	ci.expect(2, "users.manage", "get", "users")

	for name, tc := range map[string]struct {
		command func(id string) []string
		message string
	}{
		"revoked": {func(id string) []string { return []string{"auth", "token", "revoke", "revoked", id} }, "was revoked"},
		"removed": {func(string) []string { return []string{"delete", "user/removed", "--data", standbyData} }, "was removed"},
		"changed": {func(string) []string { return []string{"set", "user/changed", "grants={role: viewer}"} }, "have changed"},
	} {
		t.Run(name, func(t *testing.T) {
			token := addUser(name, "--role", "operator")
			var streams []*process
			for _, api := range []string{c.api, standbyAPI} {
				p := withToken(c.withT(t), api, token).start("", "logs", "-f", "pay-api")
				p.waitFor("==>")
				streams = append(streams, p)
			}
			c.withT(t).must(tc.command(strings.Split(token, ".")[1])...)
			for _, p := range streams {
				expectExit(p, 2, tc.message)
			}
		})
	}

	t.Run("rollout watch", func(t *testing.T) {
		c := c.withT(t)
		watch := withToken(c, standbyAPI, addUser("watcher", "--role", "deployer")).start("", "deploy", "stuck", "--", "sleep", "600")
		watch.waitFor("instances")
		c.must("delete", "user/watcher")
		expectExit(watch, 2, "was removed")
	})

	t.Run("CA rotation", func(t *testing.T) {
		c := c.withT(t)
		laptop := newWorkstation(c.fixture)
		expectExit(laptop.start(addUser("ann", "--role", "viewer"), "auth", "login", standbyAPI, "--token-stdin"), 0, "Logged in")
		c.must("cluster", "ca", "rotate")
		eventually(t, "the old root is retired", func() bool {
			laptop.expect(0, "ann", "auth", "whoami")
			return c.run("cluster", "ca", "retire").code == 0
		})
		laptop.expect(0, "pay-api", "get")
		withToken(c, c.api, ciToken).expect(0, "pay-api", "get")
	})

	c.control.kill()
	eventually(t, "the token works on the new leader", func() bool { return ci.start("", "status", "pay-api").wait() == nil })
}
