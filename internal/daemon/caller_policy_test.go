package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/resolver"
)

func TestCallerPolicy_DeniesUnlistedCaller(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	ops := control.waitFor(`ops (http://[0-9.:]+)/`)[1]
	must := func(args ...string) {
		t.Helper()
		if code, _, errs := fairlead(t, data, args...); code != 0 {
			t.Fatalf("%v: exit %d: %s", args, code, errs)
		}
	}
	policy := filepath.Join(t.TempDir(), "policy.yaml")
	allow := func(callers string) {
		t.Helper()
		if err := os.WriteFile(policy, []byte("allowedCallers: ["+callers+"]\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		must("set", "pay", "policy=@"+policy)
	}
	must("set", "pay", "endpoints=[{address: '127.0.0.1:9', zone: z}]")
	waitForOutput(t, data, "127.0.0.1:9", "resolve", "pay")
	allow("service/web, caller/other")

	dir := issueCaller(t, data, "batch")
	f, err := credential.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := grpc.NewClient(api, grpc.WithTransportCredentials(credentials.NewTLS(f.TLS())))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	resolve := func() error {
		_, err := fairleadv1.NewResolveServiceClient(conn).Resolve(ctx, &fairleadv1.ResolveRequest{Service: "pay"})
		return errcode.FromGRPC(err)
	}
	if err := pollUntil(ctx, func() bool { return errors.Is(resolve(), errcode.Forbidden) }); err != nil {
		t.Fatalf("Resolve = %v, want Forbidden", resolve())
	}
	if err := resolve(); !strings.Contains(err.Error(), "service pay does not allow caller/batch") {
		t.Errorf("Resolve error %v does not name the caller", err)
	}

	var rejections atomic.Int32
	r, err := resolver.Open(ctx, resolver.Config{
		StateDir: t.TempDir(), Services: []string{"pay"}, Servers: []string{api}, IdentityDir: dir, InitialFetchTimeout: -1,
		Observer: func(e resolver.Event) {
			if e.Kind == resolver.SubscriptionRejected {
				rejections.Add(1)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	rejectReason := func() string {
		for _, s := range r.Status().Services {
			if s.Service == "pay" {
				return s.RejectReason
			}
		}
		return ""
	}
	if err := pollUntil(ctx, func() bool { return rejectReason() != "" }); err != nil || !strings.Contains(rejectReason(), "does not allow caller/batch") {
		t.Errorf("RejectReason = %q, %v; want a policy denial", rejectReason(), err)
	}
	_, text := get(t, ops+"/metrics")
	for _, operation := range []string{"query", "subscription"} {
		if !regexp.MustCompile(`fairlead_authz_denied_total{operation="` + operation + `"} [1-9]`).MatchString(text) {
			t.Errorf("the denied %s was not counted", operation)
		}
	}
	allow("caller/*")
	if err := r.Await(ctx, "pay"); err != nil {
		t.Errorf("Await after allowing the caller: %v", err)
	}
	if err := pollUntil(ctx, func() bool { return rejectReason() == "" }); err != nil {
		t.Errorf("RejectReason = %q after allowing the caller, want none", rejectReason())
	}

	// A caller that is denied later stops using its cached view. Client and server both report the denial.
	waitForOutput(t, data, "caller/batch", "discovery", "clients", "pay")
	allow("service/web")
	if err := pollUntil(ctx, func() bool { return rejectReason() != "" }); err != nil {
		t.Error("the caller with a cached view was not notified of the denial")
	}
	if err := pollUntil(ctx, func() bool { _, err := r.Pick("pay"); return errors.Is(err, resolver.ErrDenied) }); err != nil {
		t.Error("the denied caller still picks from its cached view")
	}
	waitForOutput(t, data, "denied by policy for", "discovery", "clients", "pay")
	waitForOutput(t, data, "clients denied by the service's policy: 1", "discovery", "clients", "pay")
	if err := pollUntil(ctx, func() bool { return rejections.Load() == 2 }); err != nil {
		t.Errorf("observed %d rejections, want 2", rejections.Load())
	}
	allow("caller/batch")
	if err := pollUntil(ctx, func() bool { _, err := r.Pick("pay"); return err == nil }); err != nil {
		t.Error("the caller cannot pick although it is allowed again")
	}
}
