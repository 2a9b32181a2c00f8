//go:build slow

package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	testpb "google.golang.org/grpc/interop/grpc_testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/view"
)

// repeatCall calls f until stop is called. Every call must succeed. more waits for further calls.
func repeatCall(t *testing.T, f func() error) (more, stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var calls atomic.Int64
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			if err := f(); err != nil {
				t.Error(err)
			}
			calls.Add(1)
		}
	})
	more = func() {
		goal := calls.Load() + 50
		eventually(t, "more calls", func() bool { return calls.Load() >= goal })
	}
	return more, func() { cancel(); running.Wait() }
}

// endpointOf returns the endpoint of a service that has one instance.
func (w *fixture) endpointOf(service string) (e *pb.ResolvedEndpoint) {
	eventually(w.t, "an endpoint of "+service, func() bool {
		for _, e = range query[pb.ResolveResponse](w, "resolve", service).GetEndpoints() {
			if e.GetWeight() > 0 {
				return true
			}
		}
		return false
	})
	return e
}

func (w *fixture) checkRefusesPlaintext(service string) {
	w.t.Helper()
	e := w.endpointOf(service)
	if code, body := (route{e.GetAddress(), service}).send(http.MethodGet); code != 0 || !e.GetMtls() {
		w.t.Errorf("%v answered a plaintext request with %d %s", e, code, body)
	}
}

// greeted reads the first line from testdata/mtls/server.py, and checks that it echoes another.
func greeted(conn net.Conn) (revision string, err error) {
	lines := bufio.NewReader(conn)
	if revision, err = lines.ReadString('\n'); err == nil {
		fmt.Fprintln(conn, "ping")
		_, err = lines.ReadString('\n')
	}
	return strings.TrimSpace(revision), err
}

