//go:build slow

package e2e

import "testing"

func TestHost_StopsItsInstancesWhenRevoked(t *testing.T) {
	t.Parallel()
	c := newSmallCluster(t)
	c.must("deploy", "web", "--", testapp)
	pid := c.status("web").Instances[0].Pid
	c.must("identity", "revoke", "host/h1")
	eventually(t, "the instance stops", func() bool { return !alive(pid) })
}
