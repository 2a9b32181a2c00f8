//go:build slow

package e2e

import (
	"math"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/resolver"
)

func TestEvacuation_ZoneUnderLoad(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t, "--zones", "a,b,c")
	w := c.fixture
	w.must("deploy", "web", "--instances", "3", "--", testapp)
	w.must("deploy", "api", "--instances", "3", "--", testapp)
	c.setPolicy("web", "ramp: {seconds: 0}")
	identity := filepath.Join(w.data, "caller")
	w.must("identity", "caller", "batch", "--out", identity)
	client, err := resolver.Open(t.Context(), resolver.Config{
		StateDir: t.TempDir(), Services: []string{"web"}, Servers: []string{w.api}, IdentityDir: identity, Zone: "a",
	})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	gateway := route{w.gateway, "web.localhost"}
	gateway.waitFor(t, http.StatusOK, "")
	envoy := c.startClients([]clientKind{envoyDelta})[0].route
	load := w.startLoad("web", "/", 2)

	// checkShares measures zone a's share of the requests from the gateway and Envoy, which usually send a
	// third there, and from a resolver that usually sends all of them.
	checkShares := func(percent int) {
		t.Helper()
		eventually(t, "clients have acknowledged the step", func() bool {
			all := query[pb.GetFailoverStatusResponse](w, "region", "failover", "status").GetEvacuations()
			return len(all) == 0 || int(all[0].GetAdmitPercent()) == percent && all[0].GetWaitingFor().GetReason() != "Acknowledgements"
		})
		const n = 1500
		gatewayCounts, envoyCounts := gateway.count(t, n), envoy.count(t, n)
		var viaGateway, viaEnvoy, viaResolver int
		for _, x := range query[pb.ListInstancesResponse](w, "instances", "web").GetInstances() {
			if x.GetZone() == "a" {
				viaGateway += gatewayCounts[x.GetId()]
				viaEnvoy += envoyCounts[x.GetId()]
			}
		}
		for range n {
			p, err := client.Pick("web")
			if err != nil {
				t.Fatal(err)
			}
			if p.Endpoint().Zone == "a" {
				viaResolver++
			}
			p.Done(resolver.Unknown)
		}
		t.Logf("at %d%%, zone a received %d of %d requests from the gateway, %d from Envoy and %d from the resolver", percent, viaGateway, n, viaEnvoy, viaResolver)
		for _, x := range []struct{ got, usual int }{{viaGateway, n / 3}, {viaEnvoy, n / 3}, {viaResolver, n}} {
			got, want := float64(x.got), float64(x.usual*percent)/100
			if percent < 100 && got > want+5*math.Sqrt(want) || got < want/3 {
				t.Errorf("at %d%%, zone a received %v requests, want about %v", percent, got, want)
			}
		}
	}
	refuse := func(command string) {
		t.Helper()
		if got := w.run(strings.Fields(command)...); got.code != 2 {
			t.Errorf("%s exited with %d, want 2: %s", command, got.code, got.all())
		}
	}

	w.must("region", "failover", "start", "--zone", "a", "--reason", "power maintenance", "--wait")
	checkShares(0)
	for command, want := range map[string]string{"instances web": "a (evacuated)", "explain web": "power maintenance", "cluster audit list": "StartFailover"} {
		if out := w.must(strings.Fields(command)...).stdout; !strings.Contains(out, want) {
			t.Errorf("%s does not show %q:\n%s", command, want, out)
		}
	}
	refuse("region failover start --zone x --reason test")
	refuse("region failover confirm --zone a")

	// A rollout finishes and moves its service out of the zone.
	w.must("deploy", "api", "--force")
	for _, x := range query[pb.ListInstancesResponse](w, "instances", "api").GetInstances() {
		if x.GetZone() == "a" && strings.HasPrefix(x.GetId(), "api-00002") {
			t.Errorf("%s was placed in the evacuated zone", x.GetId())
		}
	}

	for _, percent := range []int{10, 25, 50} {
		t.Log(w.must("region", "failover", "restore", "--zone", "a", "--steps", strconv.Itoa(percent), "--step-interval", "1s", "--wait").stdout)
		checkShares(percent)
	}
	t.Log(w.must("region", "failover", "status").stdout)
	w.must("region", "failover", "confirm")
	eventually(t, "the resolver has the full weights", func() bool {
		got, err := client.Resolve("web")
		for _, e := range got.View.Endpoints {
			if e.Capped {
				return false
			}
		}
		return err == nil
	})
	checkShares(100)
	load.finish()
}
