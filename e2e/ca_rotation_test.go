//go:build slow

package e2e

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// awaitCA waits until the CA is in the phase and exactly the given identities are behind it.
func awaitCA(w *fixture, phase string, dependents ...string) {
	w.t.Helper()
	var last string
	eventually(w.t, "the CA is "+phase+" and waits for "+strings.Join(dependents, ", "), func() bool {
		var resp struct {
			Status struct {
				Phase      string
				Dependents []struct{ Role, Name string }
			}
		}
		if json.Unmarshal([]byte(w.run("cluster", "ca", "status", "-o", "json").stdout), &resp) != nil {
			return false
		}
		var got []string
		for _, d := range resp.Status.Dependents {
			got = append(got, d.Role+"/"+d.Name)
		}
		if state := resp.Status.Phase + " " + strings.Join(got, " "); state != last {
			last = state
			w.t.Log(time.Now().Format(time.TimeOnly), state)
		}
		time.Sleep(200 * time.Millisecond)
		return resp.Status.Phase == phase && slices.Equal(got, dependents)
	})
}

// dialWith connects with the credential. The result is the error that ends the connection.
func dialWith(t *testing.T, c *credential.Credential, address string) <-chan error {
	t.Helper()
	cfg := credential.ClientTLS(c, time.Now, "control", "relay", "gateway")
	cfg.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", address, cfg)
	if err != nil {
		t.Fatalf("cannot verify %s with the old root: %v", address, err)
	}
	context.AfterFunc(t.Context(), func() { conn.Close() })
	ended := make(chan error, 1)
	go func() {
		_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00") // the read reports a failure
		_, err := io.Copy(io.Discard, conn)
		ended <- err
	}()
	return ended
}

func isTLSAlert(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error"
}

