package viewclient_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// newCredentials returns TLS credentials for a control plane and a caller.
func newCredentials(t *testing.T) (control, caller credentials.TransportCredentials) {
	t.Helper()
	dir := t.TempDir()
	a, err := identity.OpenCA(filepath.Join(dir, "ca"), identity.CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	keys := func(role identity.Role) *identity.Keystore {
		k, err := identity.OpenKeystore(filepath.Join(dir, string(role)))
		if err == nil {
			err = a.Issue(k, identity.ID{TrustDomain: a.TrustDomain(), Role: role, Name: "x"})
		}
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	return keys(identity.Control).TLSServerCredentials(identity.ServerOptions{}), identity.ClientCredentials(keys(identity.Caller), identity.Control)
}

// slowHandshake blocks server handshakes until release is closed.
type slowHandshake struct {
	credentials.TransportCredentials
	dials   *atomic.Int32
	first   func()
	release <-chan struct{}
}

func (b slowHandshake) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	b.dials.Add(1)
	b.first()
	<-b.release
	return b.TransportCredentials.ServerHandshake(c)
}

// startTLSServer serves views at address until stop is called.
func startTLSServer(t *testing.T, address string, creds credentials.TransportCredentials) (s *viewstream.Server, stop func()) {
	t.Helper()
	s = viewstream.New(viewstream.Config{Unlimited: true, Peer: func(context.Context) (role, name string, err error) { return "caller", "x", nil }})
	s.Views.BeginTerm(leader)
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer(grpc.Creds(creds))
	s.Register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	return s, sync.OnceFunc(func() {
		g.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestClient_DoesNotRedialDuringSlowHandshake(t *testing.T) {
	const n = 10 // few enough that the handshakes cost little CPU; the server supplies the delay
	control, caller := newCredentials(t)
	address := porttest.Free(t)
	s, stop := startTLSServer(t, address, control)
	ctx, cancel := context.WithCancel(context.Background())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer cancel()
	dir := t.TempDir()
	for i := range n {
		h, err := viewclient.Open(viewclient.Config{
			Name: "x", Dir: filepath.Join(dir, fmt.Sprint(i)), Servers: []string{address}, Dial: []grpc.DialOption{grpc.WithTransportCredentials(caller)},
		})
		if err != nil {
			t.Fatal(err)
		}
		callers.Go(func() {
			if err := h.Run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	all := func(desc string) {
		t.Helper()
		for end := time.Now().Add(time.Minute); s.SubscriberCount() < n; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: %d of %d", desc, s.SubscriberCount(), n)
			}
		}
	}
	all("initially connected")
	stop()
	var dials atomic.Int32
	free := make(chan struct{})
	first := sync.OnceFunc(func() { time.AfterFunc(4*time.Second, func() { close(free) }) })
	s, stop = startTLSServer(t, address, slowHandshake{control, &dials, first, free})
	defer stop()
	all("reconnected")
	if got := dials.Load(); got != n {
		t.Errorf("%d clients dialed %d times, want once each", n, got)
	}
}
