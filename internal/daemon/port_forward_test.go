package daemon

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// greeter is a program like the server of [serveGreeting]. Its arguments are the port and the greeting.
const greeter = `
import socketserver, sys
class H(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(sys.argv[2].encode() + b"\n")
        self.wfile.write(self.rfile.read())
socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), H).serve_forever()
`

// serveGreeting starts a server that speaks first, and echoes its input only after the client's half-close.
func serveGreeting(t *testing.T, greeting string) string {
	return serveConns(t, func(c *net.TCPConn) {
		fmt.Fprintln(c, greeting)
		data, _ := io.ReadAll(c)
		_, _ = c.Write(data)
	})
}

func serveConns(t *testing.T, handle func(*net.TCPConn)) string {
	l, err := net.Listen("tcp", anyPort)
	noError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				handle(c.(*net.TCPConn))
			}()
		}
	}()
	return l.Addr().String()
}

// greet connects to address and reads a line.
func greet(t *testing.T, address string) (*net.TCPConn, string, error) {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return nil, "", err
	}
	t.Cleanup(func() { c.Close() })
	noError(t, c.SetDeadline(time.Now().Add(time.Minute)))
	line, err := bufio.NewReader(c).ReadString('\n')
	return c.(*net.TCPConn), strings.TrimSpace(line), err
}

// wantEcho checks a whole conversation with a greeter. It is larger than any limit on a request.
func wantEcho(t *testing.T, address, greeting string) {
	t.Helper()
	c, got, err := greet(t, address)
	if err != nil || got != greeting {
		t.Fatalf("greeting = %q, %v; want %q", got, err, greeting)
	}
	sent := bytes.Repeat([]byte("0123456789\x00"), 500_000)
	_, err = c.Write(sent)
	noError(t, errors.Join(err, c.CloseWrite()))
	if echo, err := io.ReadAll(c); err != nil || !bytes.Equal(echo, sent) {
		t.Fatalf("received %d of %d bytes: %v", len(echo), len(sent), err)
	}
}

func wantReset(t *testing.T, c net.Conn) {
	t.Helper()
	if _, err := io.ReadAll(c); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("the connection ended with %v, want a reset", err)
	}
}

// portForward runs the command, as the user with token unless that is empty, and returns its first address.
func portForward(t *testing.T, data, token string, args ...string) (*role, string) {
	t.Helper()
	env := map[string]string{"FAIRLEAD_TOKEN": token}
	r := run(t, func(ctx context.Context, p options.Process) error {
		args := append([]string{"--data", data, "port-forward"}, args...)
		if code := cli.Run(ctx, cli.Env{Args: args, Stdout: p.Stdout, Stderr: p.Stderr, Getenv: func(name string) string { return env[name] }}); code != 0 {
			return fmt.Errorf("exit %d", code)
		}
		return nil
	}, data)
	return r, r.waitFor(`Forwarding from (\S+)`)[1]
}

func addUser(t *testing.T, data, name string, args ...string) (token string) {
	return strings.TrimSpace(mustRun(t, data, append([]string{"auth", "add-user", name, "--quiet"}, args...)...))
}

