package resolver_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func openResolver(t *testing.T, cfg resolver.Config) *resolver.Resolver {
	t.Helper()
	r, err := resolver.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	return r
}

func await(t *testing.T, r *resolver.Resolver, services ...string) {
	t.Helper()
	ctx, cancel := contextFor(waitTimeout)
	defer cancel()
	if err := r.Await(ctx, services...); err != nil {
		t.Fatal(err)
	}
}

// awaitStatus waits until the resolver's status satisfies ok.
func awaitStatus(t *testing.T, r *resolver.Resolver, desc string, ok func(resolver.Status) bool) resolver.Status {
	t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	for {
		changed := r.Changed()
		if s := r.Status(); ok(s) {
			return s
		}
		select {
		case <-changed:
		case <-deadline.C:
			t.Fatalf("timed out waiting until %s: %+v", desc, r.Status())
		}
	}
}

// pickID completes a successful pick and returns the instance ID.
func pickID(t *testing.T, r *resolver.Resolver, service string, options ...resolver.Option) string {
	t.Helper()
	p, err := r.Pick(service, options...)
	if err != nil {
		t.Fatal(err)
	}
	id := p.ID()
	p.Done(resolver.Good)
	return id
}

func TestOpen_ReadsDefaultsFromEnvironment(t *testing.T) {
	server := resolvertest.New(t)
	server.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:1"))
	t.Setenv(resolver.EnvServers, "127.0.0.1:1, "+server.Address())
	t.Setenv(resolver.EnvIdentity, server.IdentityDir())
	r := openResolver(t, resolver.Config{StateDir: t.TempDir(), Services: []string{"payments"}})
	await(t, r, "payments")
	p, err := r.Pick("payments")
	if err != nil || p.ID() != "i1" || p.Address() != "127.0.0.1:1" {
		t.Fatalf("picked %+v: %v", p.Endpoint(), err)
	}
	p.Done(resolver.Good)
	ctx, cancel := contextFor(waitTimeout)
	defer cancel()
	if err := server.AwaitOutcomes(ctx, func(o map[string]resolvertest.Outcomes) bool { return o["i1"].OK == 1 }); err != nil {
		t.Error(err)
	}
	s := awaitStatus(t, r, "the view is persisted", func(s resolver.Status) bool { return s.Services[0].PersistedVersion == s.Services[0].Version })
	if !s.Connected || s.Identity != "spiffe://fairlead/caller/test" || s.IdentityExpiry.IsZero() || s.Services[0].Endpoints != 1 {
		t.Errorf("status: %+v", s)
	}
}

func TestReport_IncludesCallerZoneAndRevision(t *testing.T) {
	server := resolvertest.New(t)
	server.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:1"))
	t.Setenv(resolver.EnvZone, "north")
	t.Setenv(resolver.EnvRevision, "shop-00007")
	r := openResolver(t, server.Config(t.TempDir(), "payments"))
	await(t, r, "payments")
	pickID(t, r, "payments")
	ctx, cancel := contextFor(waitTimeout)
	defer cancel()
	want := resolvertest.Outcomes{OK: 1, Zone: "north", Revision: "shop-00007"}
	if err := server.AwaitOutcomes(ctx, func(o map[string]resolvertest.Outcomes) bool { return o["i1"] == want }); err != nil {
		t.Error(err)
	}
}

func TestPick_ReturnsTypedErrors(t *testing.T) {
	server := resolvertest.New(t)
	server.Publish(view.Service{Name: "scaled-to-zero", Empty: true})
	server.Publish(view.Service{Name: "deleted", Deleted: true})
	cfg := server.Config(t.TempDir(), "unknown", "scaled-to-zero", "deleted")
	cfg.InitialFetchTimeout = -1
	r := openResolver(t, cfg)
	await(t, r, "scaled-to-zero", "deleted")
	for service, want := range map[string]error{
		"not-named": resolver.ErrNotSubscribed, "unknown": resolver.ErrNoView,
		"scaled-to-zero": resolver.ErrNoEndpoint, "deleted": resolver.ErrNoEndpoint,
	} {
		_, err := r.Pick(service)
		var typed *resolver.PickError
		if !errors.Is(err, want) || !errors.As(err, &typed) || typed.Service != service {
			t.Errorf("Pick(%s): unexpected error %v", service, err)
		}
	}
}

func TestPick_UsesFallbackUntilFirstView(t *testing.T) {
	server := resolvertest.New(t)
	cfg := server.Config(t.TempDir(), "payments")
	cfg.Fallback = map[string][]string{"payments": {"10.0.0.1:80", "10.0.0.2:80"}}
	r := openResolver(t, cfg)
	seen := map[string]int{}
	for range 100 {
		p, err := r.Pick("payments")
		if err != nil || p.ID() != "" {
			t.Fatalf("picked %+v: %v", p.Endpoint(), err)
		}
		seen[p.Address()]++
		p.Done(resolver.Good)
	}
	if len(seen) != 2 {
		t.Errorf("picked %v", seen)
	}
	if got, err := r.Resolve("payments"); err != nil || len(got.Fallback) != 2 || got.View != nil {
		t.Errorf("resolved to %+v: %v", got, err)
	}
	server.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:1"))
	await(t, r, "payments")
	if id := pickID(t, r, "payments"); id != "i1" {
		t.Errorf("picked %q", id)
	}
}

