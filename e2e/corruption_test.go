//go:build slow

package e2e

import (
	"bytes"
	"crypto/rand"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// sql runs a statement on the cluster's store with sqlite3.
func (p *cluster) sql(statement string) string {
	p.t.Helper()
	cmd := exec.Command("sqlite3", "-bail", "-cmd", ".timeout 5000", filepath.Join(p.data, "control", "store.db"), statement)
	out, err := cmd.CombinedOutput()
	if err != nil {
		p.t.Fatalf("sqlite3: %v\n%s", err, out)
	}
	return strings.TrimSpace(string(out))
}

// deployAll deploys a release of each service concurrently.
func (p *cluster) deployAll(release string, services ...string) {
	p.t.Helper()
	var wg sync.WaitGroup
	for _, s := range services {
		args := p.deployArgs(s, "--env", "RELEASE="+release)
		wg.Go(func() {
			if r := p.run(args...); r.code != 0 {
				p.t.Errorf("exit %d\n%s", r.code, r.all())
			}
		})
	}
	wg.Wait()
}

// repairs returns the number of route repairs since the control plane started.
func (p *cluster) repairs() string {
	p.t.Helper()
	resp, err := http.Get("http://" + p.ops + "/metrics")
	if err != nil {
		p.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		p.t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if n, ok := strings.CutPrefix(line, `fairlead_control_repairs_total{kind="routes"} `); ok {
			return strings.TrimSpace(n)
		}
	}
	return "0"
}

func TestStore_CorruptRoutesAreRepaired(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	services := []string{"edited", "emptied", "truncated", "aged", "removed"}
	p.deployAll("1", services...)
	old := p.sql("SELECT body FROM documents WHERE kind='routes' AND name='aged'")
	p.deployAll("2", services...)
	var callers []*caller
	for _, s := range services {
		p.waitServing(s, s+"-00002")
		callers = append(callers, p.call(s, 2, s+"-00002"))
	}
	callers[3].expect("aged-00002", "aged-00001") // the stale routes are published until the repair
	damage := func() {
		p.sql("UPDATE documents SET body=replace(body, 'edited-00002', 'edited-00009') WHERE kind='routes' AND name='edited';" +
			"UPDATE documents SET body='{}' WHERE kind='routes' AND name='emptied';" +
			"UPDATE documents SET body=substr(body, 1, length(body)/2) WHERE kind='routes' AND name='truncated';" +
			"UPDATE documents SET body='" + strings.ReplaceAll(old, "'", "''") + "' WHERE kind='routes' AND name='aged';" +
			"DELETE FROM documents WHERE kind='routes' AND name='removed'")
	}
	p.control.kill()
	damage()
	p.control.start()
	for round, want := range []string{"5", "10"} {
		eventually(t, want+" repairs are counted", func() bool { return p.repairs() == want })
		for i, s := range services {
			callers[i].waitMore(40)
			p.waitServing(s, s+"-00002")
			if p.countEvents(s, func(e alert.Event) bool { return e.Reason == "RoutesRepaired" }) != round+1 {
				t.Errorf("want one RoutesRepaired event per repair of %s, got:\n%s", s, p.must("events", s).stdout)
			}
		}
		if round == 0 {
			damage() // this time while the control plane runs
		}
	}
	for _, c := range callers {
		c.finish()
	}
}

func TestGateway_ReplacesCorruptRouteFile(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.deploy("hello")
	p.waitServing("hello", "hello-00001")
	gw := p.gateways[0]
	file := filepath.Join(p.data, "gateway", gw.name, "routes")
	old, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	p.deploy("hello", "--env", "A=b")
	p.waitServing("hello", "hello-00002")
	c := p.call("hello", 4, "hello-00002")
	rewritten := func() bool {
		b, err := os.ReadFile(file)
		return err == nil && bytes.Contains(b, []byte("hello-00002"))
	}
	for kind, damage := range map[string]func(b []byte) []byte{
		"edited":    func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("hello-00002"), []byte("hello-00009")) },
		"emptied":   func([]byte) []byte { return nil },
		"truncated": func(b []byte) []byte { return b[:len(b)*2/3] },
		"aged":      func([]byte) []byte { return old },
	} {
		gw.kill()
		b, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(file, damage(b), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		gw.process = p.startCommand(gw.command())
		eventually(t, "a gateway whose route file was "+kind+" serves the current revision", func() bool {
			return p.servedBy(gw.name, "hello") == "hello-00002"
		})

		p.markUp(gw.name, 0) // let callers use it again
		eventually(t, "the route file is rewritten after it was "+kind, rewritten)
		if kind != "aged" && !strings.Contains(gw.out.String(), "the file was moved to") {
			t.Errorf("the gateway did not log moving its %s route file:\n%s", kind, gw.out)
		}
		c.waitMore(40)
	}
	c.finish()
}

