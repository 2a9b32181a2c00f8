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

	"github.com/fairlead-platform/fairlead/internal/dataplane/agent"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

// crowded serves one view, and is full when it is told to be.
func crowded(t *testing.T) (address string, full *atomic.Bool) {
	t.Helper()
	full = &atomic.Bool{}
	s := viewstream.New(viewstream.Config{
		Peer: func(context.Context) (role, name string, err error) { return "agent", "m1", nil },
		Reserve: func(string) error {
			if full.Load() {
				return errors.New("there is no room")
			}
			return nil
		},
	})
	e := view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}
	s.Views.Begin(e)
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

func TestAnAgentThatAFullPlaneRefusesAnswersByTheViewThatItHolds(t *testing.T) {
	address, full := crowded(t)
	rc := resolver.Config{StateDir: t.TempDir(), Servers: []string{address}, Name: "m1", Dial: []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}}
	before := startBy(t, rc, agent.Config{})
	before.waits("/v1/pick/payments")
	awaitKept(t, rc.StateDir)
	before.end()
	full.Store(true)
	l := startBy(t, rc, agent.Config{})
	refused := func(service string) answer {
		t.Helper()
		for {
			changed := l.changed()
			if a := l.get("/v1/resolve/" + service); strings.Contains(a.text("refused")+a.text("error"), "no room") {
				return a
			}
			select {
			case <-changed:
			case <-time.After(20 * time.Second):
				t.Fatalf("of %s it is not told that there is no room", service)
			}
		}
	}
	if a := refused("payments"); a.status != http.StatusOK {
		t.Errorf("of what it holds it says %v", a)
	}
	if a := l.get("/v1/pick/payments"); a.status != http.StatusOK || a.body["endpoint"].(map[string]any)["instance"] != "i1" {
		t.Errorf("it picks %v", a)
	}
	if a := refused("nowhere"); a.status != http.StatusServiceUnavailable || a.text("code") != "unavailable" {
		t.Errorf("of what it does not hold it says %v", a)
	}
}