// forgeCredential signs a certificate with a copy of the CA's key.
func forgeCredential(t *testing.T, caDir string) *credential.Credential {
	t.Helper()
	ca, err := identity.OpenCA(copyOf(t, caDir), identity.CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer ca.Close()
	files, err := ca.NewCredential(identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Host, Name: "forged"})
	if err != nil {
		t.Fatal(err)
	}
	c, err := files.Parse()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// copyOf copies a directory with its permissions.
func copyOf(t *testing.T, dir string) string {
	t.Helper()
	target := filepath.Join(t.TempDir(), "copy")
	if out, err := exec.Command("cp", "-a", dir, target).CombinedOutput(); err != nil {
		t.Fatalf("cannot copy %s: %v: %s", dir, err, out)
	}
	return target
}

func TestCARotation_UnderLoadFailsNoRequest(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	relayAddr, oldToken := porttest.Free(t), f.token("relay")
	relay := f.startRelay("r-1", relayAddr, "--token", f.token("relay"))
	tokenFile := filepath.Join(f.data, "prober.token")
	writeToken := func() {
		if err := os.WriteFile(tokenFile, []byte(f.must("token", "create", "--role", "prober", "--name", "p1").stdout), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	startProber := func() *process {
		p := f.start("prober", "--name", "p1", "--data", f.data, "--control", f.api, "--ops", "127.0.0.1:0", "--token-file", tokenFile)
		p.waitFor("prober is up")
		return p
	}
	writeToken()
	startProber().kill() // offline for the whole rotation
	if err := os.Remove(tokenFile); err != nil {
		t.Fatal(err)
	}
	batch, nightly := filepath.Join(f.data, "batch"), filepath.Join(f.data, "nightly")
	f.must("identity", "caller", "batch", "--out", batch)
	f.must("identity", "caller", "nightly", "--out", nightly)
	f.must("deploy", "hello", "--instances", "2", "--", testapp)
	forged, backup := forgeCredential(t, filepath.Join(f.data, "ca")), copyOf(t, filepath.Join(f.data, "ca"))
	c := f.startCaller("hello", filepath.Join(f.data, "state"), batch)
	eventually(t, "the client is connected to the relay", func() bool {
		return regexp.MustCompile(`caller/batch\S* via r-1`).MatchString(f.run("discovery", "clients", "hello").stdout)
	})
	l := f.startLoad("hello", "/", 4)
	progress := func() {
		l.waitMore(100)
		c.waitMore(100)
	}
	progress()
	pids := f.pidsOf("hello", 2)

	f.must("cluster", "ca", "rotate", "--no-wait")
	f.control.kill()
	f.control = f.startControl()
	awaitCA(f.fixture, "reissuing", "caller/nightly", "prober/p1")
	t.Log(f.must("cluster", "ca", "status").stdout)
	if r := f.run("cluster", "ca", "retire"); !strings.Contains(r.stderr, "prober/p1") {
		t.Fatalf("cluster ca retire was not refused: %s", r.all())
	}
	f.must("identity", "renew", nightly, "--if-due")
	awaitCA(f.fixture, "reissuing", "prober/p1")
	servers := []string{f.api, relayAddr, f.hostListen}
	var open []<-chan error
	for _, address := range servers {
		open = append(open, dialWith(t, forged, address))
	}
	progress()
	f.must("cluster", "ca", "retire", "--force")
	awaitCA(f.fixture, "stable", "caller/nightly", "prober/p1")
	assertRejected := func() {
		t.Helper()
		for _, address := range servers {
			if err := <-dialWith(t, forged, address); !isTLSAlert(err) {
				t.Errorf("%s did not reject a certificate from the old root: %v", address, err)
			}
		}
	}
	for i, ended := range open {
		select {
		case err := <-ended:
			if isTLSAlert(err) {
				t.Errorf("%s rejected the old root before it was retired", servers[i])
			}
		case <-time.After(hangTimeout):
			t.Fatalf("%s kept a connection from the old root", servers[i])
		}
	}
	assertRejected()
	bundle := f.must("cluster", "ca", "bundle").stdout
	for _, path := range []string{filepath.Join(batch, "bundle.pem"), filepath.Join(f.data, "ca.crt")} {
		if got := string(f.read(path)); got != bundle || strings.Count(got, "BEGIN") != 1 {
			t.Errorf("%s has more than the new root:\n%s", path, got)
		}
	}
	progress()

	// The store keeps the rotation even if the CA directory is restored.
	f.control.kill()
	if err := errors.Join(os.RemoveAll(filepath.Join(f.data, "ca")), os.CopyFS(filepath.Join(f.data, "ca"), os.DirFS(backup)),
		os.Chmod(filepath.Join(f.data, "ca", "ca.key"), 0o600)); err != nil {
		t.Fatal(err)
	}
	f.control = f.startControl()
	relay.kill()
	f.startRelay("r-1", relayAddr)
	f.startRelay("r-2", porttest.Free(t), "--token", oldToken)
	progress()
	l.finish()
	f.gw.signal(syscall.SIGTERM)
	if err := f.gw.wait(); err != nil {
		t.Error(err)
	}
	f.gw = f.startGateway()
	f.host.kill()
	f.host = f.startHost()
	eventually(t, "the new gateway accepts the host's assignments", func() bool {
		code, _, _, _ := f.tryGet("hello", "/")
		return code == 200
	})
	if now := f.pidsOf("hello", 2); !slices.Equal(slices.Sorted(slices.Values(now)), slices.Sorted(slices.Values(pids))) {
		t.Errorf("the instances changed from %v to %v", pids, now)
	}
	if log := f.gw.out.String() + f.control.out.String(); strings.Contains(log, "invalid signature") {
		t.Errorf("an assignment token was not renewed:\n%s", log)
	}
	l = f.startLoad("hello", "/", 4)
	f.must("deploy", "hello", "--", testapp2)
	progress()
	l.finish()
	c.finish()
	assertRejected()

	prober := startProber()
	prober.waitFor("was retired")
	writeToken()
	prober.waitFor("joined the cluster")
	f.must("identity", "renew", nightly)
	awaitCA(f.fixture, "stable")
	metrics, err := fetch("http://" + f.ops + "/metrics")
	for _, certificate := range []string{"ca", "control"} {
		if !strings.Contains(metrics, `fairlead_certificate_expiry_timestamp_seconds{certificate="`+certificate) {
			t.Errorf("the expiry metric for %s is missing (error: %v)", certificate, err)
		}
	}
}

// The replicas have separate CA directories, and the leader fails during the rotation.
func TestCARotation_TwoReplicas(t *testing.T) {
	t.Parallel()
	shared, otherAPI := t.TempDir(), porttest.Free(t)
	args := []string{"--store", postgrestest.Start(t).URL, "--bucket", filepath.Join(shared, "bucket"), "--secret-key-file", filepath.Join(shared, "key")}
	p := newCluster(t, clusterOptions{controlArgs: args, otherControl: otherAPI})
	other := *p.fixture
	other.data, other.api = filepath.Join(p.data, "b"), otherAPI
	standby := p.start(append([]string{"control", "--data", other.data, "--api", other.api, "--ops", "127.0.0.1:0", "--ca-dir", copyOf(t, filepath.Join(p.data, "ca"))}, args...)...)
	standby.waitFor("this replica is a standby")
	forged := forgeCredential(t, filepath.Join(p.data, "ca"))
	p.deploy("hello")
	c := p.call("hello", 4)
	c.waitMore(50)

	other.must("cluster", "ca", "rotate")
	p.control.kill()
	awaitCA(&other, "reissuing")
	other.must("cluster", "ca", "retire")
	awaitCA(&other, "stable")
	p.control.start() // its CA directory has missed the rotation
	for _, address := range []string{p.api, other.api} {
		if err := <-dialWith(t, forged, address); !isTLSAlert(err) {
			t.Errorf("%s did not reject a certificate from the old root: %v", address, err)
		}
	}
	p.deploy("hello", "--env", "AFTER=rotation")
	p.waitServing("hello", rev2("hello"))
	c.waitMore(50)
	c.finish()
}