func TestPick_UsesPersistedViewBeforeConnecting(t *testing.T) {
	server := resolvertest.New(t)
	server.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:1"))
	cfg := server.Config(t.TempDir(), "payments")
	first, err := resolver.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	await(t, first, "payments")
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	server.Stop()
	r := openResolver(t, cfg)
	if id := pickID(t, r, "payments"); id != "i1" {
		t.Errorf("picked %q", id)
	}
	got, err := r.Resolve("payments")
	if err != nil || got.Source != resolver.SourceDisk || got.Connected || got.Age <= 0 || len(got.View.Endpoints) != 1 {
		t.Errorf("resolved to %+v: %v", got, err)
	}
}

func TestPersist_KeepsViewUntilUnsubscribe(t *testing.T) {
	server := resolvertest.New(t)
	server.Set("a", resolvertest.Endpoint("a1", "127.0.0.1:1"))
	server.Set("b", resolvertest.Endpoint("b1", "127.0.0.1:1"))
	cfg := server.Config(t.TempDir(), "a")
	first, err := resolver.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := first.Subscribe("b"); err != nil {
		t.Fatal(err)
	}
	await(t, first, "a", "b")
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	server.Stop()
	r := openResolver(t, cfg)
	if _, err := r.Pick("b"); !errors.Is(err, resolver.ErrNotSubscribed) {
		t.Errorf("Pick(b) error = %v, want ErrNotSubscribed", err)
	}
	if got := fmt.Sprint(r.PersistedServices()); got != "[a b]" {
		t.Errorf("persisted services = %s, want [a b]", got)
	}
	if err := r.Subscribe("b"); err != nil {
		t.Fatal(err)
	}
	if id := pickID(t, r, "b"); id != "b1" {
		t.Errorf("picked %q", id)
	}
	r.Unsubscribe("b")
	if got := fmt.Sprint(r.PersistedServices()); got != "[a]" {
		t.Errorf("persisted services = %s, want [a]", got)
	}
}

func TestOpen_RejectsInvalidConfig(t *testing.T) {
	t.Setenv(resolver.EnvServers, "")
	t.Setenv(resolver.EnvIdentity, "")
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	damaged := filepath.Join(dir, "damaged")
	if err := os.CopyFS(damaged, os.DirFS(resolvertest.New(t).IdentityDir())); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"key.pem": "", "cert.pem": "not a certificate"} {
		if content == "" {
			if err := os.Chmod(filepath.Join(damaged, name), 0o600); err != nil {
				t.Fatal(err)
			}
		} else if err := os.WriteFile(filepath.Join(damaged, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	good := resolver.Config{StateDir: filepath.Join(dir, "state"), Servers: []string{"127.0.0.1:1"}, IdentityDir: "x", Services: []string{"a"}}
	for want, change := range map[string]func(*resolver.Config){
		"StateDir is required":                 func(c *resolver.Config) { c.StateDir = "" },
		"cannot use StateDir":                  func(c *resolver.Config) { c.StateDir = file },
		"no control plane address":             func(c *resolver.Config) { c.Servers = nil },
		"no identity":                          func(c *resolver.Config) { c.IdentityDir = "" },
		"cannot access the identity directory": func(c *resolver.Config) { c.IdentityDir = filepath.Join(dir, "nothing") },
		"invalid credential: cert.pem":         func(c *resolver.Config) { c.IdentityDir = damaged },
		"Services contains an empty name":      func(c *resolver.Config) { c.Services = []string{""} },
		"Services has 2001 entries":            func(c *resolver.Config) { c.Services = make([]string, 2001) },
		"Fallback has":                         func(c *resolver.Config) { c.Fallback = map[string][]string{"a": {""}} },
		"Ejection fields":                      func(c *resolver.Config) { c.Ejection.MaxFraction = 2 },
		"Retry.Ratio must be":                  func(c *resolver.Config) { c.Retry.Ratio = -1 },
	} {
		c := good
		change(&c)
		r, err := resolver.Open(t.Context(), c)
		if !errors.Is(err, resolver.ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", want, err)
		}
		if err == nil {
			_ = r.Close()
		}
	}
	if _, err := os.Stat(good.StateDir); !os.IsNotExist(err) {
		t.Errorf("the state directory was created: %v", err)
	}
}

func TestOpen_ServesFromDiskUntilIdentityExists(t *testing.T) {
	server := resolvertest.New(t)
	server.Set("payments", resolvertest.Endpoint("i1", "127.0.0.1:1"))
	cfg := server.Config(t.TempDir(), "payments")
	first, err := resolver.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	cfg.IdentityDir = t.TempDir()
	r := openResolver(t, cfg)
	if id := pickID(t, r, "payments"); id != "i1" {
		t.Errorf("picked %q", id)
	}
	if s := r.Status(); s.Connected || s.Identity != "" {
		t.Errorf("status: %+v", s)
	}
	for _, name := range []string{"key.pem", "bundle.pem", "cert.pem"} {
		b, err := os.ReadFile(filepath.Join(server.IdentityDir(), name))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(cfg.IdentityDir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	awaitStatus(t, r, "the resolver is connected", func(s resolver.Status) bool { return s.Connected && s.Identity != "" })
}

const waitTimeout = 20 * time.Second

func contextFor(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
