package agent_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

// startLimitedServer serves one view, and rejects subscriptions while full is set.
func startLimitedServer(t *testing.T) (address string, full *atomic.Bool) {
	t.Helper()
	full = &atomic.Bool{}
	s := viewstream.New(viewstream.Config{
		Peer: func(context.Context) (role, name string, err error) { return "agent", "m1", nil },
		Reserve: func(string) error {
			if full.Load() {
				return errors.New("subscription limit reached")
			}
			return nil
		},
	})
	e := view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}
	s.Views.BeginTerm(e)
	s.Views.Publish(&view.Service{
		Name: "payments", Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: 1},
		Endpoints: []view.Endpoint{resolvertest.Endpoint("i1", "127.0.0.1:9")},
	}, viewdiff.Adds)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer()
	s.Register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	t.Cleanup(func() {
		g.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String(), full
}

func TestAgent_ServesCachedViewWhenServerIsFull(t *testing.T) {
	address, full := startLimitedServer(t)
	cfg := agent.Config{Views: viewclient.Config{
		Name: "m1", Dir: t.TempDir(), Servers: []string{address}, Dial: []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())},
	}}
	before := startWithViews(t, cfg)
	before.awaitOK("/v1/resolve/payments")
	before.stop()
	full.Store(true)
	l := startWithViews(t, cfg)
	awaitRejection := func(service string) response {
		t.Helper()
		for {
			changed := l.agent.Views().Changed()
			if a := l.get("/v1/resolve/" + service); strings.Contains(a.text("rejection")+a.text("error"), "subscription limit reached") {
				return a
			}
			select {
			case <-changed:
			case <-time.After(20 * time.Second):
				t.Fatalf("timed out waiting for the rejection of %s", service)
			}
		}
	}
	if a := awaitRejection("payments"); a.status != http.StatusOK || a.endpoint()["instance"] != "i1" {
		t.Errorf("resolve of a cached service = %v, want i1", a)
	}
	if a := awaitRejection("nowhere"); a.status != http.StatusServiceUnavailable || a.text("code") != "unavailable" {
		t.Errorf("resolve of an uncached service = %v, want 503", a)
	}
}