func TestPortForward_DeployedService(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	spawnUp(t, data).waitFor(upLine)
	deploy := func(greeting string, flags ...string) string {
		args := append([]string{"deploy", "db", "--protocol", "tcp", "--service-port", "5432"}, flags...)
		return mustRun(t, data, append(args, "--", "python3", "-c", greeter, "$(PORT)", greeting)...)
	}
	wantContains(t, deploy("one"), "db:5432")
	token := addUser(t, data, "dev", "--role", "deployer", "--service", "db")
	command, address := portForward(t, data, token, "db", "0")
	wantEcho(t, address, "one")

	deploy("two", "--mtls", "--tag", "next")
	mustRun(t, data, "traffic", "db", "LATEST=100")
	wantEcho(t, address, "two")
	local, tagged := portForward(t, data, "", "next---db", ":5432")
	wantEcho(t, tagged, "two")
	noError(t, local.stop())

	// Under `fairlead up`, the gateway needs no flag.
	var published string
	for port := 15432; ; port++ {
		if l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			published = l.Addr().String()
			l.Close()
			mustRun(t, data, "expose", "db", "--tcp-port", fmt.Sprint(port))
			break
		}
	}
	wantEcho(t, published, "two")

	for _, c := range []struct{ token, service, ports, want string }{
		{addUser(t, data, "viewer", "--role", "viewer"), "db", "0", "services.portForward"},
		{addUser(t, data, "other", "--role", "operator", "--service", "web"), "db", "0", "services.portForward"},
		{"", "nothing", "0", "not found"},
		{"", "old---db", "0", `tag "old"`},
		{"", "db", "0:5433", `port "5433"`},
		{"", "db", "http", `port "http"`},
	} {
		code, _, errs := fairleadWithEnv(t, data, map[string]string{"FAIRLEAD_TOKEN": c.token}, "port-forward", c.service, c.ports)
		if code == 0 || !strings.Contains(errs, c.want) {
			t.Errorf("port-forward %s %s: exit %d, %s; want %s", c.service, c.ports, code, errs, c.want)
		}
	}

	// An open connection is already in the audit log, and ends with its user.
	open, _, err := greet(t, address)
	noError(t, err)
	if log := mustRun(t, data, "cluster", "audit", "list", "-o", "json"); strings.Count(log, `"PortForward"`) < 4 {
		t.Errorf("the audit log lacks some of 4 connections:\n%s", log)
	}
	mustRun(t, data, "delete", "user/dev")
	wantReset(t, open)
	if command.wait() == nil {
		t.Error("the command succeeded after its user was deleted")
	}
}

func TestPortForward_StaticService(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	_, second, _ := net.SplitHostPort(serveGreeting(t, "second"))
	manifest := filepath.Join(t.TempDir(), "ports.yaml")
	noError(t, os.WriteFile(manifest, fmt.Appendf(nil, "[{name: main, port: 1, protocol: tcp}, {name: admin, port: %s, protocol: tcp}]", second), 0o600))
	first, received := serveGreeting(t, "first"), make(chan string, 10)
	mustRun(t, data, "set", "db", "endpoints=127.0.0.1:1,"+first, "ports=@"+manifest)
	mustRun(t, data, "set", "control", "endpoints="+api)
	mustRun(t, data, "set", "sink", "endpoints="+serveConns(t, func(c *net.TCPConn) {
		fmt.Fprintln(c, "bye")
		_ = c.CloseWrite()
		data, err := io.ReadAll(c)
		received <- fmt.Sprintf("%s %v", data, err == nil)
	}))
	forward := func(token, service, ports string) (*role, string) {
		waitForOutput(t, data, "127.0.0.1", "resolve", service)
		return portForward(t, data, token, service, ports)
	}
	_, address := forward("", "db", "0:admin")
	wantEcho(t, address, "second")

	// The server's half-close leaves the other direction open, and an abort does not look like its end.
	_, address = forward("", "sink", "0")
	for _, clean := range []bool{true, false} {
		c, _, err := greet(t, address)
		noError(t, err)
		_, err = io.ReadAll(c)
		noError(t, err)
		want := " false"
		if clean {
			want = "late true"
			fmt.Fprint(c, "late")
		} else {
			noError(t, c.SetLinger(0))
		}
		if c.Close(); <-received != want {
			t.Errorf("clean = %v: the server did not get %q", clean, want)
		}
	}

	for _, c := range []struct{ token, service string }{{addUser(t, data, "op", "--role", "operator"), "db"}, {"", "control"}} {
		command, address := forward(c.token, c.service, "0")
		if _, greeting, err := greet(t, address); err == nil {
			t.Errorf("%s: reached the control plane's machine: %s", c.service, greeting)
		}
		command.waitFor("address not allowed")
	}

	// Half of these connections try the dead endpoint first.
	command, address := forward(addUser(t, data, "admin", "--role", "admin"), "db", "0")
	for i := range 129 {
		if _, greeting, err := greet(t, address); (greeting == "first") != (i < 128) {
			t.Fatalf("connection %d: %q, %v", i, greeting, err)
		}
	}
	command.waitFor("128 forwarded connections")
}

