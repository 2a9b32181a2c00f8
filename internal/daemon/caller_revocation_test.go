package daemon

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
)

func relayRunner(j options.Join, listen string) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Relay(ctx, options.Relay{Process: p, Join: j, Listen: listen, Ops: anyPort})
	}
}

// The control plane and relays close a revoked caller's streams, and still deny it after they
// restart.
func TestRevoke_DisconnectsCaller(t *testing.T) {
	t.Parallel()
	data, relayData := tempDataDir(t), tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	joining := options.Join{Name: "r1", Control: []string{api}, Token: createToken(t, data, "relay")}
	relay := run(t, relayRunner(joining, anyPort), relayData)
	relayAddr := relay.waitFor(`subscribers ([0-9.:]+)`)[1]
	if code, _, errs := fairlead(t, data, "set", "pay", "endpoints=[{address: '127.0.0.1:9', zone: z}]"); code != 0 {
		t.Fatal(errs)
	}
	waitForOutput(t, data, "127.0.0.1:9", "resolve", "pay")
	dir, other := issueCaller(t, data, "batch"), issueCaller(t, data, "other")
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()

	wantShown := func(want string, args ...string) {
		t.Helper()
		if code, out, errs := fairlead(t, t.TempDir(), append(args, "identity", "show", dir)...); code != 0 || !strings.Contains(out, want) {
			t.Errorf("identity show: exit %d, unexpected output:\n%s%s", code, out, errs)
		}
	}
	wantShown("revoked  no (checked with "+api, "--api", api)
	wantShown("revoked  unknown, cannot query the control plane", "--api", porttest.Refusing(t).Address())
	resolvers := map[string]*resolver.Resolver{} // keyed by server address
	for _, server := range []string{api, relayAddr} {
		r, err := resolver.Open(ctx, resolver.Config{StateDir: t.TempDir(), Services: []string{"pay"}, Servers: []string{server}, IdentityDir: dir, InitialFetchTimeout: -1})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		if err := r.Await(ctx, "pay"); err != nil {
			t.Fatalf("at %s: %v", server, err)
		}
		resolvers[server] = r
	}
	for _, unknown := range []string{"btach", "host/batch", "service/batch"} {
		if code, out, _ := fairlead(t, data, "identity", "revoke", unknown); code == 0 {
			t.Errorf("revoked %s, which was never issued: %s", unknown, out)
		}
	}
	if code, out, errs := fairlead(t, data, "identity", "revoke", "batch", "--reason", "its laptop was stolen"); code != 0 || !strings.Contains(out, "spiffe://fairlead/caller/batch is revoked") {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	for server, r := range resolvers {
		if err := pollUntil(ctx, func() bool { s := r.Status(); return s.Revoked && !s.Connected }); err != nil {
			t.Errorf("the revoked caller of %s has status %+v", server, r.Status())
		}
		if _, err := r.Pick("pay"); err != nil {
			t.Errorf("Pick from the cached view: %v", err)
		}
		waitForRevoked(t, ctx, server, dir)
	}
	if err := subscribeOnce(ctx, api, other); err != nil {
		t.Errorf("an unrevoked caller cannot subscribe: %v", err)
	}
	if code, _, errs := fairlead(t, t.TempDir(), "--api", api, "identity", "renew", dir); code == 0 || !strings.Contains(errs, "is revoked") {
		t.Errorf("renew: exit %d, want a revocation error: %s", code, errs)
	}
	wantShown("revoked  yes, permanently (checked with "+api, "--api", api)
	if code, out, _ := fairlead(t, data, "get", "identities"); code != 0 || !strings.Contains(out, "its laptop was stolen") || !strings.Contains(out, "caller/other") {
		t.Errorf("get identities lacks the reason or the other caller:\n%s", out)
	}

	stopRoles(t, control, relay)
	relay = run(t, relayRunner(options.Join{Name: "r1", Control: []string{api}}, relayAddr), relayData) // the control plane is down
	relay.waitFor(`subscribers ([0-9.:]+)`)
	waitForRevoked(t, ctx, relayAddr, dir)
	if err := subscribeOnce(ctx, relayAddr, other); err != nil {
		t.Errorf("an unrevoked caller cannot subscribe at the relay: %v", err)
	}
	startControl(t, data, api)
	waitForRevoked(t, ctx, api, dir)
}

func stopRoles(t *testing.T, roles ...*role) {
	t.Helper()
	for _, r := range roles {
		if err := r.stop(); err != nil {
			t.Error(err)
		}
	}
}

// waitForRevoked waits until the server at address denies the identity as revoked.
func waitForRevoked(t *testing.T, ctx context.Context, address, identity string) {
	t.Helper()
	var err error
	if pollUntil(ctx, func() bool {
		err = subscribeOnce(ctx, address, identity)
		return errors.Is(err, errcode.Forbidden)
	}) != nil || !strings.Contains(err.Error(), "identity is revoked") {
		t.Errorf("Subscribe at %s = %v, want a revocation error", address, err)
	}
}

// subscribeOnce opens a subscription stream and waits for the first response.
func subscribeOnce(ctx context.Context, address, identity string) error {
	f, err := credential.Open(identity)
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(f.TLS())))
	if err != nil {
		return err
	}
	defer conn.Close()
	stream, err := fairleadv1.NewSubscriptionServiceClient(conn).Subscribe(ctx)
	if err != nil {
		return errcode.FromGRPC(err)
	}
	hello := &fairleadv1.SubscribeHello{Name: filepath.Base(identity), Session: newSessionID(), CacheEmpty: true, RelaysFailed: true}
	if err := stream.Send(&fairleadv1.SubscribeRequest{Message: &fairleadv1.SubscribeRequest_Hello{Hello: hello}}); err != nil {
		return errcode.FromGRPC(err)
	}
	_, err = stream.Recv()
	return errcode.FromGRPC(err)
}

func TestIssueCaller_DuplicateRequiresReissue(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	startControl(t, data, anyPort)
	issueCaller(t, data, "batch")
	issue := func(more ...string) (int, string) {
		code, _, errs := fairlead(t, data, append([]string{"identity", "caller", "batch", "--out", filepath.Join(t.TempDir(), "x")}, more...)...)
		return code, errs
	}
	if code, errs := issue(); code == 0 || !strings.Contains(errs, "was already issued") || !strings.Contains(errs, "--reissue") || !strings.Contains(errs, "identity renew") {
		t.Errorf("second issue: exit %d, want an error with hints: %s", code, errs)
	}
	if code, errs := issue("--reissue"); code != 0 {
		t.Errorf("reissue: exit %d: %s", code, errs)
	}
	for range 2 { // revocation is idempotent
		if code, _, errs := fairlead(t, data, "identity", "revoke", "batch"); code != 0 {
			t.Errorf("exit %d: %s", code, errs)
		}
	}
	if code, errs := issue("--reissue"); code == 0 || !strings.Contains(errs, "was revoked") || !strings.Contains(errs, "use a new name") {
		t.Errorf("reissue of a revoked name: exit %d, want a revocation error: %s", code, errs)
	}
}
