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

	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// identified makes the credentials of a control and of a caller.
func identified(t *testing.T) (control, caller credentials.TransportCredentials) {
	t.Helper()
	dir := t.TempDir()
	a, err := identity.OpenCA(filepath.Join(dir, "authority"), identity.CAOptions{})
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
	return keys(identity.Control).RoleCredentials(identity.ServerOptions{}), identity.ClientCredentials(keys(identity.Caller), identity.Control)
}

// busy are the credentials of a control that takes connections, and for a while
// gets round to greeting nobody.
type busy struct {
	credentials.TransportCredentials
	came  *atomic.Int32
	first func()
	free  <-chan struct{}
}

func (b busy) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	b.came.Add(1)
	b.first()
	<-b.free
	return b.TransportCredentials.ServerHandshake(c)
}

// subscribed serves views at an address until stop.
func subscribed(t *testing.T, address string, by credentials.TransportCredentials) (s *viewstream.Server, stop func()) {
	t.Helper()
	s = viewstream.New(viewstream.Config{Unlimited: true, Peer: func(context.Context) (role, name string, err error) { return "caller", "x", nil }})
	s.Views.Begin(leader)
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer(grpc.Creds(by))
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

func TestInAStormOfReconnectionsOverTLSWhoWaitsToBeGreetedDoesNotDialAgain(t *testing.T) {
	const n = 10 // few enough that the handshakes cost little CPU; the server supplies the delay
	control, caller := identified(t)
	address := porttest.Free(t)
	s, stop := subscribed(t, address, control)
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
	all := func(what string) {
		t.Helper()
		for end := time.Now().Add(time.Minute); s.Connected() < n; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: %d of %d", what, s.Connected(), n)
			}
		}
	}
	all("subscribed at first")
	stop()
	var came atomic.Int32
	free := make(chan struct{})
	first := sync.OnceFunc(func() { time.AfterFunc(4*time.Second, func() { close(free) }) })
	s, stop = subscribed(t, address, busy{control, &came, first, free})
	defer stop()
	all("back")
	if got := came.Load(); got != n {
		t.Errorf("%d dialled %d times", n, got)
	}
}
