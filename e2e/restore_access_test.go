//go:build slow

package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// laterRestrictions is a region that was backed up, and then made stricter.
type laterRestrictions struct {
	*cluster
	restore          []string
	demoted, removed workstation
}

func newLaterRestrictions(t *testing.T) laterRestrictions {
	p, b := newCluster(t, clusterOptions{}), newBackupFiles(t)
	r := laterRestrictions{cluster: p, restore: []string{"cluster", "restore", b.file, "--identity-file", b.identity}}
	admin := func(name string) workstation {
		token := strings.TrimSpace(p.must("auth", "add-user", name, "--role", "admin", "--quiet").stdout)
		return newWorkstation(p.fixture, "FAIRLEAD_API=https://"+p.api, "FAIRLEAD_TOKEN="+token)
	}
	p.deployAll("1", "web", "api", "staff")
	r.demoted, r.removed = admin("ann"), admin("bob")
	p.must("cluster", "backup", b.file, "--recipient", b.recipient)

	p.must("deploy", "staff", "--visibility", "cluster-local")
	p.must("apply", "-f", writeProgram(t, "routes.yaml", shopRoute))
	p.must("apply", "-f", writeProgram(t, "ann.yaml", "{apiVersion: fairlead.dev/v1, kind: User, metadata: {name: ann}, spec: {grants: [{role: viewer}]}}"), "--force")
	p.must("delete", "user/bob")
	return r
}

func (r laterRestrictions) status(service, path string) int {
	code, _, _, _ := r.tryGet(service, path) // the gateway may be starting
	return code
}

// awaitRestoredTable deploys a service, which the gateway can serve only with a route table from the restored store.
func (r laterRestrictions) awaitRestoredTable() {
	r.deploy("fresh")
	r.waitServing("fresh", "fresh-00001")
}

func (r laterRestrictions) expectStatus(staff, admin, api int) {
	r.t.Helper()
	got := [3]int{r.status("staff", "/"), r.status("web", "/admin"), r.status("api", "/")}
	if want := [3]int{staff, admin, api}; got != want {
		r.t.Errorf("staff, web's /admin and api respond with %v, want %v", got, want)
	}
}

func TestRestore_KeepsWhatTheReplacedStoreRestricts(t *testing.T) {
	t.Parallel()
	r := newLaterRestrictions(t)
	r.control.kill()
	out := r.must(append(r.restore, "--replace")...).stdout
	for _, line := range []string{"service/staff stays private", "user/ann keeps only viewer", "user/bob stays removed", "httproute/shop keeps"} {
		if !strings.Contains(out, line) || strings.Contains(out, "waits for your confirmation") {
			t.Errorf("the restore does not say %q, or asks for a confirmation:\n%s", line, out)
		}
	}
	r.control.start()
	r.awaitRestoredTable()
	r.expectStatus(http.StatusNotFound, http.StatusUnauthorized, http.StatusOK)
	r.demoted.expect(0, "viewer", "auth", "whoami")
	r.removed.expect(2, "not valid", "auth", "whoami")
}

func TestRestore_KeepsWhatASurvivingGatewayRestricts(t *testing.T) {
	t.Parallel()
	r := newLaterRestrictions(t)
	load := r.startLoad("api", "/", 2)
	r.destroyControlPlane()
	r.must(r.restore...)
	r.control.start()
	r.awaitRestoredTable()
	r.expectStatus(http.StatusNotFound, http.StatusUnauthorized, http.StatusOK)
	r.awaitAlerts("RestoreUnconfirmed", "RestrictionKept", "OrphanedService")
	r.removed.expect(2, "cluster confirm", "auth", "whoami")
	r.must("cluster", "confirm")
	r.expectStatus(http.StatusNotFound, http.StatusUnauthorized, http.StatusOK)
	load.waitMore(20)
	load.finish()
}

func TestRestore_WithoutSurvivorsWaitsForConfirmation(t *testing.T) {
	t.Parallel()
	r := newLaterRestrictions(t)
	r.destroyControlPlane()
	for _, gw := range r.gateways {
		gw.kill()
		cached, _ := filepath.Glob(filepath.Join(r.data, "gateway", gw.name, "routes*")) // the pattern is valid
		for _, file := range cached {
			if err := os.RemoveAll(file); err != nil {
				t.Fatal(err)
			}
		}
	}
	if out := r.must(r.restore...).stdout; !strings.Contains(out, "fairlead cluster confirm") || !strings.Contains(out, "api, staff, web") {
		t.Errorf("the restore does not say what waits, and for which command:\n%s", out)
	}
	r.control.start()
	for _, gw := range r.gateways {
		gw.process = r.startCommand(gw.command())
	}
	r.awaitRestoredTable()
	r.expectStatus(http.StatusNotFound, http.StatusNotFound, http.StatusNotFound)
	r.removed.expect(2, "cluster confirm", "auth", "whoami")
	if out := r.must("status", "web").stdout; !strings.Contains(out, "cluster confirm") {
		t.Errorf("the status does not say why the service is closed:\n%s", out)
	}

	r.must("apply", "-f", writeProgram(t, "routes.yaml", shopRoute))
	r.must("deploy", "staff", "--visibility", "cluster-local")
	r.must("delete", "user/bob")
	r.expectStatus(http.StatusNotFound, http.StatusNotFound, http.StatusNotFound)
	t.Log(r.must("cluster", "confirm").stdout)
	r.expectStatus(http.StatusNotFound, http.StatusUnauthorized, http.StatusOK)
	r.demoted.expect(0, "ann", "auth", "whoami")
	r.removed.expect(2, "not valid", "auth", "whoami")
	r.awaitNoAlerts("RestoreUnconfirmed")
}
