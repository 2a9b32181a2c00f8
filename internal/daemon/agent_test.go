package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/resolver"
)

// expiredIdentity creates the CA in data and returns a directory with an expired caller identity
// signed by it.
func expiredIdentity(t *testing.T, data, name string) string {
	t.Helper()
	a, err := identity.OpenCA(filepath.Join(data, dirCA), identity.CAOptions{Lifetime: time.Nanosecond})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	key, err := credential.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := key.NewCSR()
	if err != nil {
		t.Fatal(err)
	}
	cert, err := a.Sign(csr, identity.ID{TrustDomain: a.TrustDomain(), Role: identity.Caller, Name: name})
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "expired")
	if err := (credential.Files{Key: key.PEM, Cert: cert, Bundle: a.Bundle()}).Write(dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestExpiredIdentity_CanOnlyRenew(t *testing.T) {
	t.Parallel()
	data, state := tempDataDir(t), t.TempDir()
	if err := os.MkdirAll(data, 0o700); err != nil {
		t.Fatal(err)
	}
	expired := expiredIdentity(t, data, "batch")
	control, api := startControl(t, data, anyPort)
	if code, _, errs := fairlead(t, data, "set", "pay", "endpoints=[{address: '127.0.0.1:9', zone: z}]"); code != 0 {
		t.Fatal(errs)
	}
	cfg := resolver.Config{StateDir: state, Services: []string{"pay"}, Servers: []string{api}, IdentityDir: issueCaller(t, data, "batch"), InitialFetchTimeout: -1}
	first, err := resolver.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	err = errors.Join(first.Await(ctx, "pay"), pollUntil(ctx, func() bool { return len(first.PersistedServices()) == 1 }), first.Close())
	if err != nil {
		t.Fatal(err)
	}

	// An expired identity cannot resolve services.
	f, err := credential.Open(expired)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := grpc.NewClient(api, grpc.WithTransportCredentials(credentials.NewTLS(f.TLS())))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = fairleadv1.NewResolveServiceClient(conn).Resolve(ctx, &fairleadv1.ResolveRequest{Service: "pay"})
	if err := errcode.FromGRPC(err); !errors.Is(err, errcode.Forbidden) || !strings.Contains(err.Error(), "expired") {
		t.Errorf("Resolve with an expired identity = %v, want Forbidden", err)
	}

	// During the outage, the resolver routes from its cache.
	if err := control.stop(); err != nil {
		t.Fatal(err)
	}
	cfg.IdentityDir = expired
	r, err := resolver.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Pick("pay"); err != nil || r.Status().Connected || time.Now().Before(f.NotAfter()) {
		t.Errorf("during the outage: Pick error = %v, connected = %v, identity expires %s", err, r.Status().Connected, f.NotAfter())
	}
	// After the outage, the resolver renews its identity and reconnects.
	startControl(t, data, api)
	if err := pollUntil(ctx, func() bool { return r.Status().Connected }); err != nil || time.Now().After(f.NotAfter()) {
		t.Errorf("after the outage: error = %v, identity expires %s, warnings = %v", err, f.NotAfter(), r.Status().Warnings)
	}
}

func agentRunner(o options.Agent) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		o.Process, o.Ops = p, anyPort
		return Roles{}.Agent(ctx, o)
	}
}

func TestAgent_ServesSocketAndPort(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	if code, _, errs := fairlead(t, data, "set", "pay", "endpoints=[{address: '127.0.0.1:9', zone: z}]"); code != 0 {
		t.Fatal(errs)
	}
	tokens, socket := filepath.Join(t.TempDir(), "tokens"), filepath.Join(filepath.Dir(data), "a.sock")
	if err := os.WriteFile(tokens, []byte("# workload and token\nweb token-of-the-web-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	o := options.Agent{
		Join: options.Join{Name: "m1", Control: []string{api}, Token: createToken(t, data, "agent")}, Socket: socket, Listen: anyPort, AccessTokensFile: tokens,
	}
	a := run(t, agentRunner(o), data)
	port := a.waitFor(`agent is up: m1 on \S+ and http://([0-9.:]+)/`)[1]
	code, out, errs := 0, "", ""
	if err := pollUntil(t.Context(), func() bool {
		code, out, errs = fairlead(t, data, "resolve", "pay", "--agent", socket, "--wait", "1s")
		return code == 0
	}); err != nil || !strings.Contains(out, "127.0.0.1:9") || !strings.Contains(out, "from stream") {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+port+"/v1/status", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer token-of-the-web-1")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	var m struct{ Workload, Identity string }
	if err := errors.Join(err, json.Unmarshal(body, &m)); err != nil || m.Workload != "web" || m.Identity != "spiffe://fairlead/agent/m1" {
		t.Errorf("status = %s, %v; want workload web on agent m1", body, err)
	}
	// The socket serves gRPC without TLS.
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return listen.DialUnix(ctx, socket) }
	conn, err := grpc.NewClient("passthrough:///agent", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	resolved, err := fairleadv1.NewResolveServiceClient(conn).Resolve(t.Context(), &fairleadv1.ResolveRequest{Service: "pay"})
	if err != nil || len(resolved.GetEndpoints()) != 1 {
		t.Errorf("Resolve over gRPC = %v, %v; want one endpoint", resolved, err)
	}
	if err := a.stop(); err != nil {
		t.Error(err)
	}
}

func TestAgent_RejectsInvalidOptions(t *testing.T) {
	t.Parallel()
	data, worldReadable := tempDataDir(t), filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(worldReadable, []byte("web token-of-the-web-1\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	short := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(short, []byte("web short\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(t.TempDir(), "a.sock")
	regularFile := filepath.Join(t.TempDir(), "precious")
	if err := os.WriteFile(regularFile, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	live, err := net.Listen("unix", filepath.Join(t.TempDir(), "live.sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer live.Close()
	for wantErr, o := range map[string]options.Agent{
		"accessible to other users": {Join: options.Join{Name: "m1", Control: []string{"127.0.0.1:1"}}, Socket: socket, AccessTokensFile: worldReadable},
		"at least 16 characters":    {Join: options.Join{Name: "m1", Control: []string{"127.0.0.1:1"}}, Socket: socket, AccessTokensFile: short},
		"no identity found":         {Join: options.Join{Control: []string{"127.0.0.1:1"}}, Socket: socket, IdentityDir: t.TempDir()},
		"must be 1 to 128 letters":  {Join: options.Join{Control: []string{"127.0.0.1:1"}}, Socket: socket},
		"has no join token":         {Join: options.Join{Name: "m1", Control: []string{"127.0.0.1:1"}}, Socket: socket, Listen: anyPort},
		"invalid --proxy-network":   {Join: options.Join{Name: "m1"}, Proxy: options.NodeProxy{On: true, Network: "10.0.0.0/16"}},
		"need the proxy":            {Join: options.Join{Name: "m1"}, Proxy: options.NodeProxy{Pods: "node-1"}},
		"is not a socket":           {Join: options.Join{Name: "m1", Control: []string{"127.0.0.1:1"}}, Socket: regularFile, Listen: anyPort},
		"the socket is in use":      {Join: options.Join{Name: "m1", Control: []string{"127.0.0.1:1"}}, Socket: live.Addr().String(), Listen: anyPort},
	} {
		wantErrorContains(t, run(t, agentRunner(o), data).wait(), wantErr)
	}
	if readFile(t, regularFile) != "x" {
		t.Error("the agent replaced a regular file at the socket path")
	}
}
