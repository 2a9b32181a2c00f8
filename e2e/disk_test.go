//go:build privileged

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// shell runs a command in the cluster's mount namespace.
func (w *fixture) shell(command string) {
	w.t.Helper()
	line := w.commandLine("sh", "-ec", command)
	if out, err := exec.Command(line[0], line[1:]...).CombinedOutput(); err != nil {
		w.t.Fatalf("%s: %v\n%s", command, err, out)
	}
}

func TestFullDisk_KeepsServingAndAllowsDelete(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{disk: "120m"})
	p.deploy("hello")
	p.deploy("other")
	c := p.call("hello", 4, "hello-00001")
	c.waitMore(50)
	p.shell("dd if=/dev/zero of=" + p.data + "/filler bs=64k 2>/dev/null || true; sync")

	r := p.run(p.deployArgs("new", "--wait", "20s")...)
	if r.code == 0 || !strings.Contains(r.all(), "full") {
		t.Errorf("deploy: exit %d, want a disk-full error:\n%s", r.code, r.all())
	}
	eventually(t, "all hosts are unschedulable", func() bool {
		return strings.Count(p.run("get", "hosts").stdout, "is not accepting new instances: ") == len(p.hosts)
	})
	p.awaitAlerts("HostUnschedulable")

	c.waitMore(200)
	if r := p.run("delete", "other"); r.code != 0 {
		t.Errorf("delete on a full disk: exit %d, want 0\n%s", r.code, r.all())
	}
	for _, addr := range p.gatewayAddrs() {
		if _, code := p.getVia(addr.address, "other"); code != 404 {
			t.Errorf("the deleted service returned %d via %s, want 404", code, addr.gateway)
		}
	}
	c.waitMore(200)
	c.expect() // any revision
	p.shell("rm " + p.data + "/filler")
	eventually(t, "a deploy succeeds after space is freed", func() bool {
		return p.run("deploy", "hello", "--env", "C=d").code == 0
	})
	p.awaitNoAlerts("HostUnschedulable")

	c.waitMore(50)
	c.finish()
}

func TestFullDisk_AllowsRecoveryCommands(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{disk: "150m"})
	p.deploy("hello")
	p.deploy("hello", "--env", "A=b")
	p.deploy("solo", "--handover", "exclusive")
	p.deploy("solo", "--env", "A=b")
	p.deploy("canary")
	p.must(p.deployArgs("canary", "--env", "A=b", "--canary", "50", "--no-wait")...)
	eventually(t, "the canary has traffic", func() bool { return p.servedBy("gw1", "canary") == rev2("canary") })
	c := p.call("hello", 4, rev1("hello"), rev2("hello"))
	p.shell("dd if=/dev/zero of=" + p.data + "/filler bs=64k 2>/dev/null || true; sync")
	eventually(t, "the store finds its disk full", func() bool {
		p.run("set", "filler", fmt.Sprintf("endpoints=127.0.0.1:%d", 1024+rand.N(60000)))
		return strings.Contains(p.run("alerts", "-o", "json").stdout, "StoreFull")
	})
	p.mustFail("full", p.deployArgs("another")...)

	wantOnly := func(service, revision string) {
		t.Helper()
		for _, g := range p.gatewayAddrs() {
			for range 10 {
				if got := p.servedBy(g.gateway, service); got != revision {
					t.Fatalf("%s answered %q, want %s", g.gateway, got, revision)
				}
			}
		}
	}
	p.shell("dd if=/dev/zero of=" + p.data + "/filler2 bs=64k 2>/dev/null || true; sync") // takes whatever was freed
	p.must("abort", "canary")
	wantOnly("canary", rev1("canary"))
	p.must("rollback", "hello")
	wantOnly("hello", rev1("hello"))
	p.must("rollback", "solo") // needs a new instance, and that every gateway saves its routes
	wantOnly("solo", rev1("solo"))
	p.control.kill()
	p.control.start()
	p.must("traffic", "hello", rev2("hello")+"=100")
	wantOnly("hello", rev2("hello"))
	c.finish()
}

func TestFullDisk_UpStartsWithoutItsReserve(t *testing.T) {
	t.Parallel()
	t.Run("cannot write", func(t *testing.T) { testUpOnFullDisk(t, "", "serving from cached routes") })
	t.Run("cannot open", func(t *testing.T) {
		testUpOnFullDisk(t, "rm control/store.db-shm;", "serving WITHOUT its control plane")
	})
}

func testUpOnFullDisk(t *testing.T, prepare, banner string) {
	t.Parallel()
	w := newFixture(t)
	w.enter = w.mountTmpfs("120m")
	up := w.up()
	w.must("deploy", "hello", "--", "python3", "-m", "http.server", "$(PORT)")
	up.kill()
	w.shell("cd " + w.data + ";" + prepare + " truncate -s0 control/store.db.ballast; dd if=/dev/zero of=filler bs=4k 2>/dev/null || true")
	up = w.start(up.cmd.Args[len(w.enter)+1:]...)
	up.waitFor(banner)
	eventually(t, "the gateway serves", func() bool {
		code, _, _, err := w.tryGet("hello", "/")
		return err == nil && code == 200
	})
	w.shell("rm " + w.data + "/filler")
	up.waitFor("fairlead is up")
	w.must("restart", "hello")
}

func TestFullDisk_LogsLeaveRoomForARollback(t *testing.T) {
	t.Parallel()
	w, flood := newFixture(t), t.TempDir()+"/flood"
	w.enter = w.mountTmpfs("100m")
	w.up("--min-ready", "100ms", "--log-max-size", "10Gi") // beyond the disk
	w.must("deploy", "solo", "--handover", "exclusive", "--", testapp)
	w.must("deploy", "solo", "--env", "A=b")
	// Their output would fill the disk, however well it is compressed, and goes on to take any space that is freed.
	w.must("deploy", "noisy", "--instances", "8", "--", "sh", "-c",
		"(until [ -e "+flood+" ]; do sleep 0.2; done; head -c 15000000 /dev/urandom | base64 -w 1000; mktemp "+flood+".XXXXXX; "+
			"while [ -e "+flood+" ]; do head -c 300000 /dev/urandom | base64; sleep 0.2; done) & exec "+testapp)
	w.shell("touch " + flood)
	eventually(t, "every instance has flooded its log", func() bool {
		done, _ := filepath.Glob(flood + ".*")
		return len(done) == 8
	})

	w.must("rollback", "solo")
	if code, _, _ := w.get("solo", "/"); code != 200 || w.status("solo").serving() != rev1("solo") {
		t.Errorf("after the rollback, %s answers %d", w.status("solo").serving(), code)
	}
	w.shell("rm " + flood + "; test $(stat -f -c %a " + w.data + ") -gt 4096") // the 16 MiB that a host needs
	if out := w.must("logs", "noisy", "--grep", "^no match$").stdout; !strings.Contains(out, "[fairlead]") {
		t.Errorf("no gap is marked:\n%s", out)
	}
}
