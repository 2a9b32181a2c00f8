//go:build integration && slow

package daemon

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestStandby_DefaultDenySurvivesFailover(t *testing.T) {
	opts := options.ControlPlane{Store: postgrestest.Start(t).URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	c := &authzCluster{t: t, data: tempDataDir(t), address: map[string]string{}}
	leader := run(t, controlRunner(opts), tempDataDir(t))
	leader.waitFor(controlLine)
	standby := run(t, controlRunner(opts), c.data)
	c.address["standby"] = standby.waitFor(controlLine)[1]
	standby.waitFor("this replica is a standby")
	var err error
	c.ca, err = identity.OpenCA(opts.CADir, identity.CAOptions{Shared: true})
	c.check(err)
	defer c.ca.Close()
	batch := c.client("caller/batch")
	resolve := func(name string) codes.Code { return batch.call("standby", "Resolve", `{"service": "`+name+`"}`) }
	concealed := func() bool {
		return resolve("pay") == codes.PermissionDenied && resolve("absent") == codes.PermissionDenied
	}

	c.cli("set", "pay", "endpoints=127.0.0.1:9")
	c.await("the service is published", func() bool { return resolve("pay") == codes.OK })
	c.cli("set", "default-access", "mode=report")
	c.await("the standby shows the leader's report", func() bool {
		return resolve("pay") == codes.OK && strings.Contains(c.cli("status", "default-access"), "set pay policy.allowedCallers+=caller/batch")
	})
	c.cli("set", "default-access", "mode=deny", "--force")
	c.await("the leader denies the caller", concealed)
	stopRoles(t, leader)
	c.await("the new leader denies the caller", concealed)
	c.cli("set", "pay", "policy.allowedCallers+=caller/batch")
	c.await("the caller is allowed", func() bool { return resolve("pay") == codes.OK })
}
