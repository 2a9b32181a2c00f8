//go:build slow

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	testpb "google.golang.org/grpc/interop/grpc_testing"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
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

	t.Log("Python: turning mTLS on and off, a traffic split and a rollback fail no request")
	w.must("deploy", "web", "--source", "testdata/mtls", "--env", "MTLS=0", "--readiness-probe", "/", "--", "python3", "server.py")
	subscribe("web")
	load := w.startLoad("web", "/", 2)
	more, stop := repeatCall(t, func() error { _, err := post("web"); return err })
	defer stop()
	const caller = "spiffe://fairlead/caller/batch"
	for _, step := range []struct{ command, want []string }{
		{[]string{"deploy", "web", "--mtls", "--env", "MTLS=1"}, []string{caller}},
		{[]string{"rollback", "web"}, []string{"plaintext"}},
		{[]string{"traffic", "web", "web-00001=50", "web-00002=50"}, []string{caller, "plaintext"}},
		{[]string{"traffic", "web", "web-00002=100"}, []string{caller}},
		{[]string{"traffic", "web", "LATEST=100"}, nil},
		{[]string{"deploy", "web", "--no-mtls", "--env", "MTLS=0"}, []string{"plaintext"}},
	} {
		w.must(step.command...)
		for _, want := range step.want {
			eventually(t, fmt.Sprint(want, " after ", step.command), func() bool {
				body, _ := post("web")
				return strings.HasSuffix(body, want)
			})
		}
		load.waitMore(50)
		more()
	}
	load.finish()
	stop()

	t.Log("a program that does not serve TLS never becomes ready")
	if out := w.run("deploy", "web", "--mtls", "--readiness-probe", "", "--ready-timeout", "3s"); out.code == 0 || !strings.Contains(out.all(), "TLS handshake") {
		t.Errorf("exit status %d:\n%s", out.code, out.all())
	}

	t.Log("grpc-go, through grpcresolver and the gateway")
	w.must("deploy", "echo", "--mtls", "--protocol", "grpc", "--env", "MTLS=1", "--", build("./testgrpc"))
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

	t.Log("the policy of a service that is not deployed, whose address has another identity")
	w.must("deploy", "vault", "--mtls", "--", build("../examples/mtls"))
	subscribe("vault")
	pick, err := r.Pick("vault")
	if err != nil {
		t.Fatal(err)
	}
	address := pick.Address()
	pick.Done(resolver.Unknown)
	w.must("set", "ledger", "endpoints=https://"+address)
	w.must("expose", "ledger")
	writeTree(t, w.data, map[string]string{"policy.yaml": "mtls: true"})
	w.must("set", "ledger", "policy=@"+filepath.Join(w.data, "policy.yaml"))
	explains("ledger", "wrong-identity")

	t.Log("a CA rotation fails no request, even with a handshake for each")
	w.must("deploy", "web", "--mtls", "--env", "MTLS=1")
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
	if body, err := post("vault"); !strings.Contains(body, "caller/batch") {
		t.Errorf("response = %q, %v", body, err)
	}
	w.up("--min-ready", "200ms")
	eventually(t, "the gateway to reach vault", func() bool {
		_, body, _, _ := w.tryGet("vault", "/")
		return strings.Contains(body, "gateway/")
	})

	t.Log("a revoked service is refused")
	w.must("identity", "revoke", "service/vault", "--reason", "leaked")
	explains("vault", "MTLSHandshakeFailed")
	eventually(t, "the resolver to refuse vault", func() bool {
		_, err := post("vault")
		return errors.Is(err, resolver.ErrRevoked)
	})
}