func TestMTLS(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "200ms")
	identity := filepath.Join(t.TempDir(), "identity")
	w.must("identity", "caller", "batch", "--out", identity)
	r, err := resolver.Open(t.Context(), resolver.Config{StateDir: t.TempDir(), Servers: []string{w.api}, IdentityDir: identity})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	subscribe := func(service string) {
		if err := r.Subscribe(service); err != nil {
			t.Fatal(err)
		}
		eventually(t, "a view of "+service, func() bool {
			p, err := r.Pick(service)
			p.Done(resolver.Unknown)
			return err == nil
		})
	}
	client := &http.Client{Transport: httpresolver.New(r)}
	post := func(service string) (string, error) { // a POST is retried only if it was not sent
		resp, err := client.Post("http://"+service+"/", "text/plain", nil)
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err == nil && resp.StatusCode != http.StatusOK {
			err = fmt.Errorf("status %d: %s", resp.StatusCode, body)
		}
		return string(body), err
	}
	build := func(pkg string) string {
		program := filepath.Join(filepath.Dir(testapp), "mtls-"+filepath.Base(pkg))
		if out, err := exec.Command("go", "build", "-o", program, pkg).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return program
	}
	explains := func(service, reason string) {
		eventually(t, service+" to report "+reason, func() bool {
			w.tryGet(service, "/")
			return strings.Contains(w.must("explain", service, "-o", "json").stdout, reason)
		})
	}

	t.Log("turning mTLS on and off, a traffic split and a rollback fail no request")
	w.must("deploy", "web", "--readiness-probe", "/", "--", testapp, "-graceful")
	subscribe("web")
	load := w.startLoad("web", "/", 2)
	more, stop := repeatCall(t, func() error { _, err := post("web"); return err })
	defer stop()
	for _, step := range []struct{ command, want []string }{
		{[]string{"deploy", "web", "--mtls"}, []string{"web-00002"}},
		{[]string{"rollback", "web", "--to", "web-00001"}, []string{"web-00001"}},
		{[]string{"traffic", "web", "web-00001=50", "web-00002=50"}, []string{"web-00001", "web-00002"}},
		{[]string{"traffic", "web", "web-00002=100"}, []string{"web-00002"}},
		{[]string{"traffic", "web", "LATEST=100"}, nil},
		{[]string{"deploy", "web", "--no-mtls", "--force"}, []string{"web-00003"}},
	} {
		w.must(step.command...)
		for _, want := range step.want {
			eventually(t, fmt.Sprint(want, " after ", step.command), func() bool {
				body, _ := post("web")
				return strings.HasPrefix(body, want)
			})
		}
		load.waitMore(50)
		more()
	}
	load.finish()
	stop()

	t.Log("grpc-go, through grpcresolver and the gateway")
	w.must("deploy", "echo", "--mtls", "--protocol", "grpc", "--", build("./testgrpc"))
	subscribe("echo")
	for target, option := range map[string]grpc.DialOption{"fairlead:///echo": grpcresolver.Option(r), w.gateway: grpc.WithAuthority("echo.localhost")} {
		conn, err := grpc.NewClient(target, option, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := testpb.NewTestServiceClient(conn).UnaryCall(t.Context(), &testpb.SimpleRequest{}); err != nil {
			t.Errorf("%s: %v", target, err)
		}
		conn.Close()
	}

	t.Log("WebSockets, and a client that prefers HTTP/2")
	w.must("deploy", "vault", "--mtls", "--", testapp)
	subscribe("vault")
	w.checkRefusesPlaintext("vault")
	address := w.endpointOf("vault").GetAddress()
	ws, _, err := websocket.Dial(t.Context(), "ws://"+w.gateway+"/ws", &websocket.DialOptions{Host: "vault.localhost"})
	if err != nil {
		t.Fatal(err)
	}
	defer ws.CloseNow()
	if err := ws.Write(t.Context(), websocket.MessageText, []byte("hi")); err != nil {
		t.Fatal(err)
	}
	if _, data, err := ws.Read(t.Context()); err != nil || string(data) != "vault-00001 hi" {
		t.Errorf("WebSocket: %q, %v", data, err)
	}
	direct := &http.Client{Transport: &http.Transport{TLSClientConfig: r.ClientTLS("vault"), ForceAttemptHTTP2: true}}
	resp, err := direct.Get("https://" + address)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()

	t.Log("a server that speaks first; a change of policy and a revocation end open connections")
	w.must("deploy", "db", "--mtls", "--protocol", "tcp", "--source", "testdata/mtls", "--", "python3", "server.py")
	db := w.endpointOf("db").GetAddress()
	for caller, command := range map[string][]string{
		"denied":  {"set", "db", "policy.allowedCallers=caller/revoked", "--force"},
		"revoked": {"identity", "revoke", "caller/revoked"},
	} {
		dir := filepath.Join(t.TempDir(), caller)
		w.must("identity", "caller", caller, "--out", dir)
		own, _ := credential.Open(dir)
		var conn *tls.Conn
		connect := func() bool {
			if conn, err = tls.Dial("tcp", db, credential.ServiceTLS(own, "db", nil)); err != nil {
				return false
			}
			conn.SetDeadline(time.Now().Add(hangTimeout))
			revision, err := greeted(conn)
			return err == nil && revision == "db-00001"
		}
		eventually(t, "a greeting", connect)
		w.must(command...)
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) || connect() {
			t.Errorf("the %s caller's connection ended with %v, or it can connect again", caller, err)
		}
	}

	w.must("identity", "revoke", "caller/denied") // it would hold up the CA rotation

	t.Log("the policy of a service that is not deployed, whose address has another identity")
	w.must("set", "ledger", "endpoints=https://"+address)
	w.must("expose", "ledger")
	writeTree(t, w.data, map[string]string{"policy.yaml": "mtls: true"})
	if r := w.run("set", "ledger", "policy=@"+filepath.Join(w.data, "policy.yaml")); r.code == 0 || !strings.Contains(r.stderr, "does not complete a handshake") {
		t.Errorf("turning on mTLS: exit %d\n%s", r.code, r.all())
	}
	w.must("set", "ledger", "policy=@"+filepath.Join(w.data, "policy.yaml"), "--force")
	explains("ledger", "wrong-identity")

	t.Log("a CA rotation fails no request, even with a handshake for each")
	w.must("deploy", "web", "--mtls")
	load = w.startLoad("web", "/", 1)
	more, stop = repeatCall(t, func() error {
		client.CloseIdleConnections()
		_, webErr := post("web")
		_, vaultErr := post("vault")
		return errors.Join(webErr, vaultErr)
	})
	defer stop()
	w.must("cluster", "ca", "rotate")
	eventually(t, "the old root to be retired", func() bool { return w.run("cluster", "ca", "retire").code == 0 })
	more()
	load.finish()
	stop()

	t.Log("new connections need no control plane, and adopted instances keep the setting")
	up.kill()
	client.CloseIdleConnections()
	if body, err := post("vault"); err != nil {
		t.Errorf("response = %q, %v", body, err)
	}
	w.up("--min-ready", "200ms")
	eventually(t, "the gateway to reach vault", func() bool {
		_, body, _, _ := w.tryGet("vault", "/")
		return strings.HasPrefix(body, "vault-00001")
	})

	t.Log("a revoked service is refused")
	w.must("identity", "revoke", "service/vault", "--reason", "leaked")
	explains("vault", "MTLSHandshakeFailed")
	eventually(t, "the resolver to refuse vault", func() bool {
		_, err := post("vault")
		return errors.Is(err, resolver.ErrRevoked)
	})
}

