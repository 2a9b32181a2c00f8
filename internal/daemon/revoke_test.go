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
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
)

func relayOf(j options.Join, listen string) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Relay(ctx, options.Relay{Process: p, Join: j, Listen: listen, Ops: anyPort})
	}
}

// TestARevokedIdentityIsRefusedEverywhereAndItsStreamsEnd, at control and at a
// relay, within seconds, and by each after it was started anew.
func TestARevokedIdentityIsRefusedEverywhereAndItsStreamsEnd(t *testing.T) {
	data, relayData := folder(t), folder(t)
	control, api := startControl(t, data, anyPort)
	joining := options.Join{Name: "r1", Control: []string{api}, Token: token(t, data, "relay")}
	relay := run(t, relayOf(joining, anyPort), relayData)
	atRelay := relay.waitFor(`subscribers ([0-9.:]+)`)[1]
	if code, _, errs := fairlead(t, data, "source", "static", "set", "pay", "--endpoint", "127.0.0.1:9,z"); code != 0 {
		t.Fatal(errs)
	}
	says(t, data, "127.0.0.1:9", "resolve", "pay")
	dir, other := callerAt(t, data, "batch"), callerAt(t, data, "other")
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()

	shows := func(want string, args ...string) {
		t.Helper()
		if code, out, errs := fairlead(t, t.TempDir(), append(args, "identity", "show", dir)...); code != 0 || !strings.Contains(out, want) {
			t.Errorf("it is shown as, exit %d:\n%s%s", code, out, errs)
		}
	}
	shows("revoked  no, says control at "+api, "--api", api)
	shows("revoked  not known, since control was not asked", "--api", porttest.Refusing(t).Address())
	at := map[string]*resolver.Resolver{} // :: where it subscribes → by the identity that is to be revoked
	for _, plane := range []string{api, atRelay} {
		r, err := resolver.Open(ctx, resolver.Config{StateDir: t.TempDir(), Services: []string{"pay"}, Servers: []string{plane}, IdentityDir: dir, InitialFetchTimeout: -1})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		if err := r.Await(ctx, "pay"); err != nil {
			t.Fatalf("at %s: %v", plane, err)
		}
		at[plane] = r
	}
	if code, out, errs := fairlead(t, data, "identity", "revoke", "batch", "--reason", "its laptop was stolen"); code != 0 || !strings.Contains(out, "spiffe://fairlead/caller/batch is revoked") {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	for plane, r := range at {
		if err := pollUntil(ctx, func() bool { return !r.Status().Connected }); err != nil {
			t.Errorf("its stream at %s goes on", plane)
		}
		if _, err := r.Pick("pay"); err != nil {
			t.Errorf("what it holds it cannot pick by any more: %v", err)
		}
		refuses(t, ctx, plane, dir)
	}
	if err := subscribeOnce(ctx, api, other); err != nil {
		t.Errorf("another caller is refused: %v", err)
	}
	if code, _, errs := fairlead(t, t.TempDir(), "--api", api, "identity", "renew", dir); code == 0 || !strings.Contains(errs, "refused") {
		t.Errorf("its renewal: exit %d: %s", code, errs)
	}
	shows("revoked  by an operator, for good, says control at "+api, "--api", api)
	if code, out, _ := fairlead(t, data, "identity", "list"); code != 0 || !strings.Contains(out, "its laptop was stolen") || !strings.Contains(out, "caller/other") {
		t.Errorf("the list says %s", out)
	}

	stopped(t, control, relay)
	relay = run(t, relayOf(options.Join{Name: "r1", Control: []string{api}}, atRelay), relayData) // control is away
	relay.waitFor(`subscribers ([0-9.:]+)`)
	refuses(t, ctx, atRelay, dir)
	if err := subscribeOnce(ctx, atRelay, other); err != nil {
		t.Errorf("another caller is refused by the relay: %v", err)
	}
	startControl(t, data, api)
	refuses(t, ctx, api, dir)
}

func stopped(t *testing.T, roles ...*role) {
	t.Helper()
	for _, r := range roles {
		if err := r.stop(); err != nil {
			t.Error(err)
		}
	}
}

// refuses waits until a subscription is answered that the identity is refused.
func refuses(t *testing.T, ctx context.Context, address, identity string) {
	t.Helper()
	var err error
	if pollUntil(ctx, func() bool {
		err = subscribeOnce(ctx, address, identity)
		return errors.Is(err, errcode.Forbidden)
	}) != nil || !strings.Contains(err.Error(), "identity is refused") {
		t.Errorf("at %s it is answered %v", address, err)
	}
}

// subscribeOnce subscribes at an address; nil is a welcome.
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
	hello := &fairleadv1.SubscribeHello{Name: filepath.Base(identity), Session: newID(), CacheEmpty: true, RelaysFailed: true}
	if err := stream.Send(&fairleadv1.SubscribeRequest{Message: &fairleadv1.SubscribeRequest_Hello{Hello: hello}}); err != nil {
		return errcode.FromGRPC(err)
	}
	_, err = stream.Recv()
	return errcode.FromGRPC(err)
}

// TestANameIsGivenOnceUnlessItIsAskedForAgain, and never again once it was revoked.
func TestANameIsGivenOnceUnlessItIsAskedForAgain(t *testing.T) {
	data := folder(t)
	startControl(t, data, anyPort)
	callerAt(t, data, "batch")
	give := func(more ...string) (int, string) {
		code, _, errs := fairlead(t, data, append([]string{"identity", "caller", "batch", "--out", filepath.Join(t.TempDir(), "x")}, more...)...)
		return code, errs
	}
	if code, errs := give(); code == 0 || !strings.Contains(errs, "was given already") || !strings.Contains(errs, "--reissue") || !strings.Contains(errs, "identity renew") {
		t.Errorf("given twice: exit %d: %s", code, errs)
	}
	if code, errs := give("--reissue"); code != 0 {
		t.Errorf("asked for again: exit %d: %s", code, errs)
	}
	for range 2 { // once more changes nothing
		if code, _, errs := fairlead(t, data, "identity", "revoke", "batch"); code != 0 {
			t.Errorf("exit %d: %s", code, errs)
		}
	}
	if code, errs := give("--reissue"); code == 0 || !strings.Contains(errs, "was revoked") || !strings.Contains(errs, "another name") {
		t.Errorf("given after it was revoked: exit %d: %s", code, errs)
	}
}
