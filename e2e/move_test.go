//go:build cloud && slow

package e2e

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

const ledgerManifest = `apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: ledger}
fairlead:
  ports: [{name: http, port: 80, protocol: http}]
  health: {check: {kind: http, path: /check}}
  exposure: {}
  sourceRollout: {canary: [30], stepDuration: 5s, minRequests: 40, warmUp: 1s}
  sources:
`

func TestSources_MoveFromVMsToPodsToHosts(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r, backends := newMixedRegion(t, newKubeRegion), map[string][]backend{}
	r.k.AddService("default", "ledger", 8080)
	for i := range 2 {
		backends["vms"] = append(backends["vms"], r.startBackend("vms", fmt.Sprintf("10.1.0.%d:8000", i+1)))
		for version, failEvery := range map[string]string{"pods": "0", "faulty": "2"} {
			pod := r.k.AddPod(kubetest.PodSpec{Name: fmt.Sprint(version, i), App: "ledger", Labels: map[string]string{"version": version}, NoServer: true})
			backends[version] = append(backends[version], r.startBackend(version, pod.Address(), "FAIL_EVERY="+failEvery))
		}
	}
	apply := func(sources ...string) result {
		file := filepath.Join(r.data, "ledger.yaml")
		r.require(os.WriteFile(file, []byte(ledgerManifest+"    - "+strings.Join(sources, "\n    - ")), 0o600))
		out := r.run("apply", "-f", file)
		t.Logf("apply %v: exit %d\n%s", sources, out.code, out.all())
		return out
	}
	mustApply := func(sources ...string) {
		t.Helper()
		if apply(sources...).code != 0 {
			t.FailNow()
		}
	}
	vms := func(weight int) string {
		return fmt.Sprintf(`{name: vms, weight: %d, static: {endpoints: ["10.1.0.1:8000", "10.1.0.2:8000"]}}`, weight)
	}
	pods := func(version string, weight int) string {
		return fmt.Sprintf("{name: %s, weight: %d, kubernetes: {source: prod-1, namespace: default, service: ledger, labels: {version: %[1]s}}}", version, weight)
	}
	mustApply(vms(100), pods("pods", 0), pods("faulty", 0))
	var routes []route
	for _, c := range []testClient{r.gatewayClient(), r.envoyClient("ledger"), r.traefikClient()} {
		routes = append(routes, c.to("ledger"))
		c.to("ledger").waitFor(t, http.StatusOK, "vms")
	}
	// underLoad calls f, and then checks that only the revision `to` serves. It returns the loads.
	underLoad := func(to string, f func()) (loads []*load) {
		for _, route := range routes {
			loads = append(loads, route.startLoad(t))
		}
		f()
		for i, l := range loads {
			l.waitMore(40)
			after := routes[i].startLoad(t)
			after.waitMore(40)
			if seen := slices.Collect(maps.Keys(after.finish())); !slices.Equal(seen, []string{to}) {
				t.Errorf("%v is served by %v, want %s", routes[i], seen, to)
			}
			l.stop()
			l.wg.Wait()
		}
		return loads
	}
	stop := func(source string) {
		// Traefik acknowledges nothing, so no command can wait for it to apply a change.
		eventually(t, "Traefik has left "+source, func() bool {
			l := routes[2].startLoad(t)
			l.waitMore(20)
			_, used := l.finish()[source]
			return !used
		})
		for _, b := range backends[source] {
			b.process.signal(syscall.SIGTERM)
		}
	}

	r.awaitHealthy("ledger", "faulty")
	underLoad("vms", func() {
		if apply(vms(0), pods("pods", 0), pods("faulty", 100)).code != 1 {
			t.Fatal("the move to the faulty pods was not rolled back")
		}
		r.awaitOutput("ReleaseRolledBack", "alerts")
	})
	r.awaitHealthy("ledger", "pods")
	for _, l := range underLoad("ledger-00001", func() {
		t.Log(r.must("traffic", "ledger", "pods=100").all())
		stop("vms")
		mustApply(pods("pods", 100), "{name: hosts, weight: 0, deployed: {}}")
		r.must("deploy", "ledger", "--instances", "2", "--", testapp, "-graceful")
		if out := apply(pods("pods", 0), "{name: hosts, weight: 100, deployed: {}}"); out.code != 0 || !strings.Contains(out.stdout, "step 30%") {
			t.Fatal("the move to the hosts failed, or had no canary")
		}
		stop("pods")
		mustApply("{name: hosts, weight: 100, deployed: {}}")
	}) {
		if seen := l.finish(); len(seen) != 3 {
			t.Errorf("a client was served by %v, want VMs, pods and hosts", seen)
		}
	}
	t.Log(r.must("status", "ledger").stdout)
}
