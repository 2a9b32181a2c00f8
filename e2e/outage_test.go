//go:build integration

package e2e

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func TestOutage_RequestsContinue(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	l := f.startLoad("hello", "/", 4)
	l.waitMore(50)
	f.control.kill()
	if r := f.run("status", "hello"); r.code != 3 {
		t.Errorf("exit %d without a control plane, want 3:\n%s", r.code, r.all())
	}
	l.waitMore(200)
	f.control = f.startControl()
	f.must("deploy", "hello", "--env", "A=b")
	l.waitMore(50)
	l.finish()
	if got := f.status("hello").serving(); got != "hello-00002" {
		t.Errorf("serving revision = %q, want hello-00002", got)
	}
}

func TestOutage_DeployResumes(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	l := f.startLoad("hello", "/", 4)
	d := f.start("deploy", "hello", "--env", "A=b")
	d.waitFor("instances")
	f.control.kill()
	l.waitMore(100)
	f.control = f.startControl()
	if err := d.wait(); err != nil {
		t.Errorf("deploy did not reconnect and finish: %v\n%s", err, d.out)
	}
	l.waitMore(50)
	l.finish()
	s := f.status("hello")
	if s.serving() != "hello-00002" || len(s.Revisions) != 2 {
		t.Errorf("status = %+v, want hello-00002 serving and 2 revisions", s)
	}
	f.checkHistory("hello")
}

func TestOutage_GatewayStartsFromPersistedRoutes(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*smallCluster){
		"killed":    func(f *smallCluster) { f.control.kill(); f.gw.kill() },
		"shut down": func(f *smallCluster) { f.shutDownGateway(); f.control.kill() },
		"host restarted too": func(f *smallCluster) {
			f.shutDownGateway()
			f.control.kill()
			f.host.kill()
			f.host = f.startHost()
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newSmallCluster(t)
			f.must("deploy", "hello", "--", testapp)
			stop(f)
			f.gw = f.startGateway()
			eventually(t, "the gateway serves from its persisted routes", func() bool {
				code, body, _, err := f.tryGet("hello", "/")
				return err == nil && code == 200 && strings.HasPrefix(body, "hello-00001")
			})
			l := f.startLoad("hello", "/", 2)
			f.control = f.startControl()
			f.must("deploy", "hello", "--env", "A=1", "--", testapp)
			l.waitMore(20)
			l.finish()
		})
	}
}

func TestOutage_RevokedGatewayGetsNoCapacity(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	f.shutDownGateway()
	f.must("identity", "revoke", "gateway/gw")
	eventually(t, "the host knows of the revocation", func() bool {
		list, _ := os.ReadFile(filepath.Join(f.data, "host", "h1", "revoked.json"))
		return strings.Contains(string(list), "gateway/gw")
	})
	f.control.kill()
	f.gw = f.startGateway()
	if _, code := f.getVia(f.gateway, "hello"); code == http.StatusOK {
		t.Error("the host let a revoked gateway use its instance")
	}
}

func TestOutage_GatewayRevokedWhileHostWasDownLosesCapacity(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	f.shutDownGateway()
	f.host.kill()
	f.must("identity", "revoke", "gateway/gw")
	f.control.kill()
	f.host, f.gw = f.startHost(), f.startGateway()
	serves := func() bool { _, code := f.getVia(f.gateway, "hello"); return code == http.StatusOK }
	eventually(t, "the gateway serves in the outage", serves)
	f.control = f.startControl()
	eventually(t, "the gateway loses its capacity", func() bool { return !serves() })
}

func TestHost_AdoptsInstancesAfterCrash(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp) // writes to stdout on every request
	pid := f.pidOf("hello")
	l := f.startLoad("hello", "/", 4)
	l.waitMore(50)
	f.host.kill()
	l.waitMore(200)
	f.host = f.startHost()
	l.waitMore(200)
	l.finish()
	if now := f.pidOf("hello"); now != pid {
		t.Errorf("serving pid = %d, want %d", now, pid)
	}
	eventually(t, "the host reports the adopted process", func() bool {
		s := f.status("hello")
		return len(s.Instances) == 1 && s.Instances[0].Pid == pid && s.Instances[0].State == "live"
	})

	f.must("delete", "hello")
	if alive(pid) {
		t.Errorf("the adopted process %d outlived its service", pid)
	}
}

