package daemon

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestSet_RefusesATransportThatInstancesLack(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	authority, err := identity.OpenCA(filepath.Join(data, dirCA), identity.CAOptions{})
	noError(t, err)
	keys, err := identity.OpenKeystore(t.TempDir())
	noError(t, err)
	noError(t, authority.Issue(keys, identity.ID{TrustDomain: authority.TrustDomain(), Role: identity.Service, Name: "vault"}, identity.ForHost("vm")))
	noError(t, authority.Close())
	vault, err := keys.Current()
	noError(t, err)
	gateway := run(t, upRunner(nil), data).waitFor(upLine)[1]

	awaitAnswer := func(service, want string) {
		t.Helper()
		noError(t, pollUntil(t.Context(), func() bool { return askGateway(t, gateway, service+".localhost") == want }))
	}
	wantRefusal := func(cause string, args ...string) {
		t.Helper()
		code, _, errs := fairlead(t, data, append([]string{"set"}, args...)...)
		if code == cli.ExitOK {
			t.Fatalf("set %v succeeded", args)
		}
		wantContains(t, errs, cause, "--force")
	}

	plain, _ := serveText(t, "plain")
	mustRun(t, data, "set", "web", "endpoints="+plain, "exposure={}")
	awaitAnswer("web", "plain")
	wantRefusal("does not complete a handshake", "web", "policy.mtls=true")
	wantRefusal("speaks only HTTP/1", "web", "policy.protocol=grpc")
	wantRefusal("speaks only HTTP/1", "web", "ports=[{name: api, port: 80, protocol: http2}]")
	wantRefusal("accepts connections", "web", "endpoints="+porttest.Free(t))
	if got := askGateway(t, gateway, "web.localhost"); got != "plain" {
		t.Errorf("after the refusals, the gateway answers %q", got)
	}
	replacement, _ := serveText(t, "replacement")
	mustRun(t, data, "set", "web", "endpoints="+replacement)
	awaitAnswer("web", "replacement")

	secure := mtlstest.Serve(t, mtlstest.ServerTLS(vault), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "secure") }))
	wantRefusal("does not complete a handshake", "impostor", "endpoints="+secure, "policy.mtls=true")
	mustRun(t, data, "set", "vault", "endpoints="+secure, "exposure={}")
	mustRun(t, data, "set", "vault", "policy.mtls=true")
	awaitAnswer("vault", "secure")
	wantRefusal("does not complete a handshake", "vault", "endpoints+="+plain)
	wantRefusal("may refuse plaintext", "vault", "policy.mtls=false")

	listener, err := net.Listen("tcp", anyPort)
	noError(t, err)
	server := grpc.NewServer()
	go server.Serve(listener)
	defer server.Stop()
	mustRun(t, data, "set", "rpc", "endpoints="+listener.Addr().String(), "policy.protocol=grpc")
	waitForOutput(t, data, listener.Addr().String(), "instances", "rpc")
	wantRefusal("speaks only HTTP/2", "rpc", "policy.protocol=http")
	mustRun(t, data, "set", "rpc", "policy.protocol=http", "--force")
}
