// Package haproxytest runs HAProxy with an empty backend and its runtime API.
package haproxytest

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// Backend is the name of the backend to which the frontend sends all requests, without retries.
const Backend = "web"

// HAProxy is a running process. Its addresses stay the same when it is restarted.
type HAProxy struct {
	Frontend    string // HOST:PORT
	API, Socket string // the runtime API at the level admin, as HOST:PORT and as a path
	OperatorAPI string // the runtime API at the level operator

	t      testing.TB
	config string
	cmd    *exec.Cmd
}

// Start starts HAProxy, and stops it when the test ends. backendLines are added to the backend's configuration.
func Start(t testing.TB, backendLines ...string) *HAProxy {
	t.Helper()
	dir, err := os.MkdirTemp("", "haproxy") // t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	h := &HAProxy{
		Frontend: porttest.Free(t), API: porttest.Free(t), OperatorAPI: porttest.Free(t), Socket: filepath.Join(dir, "api"),
		t: t, config: filepath.Join(dir, "haproxy.cfg"),
	}
	config := fmt.Sprintf(`global
  maxconn 1000
  server-state-file %[6]s
  stats socket %[1]s level admin
  stats socket ipv4@%s level admin
  stats socket ipv4@%s level operator
defaults
  mode http
  retries 0
  timeout connect 1m
  timeout client 5m
  timeout server 5m
frontend in
  bind %s
  default_backend %s
backend %[5]s
  balance roundrobin
  load-server-state-from-file global
  %[7]s
`, h.Socket, h.API, h.OperatorAPI, h.Frontend, Backend, h.config+".state", strings.Join(backendLines, "\n  "))
	if err := os.WriteFile(h.config, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	h.Reload()
	return h
}

// Reload starts a new process, which takes over from the running one and its servers' state, if there is one.
func (h *HAProxy) Reload() {
	h.t.Helper()
	if err := os.WriteFile(h.config+".state", []byte(h.Command("show servers state")), 0o600); err != nil {
		h.t.Fatal(err)
	}
	cmd := exec.Command("haproxy", "-db", "-q", "-f", h.config)
	if h.cmd != nil {
		cmd.Args = append(cmd.Args, "-sf", fmt.Sprint(h.cmd.Process.Pid))
	}
	cmd.Stderr, cmd.SysProcAttr = h.t.Output(), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		h.t.Fatalf("cannot start HAProxy (run scripts/deps.sh integration): %v", err)
	}
	h.cmd = cmd
	h.t.Cleanup(func() { kill(cmd) })
	for deadline := time.Now().Add(time.Minute); !strings.Contains(h.Command("show info"), fmt.Sprintf("Pid: %d\n", cmd.Process.Pid)); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			h.t.Fatal("HAProxy did not start")
		}
	}
}

// Kill ends the process. Call Reload to start another.
func (h *HAProxy) Kill() {
	kill(h.cmd)
	h.cmd = nil
}

func kill(cmd *exec.Cmd) {
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
}

// Command returns the response to a runtime API command, or "" if HAProxy is not running.
func (h *HAProxy) Command(command string) string {
	conn, err := net.Dial("unix", h.Socket)
	if err != nil {
		return ""
	}
	defer conn.Close()
	fmt.Fprintln(conn, command)
	response, _ := io.ReadAll(conn)
	return string(response)
}

// Servers returns the addresses of the servers that may receive new requests.
func (h *HAProxy) Servers() (addresses []string) {
	const addr, adminState, port = 4, 6, 18
	for line := range strings.Lines(h.Command("show servers state " + Backend)) {
		if f := strings.Fields(line); len(f) > port && (f[adminState] == "0" || f[adminState] == "4") { // 4: disabled only in the configuration
			addresses = append(addresses, net.JoinHostPort(f[addr], f[port]))
		}
	}
	return addresses
}
