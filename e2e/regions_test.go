//go:build slow && privileged

package e2e

import (
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// finishShiftBack confirms the region's shift-back as soon as that is allowed.
func (r *region) finishShiftBack() {
	r.t.Helper()
	eventually(r.t, "the shift-back can be confirmed", func() bool { return r.run("region", "failover", "confirm", "--region", r.name).code == 0 })
}

func TestRegions_PartitionFailsNoRequest(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w := newWorld(t)
	eu := w.eu
	clients := eu.startClients()

	t.Log("an isolated region restarts, deploys and resolves")
	w.isolate(eu)
	eu.waitPeers("disconnected", "disconnected")
	eu.control.kill()
	eu.startControl()
	eu.must("deploy", "web", "--env", "RELEASE=2")
	if out := eu.must("resolve", "web", "--region", "us").stdout; !strings.Contains(out, "eligible") {
		t.Errorf("the last view from us was lost:\n%s", out)
	}
	if r := eu.run("region", "failover", "start", "--region", "eu", "--reason", "test"); r.code == 0 {
		t.Errorf("an isolated region was evacuated:\n%s", r.all())
	}
	clients.waitServedBy(eu)
	clients.checkNoFailures(t)
	w.heal()
	w.waitConnected()

	t.Log("an evacuated region uses the next peer, and then its own instances")
	eu.must("region", "failover", "start", "--region", "eu", "--reason", "test", "--no-wait")
	clients.waitServedBy(w.us)
	for name, c := range map[string]struct {
		partition func()
		server    *region
	}{
		"one-way, outbound": {func() { w.drop([2]*region{eu, w.us}) }, w.ap},
		"one-way, inbound":  {func() { w.drop([2]*region{w.us, eu}) }, w.ap},
		"full":              {func() { w.isolate(eu) }, eu},
	} {
		t.Log(name)
		c.partition()
		clients.waitServedBy(c.server)
		w.heal()
		clients.waitServedBy(w.us)
		clients.checkNoFailures(t)
	}

	t.Log("flapping")
	for _, d := range []time.Duration{300, 3000, 1000, 2000, 500} {
		w.isolate(eu)
		time.Sleep(d * time.Millisecond)
		w.heal()
		time.Sleep(time.Second)
	}
	clients.waitServedBy(w.us)
	clients.checkNoFailures(t)

	t.Log("a whole region is lost")
	w.isolate(w.us)
	killStrays(t, w.us.data)
	clients.waitServedBy(w.ap)
	clients.checkNoFailures(t)
}

func TestRegions_SignalMovesTrafficWithoutControlPlanes(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w := newWorld(t)
	eu := w.eu
	clients := eu.startClients()
	servedByName := w.startCallsByName()
	servedByName("eu")
	for _, r := range w.regions() {
		r.control.kill()
	}
	signal := func(args ...string) result {
		return eu.run(append(append([]string{"region", "failover"}, args...), "--signal-key", w.signalKey)...)
	}
	for _, c := range []struct {
		off    string
		server *region
	}{{"eu", w.us}, {"us", w.ap}} {
		if r := signal("start", "--region", c.off, "--reason", "test"); r.code != 0 {
			t.Fatalf("cannot turn off %s: %s", c.off, r.all())
		}
		clients.waitServedBy(c.server)
		servedByName(c.server.name)
	}
	if r := signal("start", "--region", "ap", "--reason", "test"); r.code == 0 {
		t.Errorf("the last region was turned off:\n%s", r.all())
	}
	clients.checkNoFailures(t)

	t.Log("a gateway keeps the signal and its peers across a restart")
	w.ap.gateway.signal(syscall.SIGTERM)
	w.ap.gateway.wait()
	w.ap.startGateway()
	clients.waitServedBy(w.ap)
	clients.checkNoFailures(t)

	t.Log("traffic returns in steps, although the control plane missed the evacuation")
	if r := signal("restore", "--region", "eu"); r.code != 0 {
		t.Fatal(r.all())
	}
	for _, r := range w.regions() {
		r.startControl()
	}
	eventually(t, "the shift-back awaits confirmation", func() bool {
		return strings.Contains(eu.run("region", "failover", "status").stdout, "fairlead region failover confirm")
	})
	for client, served := range clients.sample(400) { // 50%, with a margin of five standard deviations
		if served["eu"] < 150 || served["eu"] > 250 || served["us"] > 0 {
			t.Errorf("%s: requests by region = %v, want half in eu and half in ap", client, served)
		}
	}
	eu.finishShiftBack()
	clients.waitServedBy(eu)
	clients.checkNoFailures(t)
}

func TestRegions_SpillAndReconcile(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w := newWorld(t)
	eu, us := w.eu, w.us
	clients := eu.startClients()

	t.Log("both sides change during a partition")
	w.isolate(us)
	us.must("delete", "export/web")
	us.must("region", "failover", "start", "--region", "ap", "--reason", "unreachable", "--no-wait")
	w.heal()
	ids := map[string]string{} // by item
	eventually(t, "eu lists both differences", func() bool {
		var m pb.DiffPeerResponse
		r := eu.run("region", "peer", "diff", "us", "-o", "json")
		_ = protojson.Unmarshal([]byte(r.stdout), &m) // there is no output until us has reported
		clear(ids)
		for _, d := range m.GetDifferences() {
			ids[d.GetItem()] = d.GetId()
		}
		return r.code == 1 && ids["import/web"] != "" && ids["failover/ap"] != ""
	})
	eu.must("region", "peer", "reconcile", "us", ids["import/web"], "--keep", "peer", "--reason", "us no longer offers web")
	eu.must("region", "peer", "reconcile", "us", ids["failover/ap"], "--keep", "local", "--reason", "ap was reachable from here")
	eu.must("region", "peer", "diff", "us")
	if out := eu.must("cluster", "audit", "list", "-o", "json").stdout; !strings.Contains(out, "us/import/web") || !strings.Contains(out, "ap was reachable from here") {
		t.Errorf("the audit log lacks the choices:\n%s", out)
	}
	clients.checkNoFailures(t)

	t.Log("eu loses its only host")
	stopInstances := func(r *region) {
		instances := r.status("web").Instances
		r.host.kill()
		for i := range slices.Values(instances) {
			syscall.Kill(i.Pid, syscall.SIGKILL)
		}
	}
	stopInstances(eu)
	clients.waitServedBy(w.ap)

	t.Log("with no instances anywhere, requests fail instead of bouncing between regions")
	stopInstances(w.ap)
	route{eu.ip + ":8080", "web.localhost"}.waitFor(t, http.StatusServiceUnavailable, "")
}