func TestMTLS_WholeRegionWithEnvoy(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t, "--rollback-window", "1s")
	manifest := c.writeTemp("web.yaml", fmt.Sprintf(`{apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: web},
  spec: {template: {spec: {containers: [{command: [%q, -graceful]}]}}}}`, testapp))
	c.must("apply", "-f", manifest)
	c.must("deploy", "db", "--protocol", "tcp", "--source", "testdata/mtls", "--", "python3", "server.py")
	c.must("set", "ledger", "endpoints=127.0.0.1:9", noProbes)
	plaintext := func() (found []string) {
		for _, p := range query[pb.Resource](c.fixture, "status", "default-access").GetDefaultAccessStatus().GetPlaintext() {
			found = append(found, p.GetDetails()["service"]+":"+p.GetReason())
		}
		return found
	}
	explains := func(text string) {
		eventually(t, "explain to report "+text, func() bool { return strings.Contains(c.must("explain", "web", "-o", "json").stdout, text) })
	}

	anonymous := c.startClients([]clientKind{envoyDelta})[0]
	c.waitCurrent("web", 1)
	if out := c.run("set", "default-access", "mtls=true"); out.code == 0 || !strings.Contains(out.stderr, "anonymous") {
		t.Fatalf("with an anonymous client, exit status %d:\n%s", out.code, out.all())
	}
	agent, db := c.startAgent(porttest.Free(t), "--token", c.token("agent")), porttest.Free(t)
	agentAddress := c.xds
	shop, other := c.startClient(envoyDelta, "--workload", "shop", "--service=db="+db), c.startClient(envoySotW, "--workload", "other")
	_, identity := c.startRelay()
	batch := c.startClient(envoyDelta, "--identity", identity)
	clients := []*xdsClient{shop, other, batch}
	awaitAll := func(revision string) {
		for _, x := range clients {
			x.route.waitFor(t, http.StatusOK, revision)
		}
	}
	greet := func() (string, error) {
		conn, err := net.Dial("tcp", db)
		if err != nil {
			return "", err
		}
		defer conn.Close()
		return greeted(conn)
	}
	awaitAll("web-00001")
	eventually(t, "Envoy to reach db", func() bool { _, err := greet(); return err == nil })

	t.Log("switching the region fails no request")
	waitMore, finish := loadAll(t, clients)
	gatewayLoad := c.startLoad("web", "/", 1)
	more, stop := repeatCall(t, func() error { _, err := greet(); return err })
	defer stop()
	c.must("set", "default-access", "mtls=true", "--force")
	eventually(t, "only ledger to be plaintext", func() bool { return slices.Equal(plaintext(), []string{"ledger:PlaintextSource"}) })
	awaitAll("web-00002")
	c.checkRefusesPlaintext("web")
	if revision, err := greet(); revision != "db-00002" || !c.endpointOf("db").GetMtls() {
		t.Errorf("db greeted with %q, %v", revision, err)
	}
	anonymous.route.waitFor(t, http.StatusServiceUnavailable, "")
	explains("ClientRejectedUpdate")
	anonymous.kill()

	t.Log("an unchanged manifest changes nothing, and a rollback is reported but not undone")
	c.must("diff", "-f", manifest)
	c.must("apply", "-f", manifest)
	if out := c.run("deploy", "web", "--no-mtls"); out.code != 2 {
		t.Errorf("--no-mtls: exit status %d:\n%s", out.code, out.all())
	}
	c.must("rollback", "web", "--to", "web-00001")
	awaitAll("web-00001")
	explains("RedeployNeeded")
	c.must("traffic", "web", "web-00001=50", "web-00002=50")
	awaitAll("web-00002")
	c.must("traffic", "web", "LATEST=100")
	waitMore()
	c.must("deploy", "web", "--force")
	awaitAll("web-00003")

	t.Log("a CA rotation needs no restart")
	c.must("cluster", "ca", "rotate")
	eventually(t, "only the caller to use the old root", func() bool {
		out := c.must("cluster", "ca", "status").stdout
		return strings.Contains(out, "reissuing") && !regexp.MustCompile(`(host|agent|gateway|relay|prober|control)/`).MatchString(out)
	})
	more()
	c.must("identity", "renew", identity)
	c.must("restart", "web") // so that there are new handshakes
	more()
	batch.route.waitFor(t, http.StatusOK, "")
	c.must("cluster", "ca", "retire", "--force")
	eventually(t, "the old root to be distrusted", func() bool {
		return !regexp.MustCompile(`(host|agent)/`).MatchString(c.must("cluster", "ca", "status").stdout)
	})
	more()
	waitMore()
	finish()
	gatewayLoad.finish()
	stop()
	time.Sleep(5 * time.Second) // Envoy closes its idle connections
	awaitAll("web-00003")

	t.Log("the instance tells an agent's workloads apart")
	c.setPolicy("web", "allowedCallers: [agent/a1/shop]")
	for workload, want := range map[string]bool{"shop": true, "other": false} {
		own, _ := credential.Open(filepath.Join(c.data, "agent/a1/workloads", workload))
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: credential.ServiceTLS(own, "web", nil), DisableKeepAlives: true}}
		eventually(t, fmt.Sprint("the access of ", workload, " to be ", want), func() bool {
			resp, err := client.Get("https://" + c.endpointOf("web").GetAddress())
			if err == nil {
				resp.Body.Close()
			}
			return err == nil && want || credential.IsRejection(err) && !want
		})
	}

	t.Log("an agent and its Envoy start while the control plane is down")
	c.server.kill()
	agent.kill()
	shop.kill()
	c.startAgent(agentAddress)
	shop = c.runClient(shop.clientKind, shop.route.address, shop.config)
	shop.route.waitFor(t, http.StatusOK, "web-00003")

	t.Log("a revoked service is refused")
	c.up("--min-ready", "200ms")
	c.must("identity", "revoke", "service/web")
	shop.route.waitFor(t, http.StatusServiceUnavailable, "no healthy upstream")
}

func TestMTLS_EnvoyWakesService(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "web", "--mtls", "--min-instances", "0", "--max-instances", "1", "--idle-timeout", "5s", "--", testapp, "-graceful")
	c.setPolicy("web", "allowedCallers: [agent/local/shop]")
	shop := c.startClients([]clientKind{envoyDelta}, "--workload", "shop")[0]
	eventually(t, "web to sleep", func() bool { return strings.HasPrefix(c.endpointOf("web").GetInstance(), view.ActivatorPrefix) })
	c.waitCurrent("web", 1)
	if code, body := shop.route.send(http.MethodPost); code != http.StatusOK {
		t.Errorf("response = %d %s", code, body)
	}
}