func TestExpose_TCPPort(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	published, forbidden, own := porttest.Free(t), porttest.Free(t), porttest.Free(t)
	portOf := func(address string) string { return address[strings.LastIndex(address, ":")+1:] }
	o := options.Gateway{
		Join:   options.Join{Name: "gw", Control: []string{api}, Token: createToken(t, data, "gateway")},
		Listen: own, HostListen: anyPort, Ops: anyPort, Listeners: options.Listeners{TCPPorts: make([]options.Range, 2)},
	}
	noError(t, errors.Join(o.TCPPorts[0].UnmarshalText([]byte(portOf(published))), o.TCPPorts[1].UnmarshalText([]byte(portOf(own)))))
	startGateway := func() *role {
		r := run(t, func(ctx context.Context, p options.Process) error {
			o.Process = p
			return Roles{}.Gateway(ctx, o)
		}, data)
		r.waitFor("gateway is up")
		return r
	}
	gateway := startGateway()
	waitForOutput(t, data, `"connected": true`, "get", "gateways", "-o", "json")
	for _, name := range []string{"db", "other"} {
		mustRun(t, data, "set", name, "endpoints="+serveGreeting(t, name), "policy.protocol=tcp")
	}
	mustRun(t, data, "set", "web", "endpoints=127.0.0.1:1")
	mustRun(t, data, "expose", "db", "--tcp-port", portOf(published))
	wantEcho(t, published, "db")
	if got := askGateway(t, own, "db.localhost"); got != "unknown-host" {
		t.Errorf("the HTTP listener answered %q", got)
	}
	wantContains(t, mustRun(t, data, "get", "db"), "tcpPort: "+portOf(published))
	for _, args := range [][]string{{"other", "--tcp-port", portOf(published)}, {"other", "--tcp-port", "65536"}, {"other"}, {"web", "--tcp-port", "1"}} {
		if code, _, errs := fairlead(t, data, append([]string{"expose"}, args...)...); code != cli.ExitInvalid || !strings.Contains(errs, "exposure.tcpPort") {
			t.Errorf("expose %v: exit %d, %s", args, code, errs)
		}
	}
	for _, flags := range [][]string{{portOf(forbidden)}, {portOf(own)}, {portOf(own), "--visibility", "cluster-local"}} {
		mustRun(t, data, append([]string{"expose", "other", "--tcp-port"}, flags...)...)
		waitForOutput(t, data, "cannot listen on port "+flags[0], "explain", "other")
	}
	if _, _, err := greet(t, forbidden); err == nil {
		t.Error("the gateway listens outside --tcp-ports")
	}

	// Removing the exposure ends its connections, and frees the port.
	open, _, err := greet(t, published)
	noError(t, err)
	mustRun(t, data, "set", "db", "exposure-")
	wantReset(t, open)
	mustRun(t, data, "expose", "other", "--tcp-port", portOf(published), "--visibility", "public")
	wantEcho(t, published, "other")

	noError(t, control.stop())
	open, _, err = greet(t, published)
	noError(t, err)
	gateway.cancel()
	noError(t, pollUntil(t.Context(), func() bool {
		c, err := net.Dial("tcp", published)
		return err != nil || c.Close() != nil
	}))
	fmt.Fprint(open, "draining")
	noError(t, open.CloseWrite())
	if echo, err := io.ReadAll(open); string(echo) != "draining" {
		t.Errorf("during the drain: %q, %v", echo, err)
	}
	noError(t, gateway.wait())
	startGateway()
	noError(t, pollUntil(t.Context(), func() bool { return askGateway(t, own, "db.localhost") == "unknown-host" }))
	wantEcho(t, published, "other")
}
