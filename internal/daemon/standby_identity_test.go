//go:build integration

package daemon

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres/postgrestest"
)

func TestStandby_ForwardsPrincipalAndEnforcesRevocation(t *testing.T) {
	plane := options.ControlPlane{Store: postgrestest.Start(t).URL, CADir: folder(t), Bucket: folder(t)}
	c := &authzCluster{t: t, data: folder(t), address: map[string]string{}}
	c.address["leader"] = run(t, controlOn(plane), folder(t)).waitFor(controlLine)[1]
	c.address["standby"] = run(t, controlOn(plane), c.data).waitFor(controlLine)[1]
	var err error
	c.authority, err = identity.OpenCA(plane.CADir, identity.CAOptions{Shared: true})
	c.check(err)
	defer c.authority.Close()

	alice, host := c.client("operator/alice"), c.client("host/old")
	c.await("the host is retired through the standby", func() bool {
		host.open("leader", "Attach", ownHello, `{"leaving": {"stopped": true}}`).wait()
		return alice.call("standby", "RetireHost", `{"name": "old"}`) == codes.OK
	})
	if list := c.cli("identity", "list"); !strings.Contains(list, "alice") {
		t.Errorf("the retirement is not attributed to alice:\n%s", list)
	}

	owner := "operator/" + operatorName()
	c.cli("identity", "revoke", owner)
	for _, subject := range []string{"host/old", owner} {
		client := c.client(subject)
		for listener := range c.address {
			c.await(fmt.Sprintf("the %s denies %s", listener, subject), func() bool {
				return client.call(listener, "Renew", `{}`) == codes.PermissionDenied
			})
		}
	}
	c.cli("hosts") // requests on the standby's local socket are still forwarded
}
