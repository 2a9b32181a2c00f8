package grpcresolver_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
)

// newRetryFixture returns a fixture that retries the given methods.
func newRetryFixture(t *testing.T, budget resolver.RetryBudget, methods ...string) *fixture {
	t.Helper()
	return newFixtureWithRetries(t, budget, grpcresolver.Retries{Idempotent: methods})
}

func newFixtureWithRetries(t *testing.T, budget resolver.RetryBudget, retries grpcresolver.Retries) *fixture {
	t.Helper()
	w := &fixture{t: t, server: resolvertest.New(t)}
	cfg := w.server.Config(t.TempDir(), "payments")
	cfg.InitialFetchTimeout, cfg.Ejection.Disabled, cfg.Retry = -1, true, budget
	var err error
	if w.r, err = resolver.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	options := grpcresolver.WithRetries(w.r, retries)
	conn, err := grpc.NewClient("fairlead:///payments", append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	w.client = grpc_health_v1.NewHealthClient(conn)
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
		if err := w.r.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

func unavailable(context.Context) error { return status.Error(codes.Unavailable, "injected failure") }

// connect publishes the instances and connects to each, so that retries need not wait.
func (w *fixture) connect(instances ...*instance) {
	w.t.Helper()
	w.publish(instances...)
	for _, i := range instances {
		for i.calls.Load() == 0 {
			_ = w.call(grpc.WaitForReady(true))
		}
	}
}

func TestRetries_OnlyIdempotentMethods(t *testing.T) {
	for method, retried := range map[string]bool{"grpc.health.v1.Health/Check": true, "/grpc.health.v1.Health/": true, "grpc.health.v1.Health/Watch": false} {
		bad, healthy := start(t, "bad", unavailable), start(t, "good", nil)
		w := newRetryFixture(t, resolver.RetryBudget{MinPerSecond: 1000}, method)
		w.connect(bad, healthy)
		before := bad.calls.Load()
		failed := 0
		for range 60 {
			if err := w.call(grpc.WaitForReady(true)); err != nil {
				failed++
			}
		}
		if bad.calls.Load() == before {
			t.Errorf("%s: the failing instance was never picked", method)
		}
		if retried && failed > 0 || !retried && failed == 0 {
			t.Errorf("%s: %d calls failed", method, failed)
		}
	}
}

func TestRetries_LimitedByBudget(t *testing.T) {
	bad, healthy := start(t, "bad", unavailable), start(t, "good", unavailable)
	w := newRetryFixture(t, resolver.RetryBudget{MinPerSecond: 1}, "grpc.health.v1.Health/Check")
	w.connect(bad, healthy)
	before := bad.calls.Load() + healthy.calls.Load()
	mentioned := false
	const n = 200
	for range n {
		err := w.call(grpc.WaitForReady(true))
		if status.Code(err) != codes.Unavailable {
			t.Fatal(err)
		}
		mentioned = mentioned || strings.Contains(err.Error(), "cannot retry the failed call") && strings.Contains(err.Error(), resolver.ErrRetryBudget.Error())
	}
	if sent := bad.calls.Load() + healthy.calls.Load() - before; sent > n+n/2 {
		t.Errorf("%d calls were sent %d times", n, sent)
	}
	if !mentioned {
		t.Error("no error mentions the exhausted retry budget")
	}
}

func TestRetries_SpareTheLastInstance(t *testing.T) {
	var poisoned atomic.Bool
	var crashed atomic.Int32
	instances := make([]*instance, 3)
	for i := range instances {
		instances[i] = start(t, fmt.Sprint("i", i), func(ctx context.Context) error {
			if poisoned.Load() {
				crashed.Add(1)
				go instances[i].server.Stop()
				<-ctx.Done()
			}
			return nil
		})
	}
	w := newFixtureWithRetries(t, resolver.RetryBudget{MinPerSecond: 1000}, grpcresolver.Retries{Idempotent: []string{"grpc.health.v1.Health/"}, Attempts: 5})
	w.connect(instances...)
	poisoned.Store(true)
	if err := w.call(); status.Code(err) != codes.Unavailable || crashed.Load() != 2 {
		t.Errorf("the call crashed %d of 3 instances, want 2; error: %v", crashed.Load(), err)
	}
}