func TestGateway_CorruptRouteFileInOutageReturns503(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.deploy("hello")
	p.waitServing("hello", "hello-00001")
	c := p.call("hello", 4, "hello-00001")
	gw := p.gateways[0]
	file := filepath.Join(p.data, "gateway", gw.name, "routes")
	p.control.kill()
	gw.kill()
	if err := os.Truncate(file, 40); err != nil {
		t.Fatal(err)
	}
	gw.process = p.startCommand(gw.command())
	eventually(t, "the gateway returns 503", func() bool {
		return strings.HasPrefix(p.servedBy(gw.name, "hello"), "503")
	})

	c.waitMore(100) // through the other gateway
	p.control.start()
	eventually(t, "the gateway serves again", func() bool { return p.servedBy(gw.name, "hello") == "hello-00001" })
	p.markUp(gw.name, 0) // let callers use it again
	c.waitMore(100)
	c.finish()
}

func TestStore_RestoreFromBackupKeepsServing(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	store := filepath.Join(p.data, "control", "store.db")
	p.deployAll("1", "hello", "still")
	p.waitServing("hello", "hello-00001")
	p.sql(".backup " + store + ".copy")
	p.deployAll("2", "hello", "later")
	p.deployAll("3", "hello")
	p.waitServing("hello", "hello-00003")
	p.waitCollected("hello", "hello-00001")
	p.waitServing("later", "later-00001")
	pid := p.status("still").Instances[0].Pid
	hello, still, later := p.call("hello", 3), p.call("still", 2, "still-00001"), p.call("later", 2, "later-00001")
	hello.waitMore(100)
	p.control.kill()
	for _, name := range []string{store, store + "-wal", store + "-shm"} {
		if err := os.Remove(name); err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
	}
	if err := os.Rename(store+".copy", store); err != nil {
		t.Fatal(err)
	}
	p.control.start()
	p.control.waitFor("reason=StoreRestored")
	// The restored store takes effect. Services missing from it keep serving and are reported.
	p.waitServing("hello", "hello-00001")
	hello.expect("hello-00001")
	for _, c := range []*caller{hello, still, later} {
		c.waitMore(60)
	}
	if now := p.status("still").Instances; len(now) != 1 || now[0].Pid != pid {
		t.Errorf("instances of the unchanged service = %+v, want only pid %d", now, pid)
	}
	if out := p.run("explain", "later").all(); !strings.Contains(out, "gw1 serves it") {
		t.Errorf("explain does not report the service that is missing from the store:\n%s", out)
	}
	hello.expect()
	p.deploy("hello", "--env", "RELEASE=4")
	hello.waitMore(60)
	if _, env, _ := p.get("hello", "/env"); !strings.Contains(env, "RELEASE=4\n") {
		t.Errorf("the release deployed after the restore is not serving:\n%s", env)
	}
	for _, c := range []*caller{hello, still, later} {
		c.finish()
	}
}

func TestStore_UpServesWhileItIsCorrupt(t *testing.T) {
	t.Parallel()
	for name, intact := range map[string]int{"header": 0, "tables": 4096, "deleted": -1, "half restored": -1} {
		t.Run(name, func(t *testing.T) {
			w, b := newFixture(t), newBackupFiles(t)
			up := w.up("--min-ready", "200ms")
			w.must("deploy", "hello", "--", testapp)
			w.must("cluster", "backup", b.file, "--recipient", b.recipient)
			up.signal(syscall.SIGTERM) // the host must also start the instance again
			_ = up.wait()
			path := filepath.Join(w.data, "control", "store.db")
			content, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if name == "half restored" {
				err = os.WriteFile(filepath.Join(w.data, "control", "restoring"), nil, 0o600)
			} else if intact < 0 {
				err = os.Remove(path)
			} else {
				_, _ = rand.Read(content[intact:])
				err = os.WriteFile(path, content, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}

			up = w.start(up.cmd.Args[1:]...)
			up.waitFor("WITHOUT its control plane")
			eventually(t, "the gateway serves", func() bool { code, _, _ := w.get("hello", "/"); return code == http.StatusOK })
			requests := w.startLoad("hello", "/", 2)
			if r := w.run("status", "hello"); r.code == 0 || !strings.Contains(r.stderr, "fairlead cluster restore") {
				t.Errorf("status: exit %d, want a failure that says how to restore:\n%s", r.code, r.all())
			}
			w.must("cluster", "restore", b.file, "--identity-file", b.identity, "--replace")
			up.waitFor("fairlead is up")
			requests.waitMore(20)
			requests.finish()
			w.must("deploy", "hello", "--env", "V=2")
		})
	}
}
