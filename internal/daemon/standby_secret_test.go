//go:build integration

package daemon

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestStandby_SecretsExposuresAndACMESurviveFailover(t *testing.T) {
	t.Parallel()
	opts := options.ControlPlane{
		Store: postgrestest.Start(t).URL, CADir: tempDataDir(t), Bucket: tempDataDir(t), MinReady: 100 * time.Millisecond,
	}
	leaderData := tempDataDir(t)
	c := &authzCluster{t: t, data: tempDataDir(t), address: map[string]string{}}
	leader := run(t, controlRunner(opts), leaderData)
	c.address["leader"] = leader.waitFor(controlLine)[1]
	standby := run(t, controlRunner(opts), c.data)
	c.address["standby"] = standby.waitFor(controlLine)[1]
	var err error
	c.ca, err = identity.OpenCA(opts.CADir, identity.CAOptions{Shared: true})
	c.check(err)
	defer c.ca.Close()

	// The first secret creates the key on the leader, even if it is sent to the standby.
	value, file := bytes.Repeat([]byte{0, 0xff}, 40<<10), filepath.Join(t.TempDir(), "value")
	c.check(os.WriteFile(file, value, 0o600))
	c.cli("secret", "set", "page", "--from-file", file)
	key, err := os.ReadFile(filepath.Join(leaderData, fileSecretKey))
	c.check(err)
	deploy := []string{"deploy", "web", "--secret", "./index.html=page", "--", "python3", "-m", "http.server", "$(PORT)"}
	_, out, errs := fairlead(t, c.data, deploy...)
	wantContains(t, out+errs, "--secret-key-file")

	// A missing key must not look like a missing certificate, or gateways would order a new one.
	acme := c.client("gateway/acme")
	if got := acme.call("leader", "StoreItem", `{"key": "account", "value": "AAAA"}`); got != codes.OK {
		t.Fatalf("StoreItem = %v", got)
	}
	if got := acme.call("standby", "LoadItem", `{"key": "account"}`); got == codes.OK || got == codes.NotFound {
		t.Errorf("LoadItem without the key = %v", got)
	}

	static, _ := serveText(t, "static")
	c.cli("set", "pay", "endpoints="+static)
	c.cli("expose", "pay")

	c.check(os.WriteFile(filepath.Join(c.data, fileSecretKey), key, 0o600))
	c.check(leader.stop())
	standby.waitFor("this replica is now the leader")
	if got := acme.call("standby", "LoadItem", `{"key": "account"}`); got != codes.OK {
		t.Errorf("LoadItem after the failover = %v", got)
	}
	join := func(role string) options.Join {
		return options.Join{Name: role, Control: []string{c.address["standby"]}, Token: createToken(t, c.data, role)}
	}
	public := run(t, gatewayRunner(join("gateway")), tempDataDir(t)).waitFor(`requests http://([0-9.:]+)/`)[1]
	run(t, hostRunner(join("host")), tempDataDir(t)).waitFor("host is up")
	c.cli(deploy...)
	c.await("the secret is served", func() bool { return askGateway(t, public, "web.localhost") == string(value) })
	c.await("the exposed service is served", func() bool { return askGateway(t, public, "pay.localhost") == "static" })
	c.cli("delete", "web")
}
