package container

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// connect returns the two ends of a relayed connection.
func connect(t *testing.T) (client, server *net.TCPConn) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	must := func(conn net.Conn, err error) *net.TCPConn {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn.(*net.TCPConn)
	}
	client = must(net.Dial("tcp", ln.Addr().String()))
	f := &forwarder{target: ln.Addr().String()}
	go f.relay(must(ln.Accept()))
	return client, must(ln.Accept())
}

func TestRelay_DeliversResponseAfterHalfClose(t *testing.T) {
	client, server := connect(t)
	go func() {
		request, _ := io.ReadAll(server)
		_, _ = server.Write(request)
		server.Close()
	}()
	want := bytes.Repeat([]byte(rand.Text()), 300_000)
	if _, err := client.Write(want); err != nil || client.CloseWrite() != nil {
		t.Fatalf("cannot send the request: %v", err)
	}
	if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, want) {
		t.Errorf("received %d of %d bytes: %v", len(got), len(want), err)
	}
}

func TestRelay_ForwardsReset(t *testing.T) {
	client, server := connect(t)
	reset(server)
	if _, err := io.ReadAll(client); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("read error = %v, want a reset", err)
	}
}

func TestForwarder_RefusesWhileTargetIsNotListening(t *testing.T) {
	listen := func(address string) *net.TCPListener {
		ln, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		return ln.(*net.TCPListener)
	}
	address := porttest.Free(t)
	f := &forwarder{listener: listen(address), target: porttest.Free(t)}
	go f.run()
	get := func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = io.ReadAll(conn)
		return err
	}
	startTarget := func() net.Listener {
		target := listen(f.target)
		go func() {
			for conn, err := target.Accept(); err == nil; conn, err = target.Accept() {
				conn.Close()
			}
		}()
		for deadline := time.Now().Add(time.Minute); get() != nil; time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the target is listening, but the forwarder returns %v", get())
			}
		}
		return target
	}

	startTarget().Close()
	for _, want := range []error{syscall.ECONNRESET, syscall.ECONNREFUSED} {
		if err := get(); !errors.Is(err, want) {
			t.Errorf("error = %v, want %v", err, want)
		}
	}
	startTarget()
}
