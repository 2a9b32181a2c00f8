package listen

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc/test/bufconn"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestSplit_IdleClientTimesOutWithoutBlocking(t *testing.T) {
	a := newCA(t, time.Now)
	k := newRole(t, a, identity.Control, "a", time.Now)
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	roles, others := Splitter{Match: identity.MayUseInternalGRPC, HandshakeTimeout: 2 * time.Second}.Split(ln, k.ServerTLS(identity.ServerOptions{}))
	idle := must[net.Conn](t)(net.Dial("tcp", ln.Addr().String()))
	host := newRole(t, a, identity.Host, "h", time.Now)
	cfg := host.ClientTLS(identity.Control)
	cfg.NextProtos = []string{"h2"}
	conn := must[*tls.Conn](t)(tls.Dial("tcp", ln.Addr().String(), cfg))
	got := must[net.Conn](t)(roles.Accept())
	if got.RemoteAddr().String() != conn.LocalAddr().String() {
		t.Errorf("accepted %s, want %s", got.RemoteAddr(), conn.LocalAddr())
	}
	if _, err := idle.Read(make([]byte, 1)); err == nil {
		t.Error("the idle connection was not closed")
	}
	for _, c := range []io.Closer{got, conn, idle, roles, others} {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
	if _, err := net.Dial("tcp", ln.Addr().String()); err == nil {
		t.Error("the socket is still open after both listeners were closed")
	}
}

func TestSplit_RejectedClientCanWriteAndReadTheAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newRole(t, newCA(t, time.Now), identity.Control, "a", time.Now)
		cfg := newRole(t, newCA(t, time.Now), identity.Host, "h", time.Now).ClientTLS(identity.Control)
		cfg.VerifyConnection = nil
		ln := bufconn.Listen(1 << 16)
		roles, others := Splitter{Match: identity.MayUseInternalGRPC}.Split(ln, server.ServerTLS(identity.ServerOptions{}))
		defer roles.Close()
		defer others.Close()
		conn := tls.Client(must[net.Conn](t)(ln.Dial()), cfg)
		defer conn.Close()
		if err := conn.Handshake(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		must[int](t)(conn.Write([]byte("request")))
		_, err := conn.Read(make([]byte, 1))
		if alert, ok := errors.AsType[*net.OpError](err); !ok || alert.Op != "remote error" {
			t.Errorf("Read = %v, want a TLS alert", err)
		}
	})
}

func TestSplit_ListenersCloseIndependently(t *testing.T) {
	a := newCA(t, time.Now)
	k := newRole(t, a, identity.Control, "a", time.Now)
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	roles, others := Splitter{Match: identity.MayUseInternalGRPC}.Split(ln, k.ServerTLS(identity.ServerOptions{}))
	if err := roles.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := roles.Accept(); err == nil {
		t.Error("Accept succeeded after Close")
	}
	cfg := &tls.Config{InsecureSkipVerify: true}
	conn := must[*tls.Conn](t)(tls.Dial("tcp", ln.Addr().String(), cfg))
	got := must[net.Conn](t)(others.Accept())
	for _, c := range []io.Closer{got, conn, others} {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestSplit_IdleClientsDoNotExhaustSlots(t *testing.T) {
	a := newCA(t, time.Now)
	k := newRole(t, a, identity.Control, "a", time.Now)
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	roles, others := Splitter{Match: identity.MayUseInternalGRPC, HandshakeTimeout: time.Hour, MaxHandshakes: 2}.Split(ln, k.ServerTLS(identity.ServerOptions{}))
	closers := []io.Closer{roles, others}
	for i := range 6 {
		conn := must[net.Conn](t)(net.Dial("tcp", ln.Addr().String()))
		if i%2 == 1 { // only the record header of a ClientHello
			must[int](t)(conn.Write([]byte{0x16, 3, 1, 2, 0}))
		}
		closers = append(closers, conn)
	}
	go func() {
		for {
			c, err := others.Accept()
			if err != nil {
				return
			}
			_ = c.Close()
		}
	}()
	for range 2 {
		closers = append(closers, must[*tls.Conn](t)(tls.Dial("tcp", ln.Addr().String(), &tls.Config{InsecureSkipVerify: true})))
	}
	for _, c := range closers {
		if err := c.Close(); err != nil {
			t.Log("closing:", err)
		}
	}
}

func TestSplit_BoundsConcurrentHandshakes(t *testing.T) {
	a := newCA(t, time.Now)
	k := newRole(t, a, identity.Control, "a", time.Now)
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	roles, others := Splitter{Match: identity.MayUseInternalGRPC, HandshakeTimeout: time.Second, MaxHandshakes: 2}.Split(ln, k.ServerTLS(identity.ServerOptions{}))
	closers := []io.Closer{roles, others}
	for range 5 {
		closers = append(closers, must[net.Conn](t)(net.Dial("tcp", ln.Addr().String())))
	}
	dialled := make(chan error, 1)
	go func() {
		conn, err := tls.Dial("tcp", ln.Addr().String(), &tls.Config{InsecureSkipVerify: true})
		if err == nil {
			err = conn.Close()
		}
		dialled <- err
	}()
	closers = append(closers, must[net.Conn](t)(others.Accept()))
	if err := <-dialled; err != nil {
		t.Error(err)
	}
	if n := cap(roles.(*subListener).parent.permits); n != 2 {
		t.Errorf("%d slots", n)
	}
	for _, c := range closers {
		if err := c.Close(); err != nil {
			t.Log("closing:", err)
		}
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func newCA(t *testing.T, now func() time.Time) *identity.CA {
	t.Helper()
	a := must[*identity.CA](t)(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{Now: now}))
	t.Cleanup(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	return a
}

func newKeystore(t *testing.T, now func() time.Time) *identity.Keystore {
	t.Helper()
	return must[*identity.Keystore](t)(identity.OpenKeystore(filepath.Join(t.TempDir(), "keys"), identity.WithClock(now)))
}

func newRole(t *testing.T, a *identity.CA, role identity.Role, name string, now func() time.Time) *identity.Keystore {
	t.Helper()
	k := newKeystore(t, now)
	if err := a.Issue(k, identity.ID{TrustDomain: a.TrustDomain(), Role: role, Name: name}); err != nil {
		t.Fatal(err)
	}
	return k
}