func TestUp_AdoptsInstancesAfterCrash(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	p := w.up()
	w.must("deploy", "hello", "--", testapp)
	pid := w.pidOf("hello")
	p.kill()
	if !alive(pid) {
		t.Fatalf("the instance died when fairlead up was killed")
	}
	w.up()
	eventually(t, "the same process serves", func() bool {
		code, body, _, err := w.tryGet("hello", "/pid")
		return err == nil && code == 200 && body == strconv.Itoa(pid)
	})

	w.must("deploy", "hello", "--env", "A=b")
	if got := w.status("hello").serving(); got != "hello-00002" {
		t.Errorf("serving revision = %q, want hello-00002", got)
	}
}

func TestUp_InterruptStopsAndRestartRestores(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	p := w.up()
	w.must("deploy", "hello", "--", testapp)
	pid := w.pidOf("hello")
	p.signal(syscall.SIGINT)
	if err := p.wait(); err != nil {
		t.Errorf("up exited with %v\n%s", err, p.out.tail(40))
	}
	if alive(pid) {
		t.Errorf("process %d still runs", pid)
	}
	w.up()
	eventually(t, "the service runs again", func() bool {
		code, body, _, err := w.tryGet("hello", "/")
		return err == nil && code == 200 && strings.HasPrefix(body, "hello-00001")
	})
}

func TestUp_KeepInstances(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	p := w.up("--keep-instances")
	w.must("deploy", "hello", "--", testapp)
	pid := w.pidOf("hello")
	p.signal(syscall.SIGTERM)
	if err := p.wait(); err != nil {
		t.Errorf("up exited with %v", err)
	}
	if !alive(pid) {
		t.Fatal("the instance was stopped despite --keep-instances")
	}
	w.up()
	eventually(t, "the same process serves", func() bool {
		code, body, _, err := w.tryGet("hello", "/pid")
		return err == nil && code == 200 && body == strconv.Itoa(pid)
	})
}

func TestGateway_AcceptsNewStoreIncarnation(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	l := f.startLoad("hello", "/", 2)
	f.control.kill()
	stores, err := filepath.Glob(filepath.Join(f.data, "control", "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range stores {
		if err := os.RemoveAll(s); err != nil {
			t.Fatal(err)
		}
	}
	f.control = f.startControl()
	f.gw.waitFor("database was replaced")
	l.waitMore(100)
	l.finish()
	f.must("deploy", "other", "--", testapp)
	if code, body, _ := f.get("other", "/"); code != 200 {
		t.Errorf("response of a service in the new store = %d %q, want 200", code, body)
	}
}

func TestGateway_RejoinsAfterControlPlaneDataLoss(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	otherDir, err := os.MkdirTemp("", "flgw")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { killStrays(t, otherDir); os.RemoveAll(otherDir) })
	control := w.startControl()
	tokenFile := filepath.Join(otherDir, "token")
	writeToken := func() {
		if err := os.WriteFile(tokenFile, []byte(w.token("gateway")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	writeToken()
	gw := w.startGateway("--data", otherDir, "--token-file", tokenFile)
	w.startHost("--data", otherDir, "--token", w.token("host"))
	w.must("deploy", "hello", "--", testapp)
	l := w.startLoad("hello", "/", 2)
	control.kill()
	if err := os.RemoveAll(w.data); err != nil {
		t.Fatal(err)
	}
	w.startControl()
	gw.waitFor("the control plane uses a different CA")
	l.waitMore(100)
	writeToken()
	eventually(t, "the gateway joins the new control plane", func() bool {
		return strings.Contains(w.must("get", "gateways", "-o", "json").stdout, `"gw"`)
	})

	l.waitMore(100)
	l.finish()
}

func TestUp_RejectsWritesAfterDataDirRemoval(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	// Copy the operator's credentials, since they and the socket are deleted with the directory.
	otherDir := t.TempDir()
	for _, name := range []string{"operator.crt", "operator.key", "ca.crt"} {
		b, err := os.ReadFile(filepath.Join(w.data, name))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(otherDir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	l := w.startLoad("hello", "/", 2)
	l.waitMore(50)
	eventually(t, "the data directory is removed despite concurrent writes", func() bool { return os.RemoveAll(w.data) == nil })
	r := w.run("scale", "hello", "2", "--data", otherDir, "--api", w.api)
	if r.code == 0 || !strings.Contains(r.all(), "removed") {
		t.Errorf("exit %d, want an error about the removed data directory:\n%s", r.code, r.all())
	}
	eventually(t, "/readyz reports the store as not ready", func() bool {
		resp, err := http.Get("http://" + w.ops + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return err == nil && resp.StatusCode == http.StatusServiceUnavailable && strings.Contains(string(body), "store: not ready")
	})

	l.waitMore(200)
	l.finish()
}
