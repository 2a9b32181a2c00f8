//go:build integration

package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// The test plays systemd's part, with a store for one socket. TestMachine_* use the real one.
func TestUp_RestartRefusesNoConnection(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: fmt.Sprintf("@fairlead-test-%d", os.Getpid())})
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	start := func(stored ...*os.File) *process {
		cmd := exec.Command("sh", "-c", `LISTEN_PID=$$ exec "$0" "$@"`, fairlead, "up", "--no-isolate", "--min-ready", "100ms", "--drain", "1h",
			"--data", w.data, "--api", w.api, "--gateway", w.gateway, "--ops", w.ops, "--host-listen", w.hostListen)
		cmd.Env = []string{"NOTIFY_SOCKET=" + manager.LocalAddr().String(), fmt.Sprint("LISTEN_FDS=", len(stored))}
		cmd.ExtraFiles = stored
		p := w.startCommand(cmd)
		p.waitFor("fairlead is up")
		return p
	}
	receive := func(prefix string) (control []byte) {
		manager.SetDeadline(time.Now().Add(hangTimeout))
		for message, control := make([]byte, 256), make([]byte, 256); ; {
			n, size, _, _, err := manager.ReadMsgUnix(message, control)
			if err != nil {
				t.Fatalf("no %s: %v", prefix, err)
			} else if strings.HasPrefix(string(message[:n]), prefix) {
				return control[:size]
			}
		}
	}
	up := start()
	w.must("deploy", "hello", "--", testapp)
	l := w.startLoad("hello", "/", 4)
	l.waitMore(10)

	stream, err := net.Dial("tcp", w.gateway)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(stream, "GET /ticks?n=1000000&every=1s HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
	stream.Read(make([]byte, 1))
	up.signal(syscall.SIGUSR2)
	up.waitFor("shutting down")
	l.waitMore(50) // the stream postpones the restart, but holds up no other request
	stream.Close()
	messages, _ := syscall.ParseSocketControlMessage(receive("FDSTORE=1"))
	fds, _ := syscall.ParseUnixRights(&messages[0])
	socket := os.NewFile(uintptr(fds[0]), "requests")
	if err := up.wait(); err != nil {
		t.Fatal(err)
	}
	up = start(socket)
	receive("FDSTOREREMOVE=1")
	socket.Close()
	l.waitMore(10)
	l.finish()

	w.must("restart", "hello") // the new instance must not inherit the socket
	up.kill()
	if conn, err := net.Dial("tcp", w.gateway); err == nil {
		conn.Close()
		t.Error("the socket outlives the process")
	}
}

func TestOutage_UnreadyInstanceLeavesRotation(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	dir := t.TempDir()
	probe := filepath.Join(dir, "probe")
	if err := os.WriteFile(probe, []byte("test ! -e "+dir+"/$FAIRLEAD_INSTANCE"), 0o644); err != nil {
		t.Fatal(err)
	}
	f.must("deploy", "hello", "--instances", "2", "--readiness-probe", "exec.command=sh "+probe+",periodSeconds=1,failureThreshold=1", "--", testapp)
	unready, _ := f.getVia(f.gateway, "hello")
	serves := func() (found bool) {
		for range 30 {
			instance, code := f.getVia(f.gateway, "hello")
			if found = found || instance == unready; code != http.StatusOK {
				t.Fatalf("status %d", code)
			}
		}
		return found
	}
	r := f.resolverFor(t, "hello")
	direct := func() int {
		got, _ := r.Resolve("hello")
		return got.View.InRotation()
	}
	eventually(t, "a direct client uses both instances", func() bool { return direct() == 2 })
	f.control.kill()
	if err := os.WriteFile(filepath.Join(dir, unready), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the unready instance gets no requests", func() bool { return !serves() && direct() == 1 })
	os.Remove(filepath.Join(dir, unready))
	eventually(t, "it returns to rotation", func() bool { return serves() && direct() == 2 })
}

func TestOutage_TrafficFollowsASwitchover(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	dir := t.TempDir()
	probe, primary := filepath.Join(dir, "probe"), filepath.Join(dir, "primary")
	// The first instance to run the probe becomes the primary.
	script := "test -e " + primary + " || ln -s $FAIRLEAD_INSTANCE " + primary + "; test $(readlink " + primary + ") = $FAIRLEAD_INSTANCE"
	if err := os.WriteFile(probe, []byte(script), 0o644); err != nil {
		t.Fatal(err)
	}
	f.must("deploy", "hello", "--instances", "2", "--readiness", "follow",
		"--readiness-probe", "exec.command=sh "+probe+",periodSeconds=1,failureThreshold=1", "--", testapp)
	r := f.resolverFor(t, "hello")
	roles := func() (serving, standby string) {
		got, _ := r.Resolve("hello")
		for _, e := range got.View.Endpoints {
			if e.InRotation() {
				serving += e.ID
			} else if e.IsForbidden() {
				standby += e.ID
			}
		}
		return serving, standby
	}
	var first, second string
	eventually(t, "there is a primary and a standby", func() bool { first, second = roles(); return first != "" && second != "" })
	f.control.kill()
	for _, next := range []string{second, first} {
		if err := os.Symlink(next, primary+".new"); err != nil {
			t.Fatal(err)
		} else if err := os.Rename(primary+".new", primary); err != nil {
			t.Fatal(err)
		}
		eventually(t, "a direct client uses only the new primary", func() bool { serving, _ := roles(); return serving == next })
		for range 20 {
			if instance, code := f.getVia(f.gateway, "hello"); instance != next {
				t.Fatalf("status %d from instance %q, want %s", code, instance, next)
			}
		}
	}
}
