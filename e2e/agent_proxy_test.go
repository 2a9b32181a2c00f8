//go:build privileged

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// proxyMachine is a machine whose agent has the privileges that its systemd unit gives it.
type proxyMachine struct {
	*smallCluster
	dir, token, metrics string
}

const agentUser, shopUser, batchUser, strangerUser = "61000", "61001", "61002", "61003"

func (m *proxyMachine) startAgent(capabilities string, flags ...string) *process {
	return m.startCommand(exec.Command("setpriv", append([]string{
		"--reuid", agentUser, "--regid", agentUser, "--clear-groups", "--inh-caps", capabilities, "--ambient-caps", capabilities,
		fairlead, "agent", "--name", "m1", "--data", filepath.Join(m.dir, "data"), "--control", m.api, "--token", m.token, "--ops", m.metrics,
		"--workload", "shop=" + shopUser, "--workload", "batch=" + batchUser, "--workload", "test=root", "--proxy",
	}, flags...)...))
}

// as runs a shell command as a user, with the resolver settings of docs/guides/route.md.
func (m *proxyMachine) as(user, command string) string {
	const script = `mount --bind "$0" /etc/resolv.conf; exec setpriv --reuid "$1" env -i sh -c "$2"`
	out, _ := exec.Command("unshare", "--mount", "sh", "-ec", script, filepath.Join(m.dir, "resolv.conf"), user, command).CombinedOutput()
	return string(out)
}

func (m *proxyMachine) await(user, command, want string) {
	m.t.Helper()
	last := ""
	eventually(m.t, fmt.Sprintf("%s prints %q", command, want), func() bool {
		if out := m.as(user, command); out != last {
			last = out
			m.t.Logf("%s: %s", command, out)
		}
		return strings.Contains(last, want)
	})
}

func (m *proxyMachine) proxyPID() int {
	content, _ := os.ReadFile(filepath.Join(m.dir, "data", "agent", "m1", "agent", "lock"))
	pid, _ := strconv.Atoi(strings.TrimSpace(string(content)))
	return pid
}

// startGreeter serves a protocol in which the server speaks first, and then echoes. It passes on each line.
func startGreeter(t *testing.T, address string) (net.Listener, <-chan string) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	lines := make(chan string, 100)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				fmt.Fprintln(conn, "hello from", address)
				for s := bufio.NewScanner(conn); s.Scan(); lines <- s.Text() {
					fmt.Fprintln(conn, s.Text())
				}
			}()
		}
	}()
	return l, lines
}

