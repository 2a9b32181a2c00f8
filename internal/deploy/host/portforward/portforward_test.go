package portforward

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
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
	go relay(must(ln.Accept()), ln.Addr().String())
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
