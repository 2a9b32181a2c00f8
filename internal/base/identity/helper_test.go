package identity

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	if takeLockAndWait() {
		return
	}
	goleak.VerifyTestMain(m)
}

// clock is a manually advanced clock.
type clock struct {
	mu sync.Mutex
	t  time.Time
}

func newClock() *clock { return &clock{t: time.Now()} }

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *clock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func newCA(t *testing.T, now func() time.Time) *CA {
	t.Helper()
	a := must[*CA](t)(OpenCA(filepath.Join(t.TempDir(), "ca"), CAOptions{Now: now}))
	t.Cleanup(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	return a
}

func newKeystore(t *testing.T, now func() time.Time) *Keystore {
	t.Helper()
	return must[*Keystore](t)(OpenKeystore(filepath.Join(t.TempDir(), "keys"), WithClock(now)))
}

func newRole(t *testing.T, a *CA, role Role, name string, now func() time.Time) *Keystore {
	t.Helper()
	k := newKeystore(t, now)
	if err := a.Issue(k, ID{TrustDomain: a.TrustDomain(), Role: role, Name: name}); err != nil {
		t.Fatal(err)
	}
	return k
}

// testServer is a TLS server with the control plane's identity.
type testServer struct {
	ca        *CA
	control   *Keystore
	addr      string
	serverNow *clock
	logs      *logs
}

type logs struct {
	mu   sync.Mutex
	text []byte
	more chan struct{} // signaled after each write
}

func (l *logs) Write(p []byte) (int, error) {
	l.mu.Lock()
	l.text = append(l.text, p...)
	l.mu.Unlock()
	select {
	case l.more <- struct{}{}:
	default:
	}
	return len(p), nil
}

func (l *logs) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}

// await waits until the text is in the log.
func (l *logs) await(t *testing.T, text string) {
	t.Helper()
	deadline := time.After(20 * time.Second)
	for !strings.Contains(l.String(), text) {
		select {
		case <-l.more:
		case <-deadline:
			t.Fatalf("the log does not contain %q: %s", text, l)
		}
	}
}

func startServer(t *testing.T) *testServer {
	t.Helper()
	p := &testServer{serverNow: newClock(), logs: &logs{more: make(chan struct{}, 1)}}
	p.ca = newCA(t, time.Now)
	p.control = newRole(t, p.ca, Control, "a", p.serverNow.now)
	p.addr = serveTLS(t, p.control.ServerTLS(ServerOptions{}), p.logs)
	return p
}

// handshake connects and reads one byte, because a TLS 1.3 client only learns of a rejection on its
// first read.
func handshake(addr string, cfg *tls.Config) error {
	conn, err := tls.Dial("tcp", addr, cfg)
	if err != nil {
		return err
	}
	err = conn.SetDeadline(time.Now().Add(20 * time.Second))
	if err == nil {
		_, err = io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n")
	}
	// A rejection may fail the write, in which case the read returns the cause.
	if _, rerr := conn.Read(make([]byte, 1)); rerr != nil || err != nil {
		err = errors.Join(rerr, err)
	}
	return errors.Join(err, conn.Close())
}

// answerOnce writes one byte and waits for the client to close the connection.
func answerOnce(conn net.Conn) error {
	_, err := conn.Write([]byte("x"))
	if err == nil {
		_, err = io.Copy(io.Discard, conn)
	}
	return errors.Join(err, conn.Close())
}

func newToken(t *testing.T, a *CA) Token {
	t.Helper()
	token, _, err := NewToken(Host, "", a.Fingerprint(), time.Now(), 0)
	if err != nil {
		t.Fatal(err)
	}
	return must[Token](t)(ParseToken(token))
}