func TestAgentProxy_ServesAMachine(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	f := newSmallCluster(t)
	dir := f.data + "-machine" // the agent's user cannot enter the data directory
	m := &proxyMachine{f, dir, f.token("agent"), porttest.Free(t)}
	check(os.Mkdir(dir, 0o755))
	t.Cleanup(func() { os.RemoveAll(dir) })
	check(os.Chown(dir, 61000, 61000))
	check(os.WriteFile(filepath.Join(dir, "resolv.conf"), []byte("nameserver 127.77.0.53\nsearch fairlead.internal\n"), 0o644))
	_, received := startGreeter(t, "10.0.0.9:5432")
	startGreeter(t, "10.0.0.9:6379")
	startGreeter(t, "0.0.0.0:6380")
	f.must("set", "db", "policy.protocol=tcp", "endpoints=[{address: '10.0.0.9:5432', zone: a}]")
	f.must("set", "cache", "ports=[{name: redis, port: 6380, protocol: tcp}]", "endpoints=[{address: '10.0.0.9:6379', zone: a}]")
	f.must("deploy", "api", "--", testapp)
	f.must("deploy", "vault", "--mtls", "--", testapp)
	f.must("set", "vault", "policy.allowedCallers=agent/m1/shop", "--force")

	t.Log("without the capability, the agent says what it needs")
	if a := m.startAgent("-all"); a.wait() == nil || !strings.Contains(a.out.String(), "CAP_NET_BIND_SERVICE") {
		t.Fatalf("the agent exited with %v:\n%s", a.err, a.out)
	}
	start := func(flags ...string) *process {
		a := m.startAgent("+net_bind_service", flags...)
		a.waitFor("agent is up")
		return a
	}
	a := start()

	t.Log("programs call services as the workloads of their users")
	m.await(shopUser, "curl -sS http://api", "api-00001")
	m.await(shopUser, "curl -sS http://vault.fairlead.internal", "vault-00001")
	m.await(batchUser, "curl -sS -w '%{http_code}' http://vault", "403")
	m.await(strangerUser, "curl -s http://api || echo refused", "refused")
	a.waitFor("--workload NAME=" + strangerUser)

	t.Log("a service that limits callers by path tells the workloads apart")
	f.must("deploy", "ledger", "--mtls", "--", testapp)
	f.must("set", "ledger", "paths=[{path: /admin, callers: [agent/m1/shop]}]")
	m.await(batchUser, "curl -sS -w '%{http_code}' http://ledger/admin", "403")
	m.await(batchUser, "curl -sS http://ledger", "ledger-00001")
	m.await(shopUser, "curl -sS http://ledger/admin", "ledger-00001")
	m.await(shopUser, "curl -sS http://missing", "Could not resolve")
	eventually(t, "explain shows both callers", func() bool {
		m.as(shopUser, "curl http://vault")
		m.as(batchUser, "curl http://vault")
		out := f.run("explain", "vault").all()
		return strings.Contains(out, "shop") && strings.Contains(out, "batch")
	})

	t.Log("a name does not resolve to an address at which another program listens")
	m.await(shopUser, "getent hosts cache || echo unresolved", "unresolved")
	a.waitFor(":6380: address already in use")
	m.await(shopUser, "curl -s http://"+m.metrics+"/metrics | grep unserved", `name="cache"} 1`)

	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, "127.77.0.53:53")
	}}
	dialer := &net.Dialer{Resolver: resolver}
	db, err := dialer.Dial("tcp4", "db.fairlead.internal.:5432")
	check(err)
	defer db.Close()
	replies, dbAddress := bufio.NewReader(db), db.RemoteAddr().String()
	_, err = replies.ReadString('\n')
	check(err)

	t.Log("data arrives although its sender has gone before the proxy accepts it")
	check(syscall.Kill(m.proxyPID(), syscall.SIGSTOP))
	hasty, err := net.Dial("tcp", dbAddress)
	check(err)
	fmt.Fprintln(hasty, "last words")
	hasty.Close()
	check(syscall.Kill(m.proxyPID(), syscall.SIGCONT))
	select {
	case <-received:
	case <-time.After(hangTimeout):
		t.Fatal("the data was lost")
	}

	t.Log("with control down, the proxy reaches a service that only the agent's other clients have used")
	f.must("deploy", "mail", "--", testapp)
	socket := filepath.Join(dir, "data", "agent.sock")
	m.await("0", "curl -sS --unix-socket "+socket+" 'http://agent/v1/resolve/mail?wait=1s'", "mail-00001")
	f.control.kill()
	m.await(shopUser, "curl -sS http://mail", "mail-00001")

	t.Log("with control down, a crash, a restart and an upgrade of the agent break nothing")
	ctx, cancel := context.WithCancel(t.Context())
	calls := &load{t: t, stop: cancel}
	client := &http.Client{Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}, Timeout: hangTimeout}
	calls.wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			resp, err := client.Get("http://api.fairlead.internal./")
			if err != nil {
				calls.fail(err.Error())
				continue
			}
			if _, err = io.Copy(io.Discard, resp.Body); resp.Body.Close() != nil || err != nil || resp.StatusCode != http.StatusOK {
				calls.fail(fmt.Sprint(resp.Status, err))
			}
			calls.succeeded.Add(1)
		}
	})
	first := m.proxyPID()
	a.kill()
	a = start()
	for _, zone := range []string{"a", "b"} { // like another program, other settings need another proxy
		a.signal(syscall.SIGUSR2)
		check(a.wait())
		calls.waitMore(20)
		a = start("--zone", zone)
		calls.waitMore(200)
	}
	fmt.Fprintln(db, "still there")
	if line, err := replies.ReadString('\n'); line != "still there\n" || m.proxyPID() == first {
		t.Errorf("the open connection returned %q, %v; the proxy was %d and is %d", line, err, first, m.proxyPID())
	}
	db.Close()
	eventually(t, "the first proxy exits", func() bool { return !alive(first) })
	calls.waitMore(20)
	calls.finish()

	t.Log("a crashed proxy comes back at the same addresses, without a lookup")
	crashed := m.proxyPID()
	check(syscall.Kill(crashed, syscall.SIGKILL))
	eventually(t, "the database answers again", func() bool {
		conn, err := net.Dial("tcp", dbAddress)
		if err != nil {
			return false
		}
		defer conn.Close()
		greeting, _ := bufio.NewReader(conn).ReadString('\n')
		return strings.Contains(greeting, "10.0.0.9:5432") && !alive(crashed)
	})
	m.await(shopUser, "curl -sS http://vault", "vault-00001")

	last := m.proxyPID()
	a.signal(syscall.SIGTERM)
	check(a.wait())
	eventually(t, "the proxy stops with its agent", func() bool { return !alive(last) })
}
