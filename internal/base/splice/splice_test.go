package splice

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"
)

// connect returns the outer ends of two spliced connections, and a channel that is closed when they have ended.
func connect(t *testing.T) (client, server *net.TCPConn, ended chan struct{}) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	must := func(conn net.Conn, err error) *net.TCPConn {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(3 * time.Minute))
		return conn.(*net.TCPConn)
	}
	client, a := must(net.Dial("tcp", l.Addr().String())), must(l.Accept())
	b, server := must(net.Dial("tcp", l.Addr().String())), must(l.Accept())
	ended = make(chan struct{})
	Start(a, b, func() { close(ended) })
	return client, server, ended
}

var megabyte = bytes.Repeat([]byte(rand.Text()), 40_000)

func TestStart_PassesHalfClose(t *testing.T) {
	for _, first := range []string{"client", "server"} {
		t.Run(first, func(t *testing.T) {
			asker, answerer, ended := connect(t)
			if first == "server" {
				asker, answerer = answerer, asker
			}
			go func() {
				request, _ := io.ReadAll(answerer)
				_, _ = answerer.Write(request)
				answerer.Close()
			}()
			if _, err := asker.Write(megabyte); err != nil || asker.CloseWrite() != nil {
				t.Fatalf("cannot send the request: %v", err)
			}
			if got, err := io.ReadAll(asker); err != nil || !bytes.Equal(got, megabyte) {
				t.Errorf("received %d of %d bytes: %v", len(got), len(megabyte), err)
			}
			<-ended
		})
	}
}

// The server's last bytes must arrive before its close or reset, even if the client is slow and keeps sending.
func TestStart_DeliversDataBeforeTheEnd(t *testing.T) {
	for name, want := range map[string]error{"close": nil, "reset": syscall.ECONNRESET} {
		t.Run(name, func(t *testing.T) {
			client, server, ended := connect(t)
			if err := client.SetReadBuffer(64 << 10); err != nil {
				t.Fatal(err)
			}
			closed := make(chan struct{})
			go func() {
				defer close(closed)
				_, _ = server.Write(megabyte)
				if flush(server); want != nil {
					Reset(server)
				}
				server.Close()
			}()
			var got []byte
			var err error
			for chunk := make([]byte, 8<<10); err == nil; time.Sleep(time.Millisecond) {
				var n int
				n, err = client.Read(chunk)
				got = append(got, chunk[:n]...)
				select {
				case <-closed:
					if want == nil && len(got) < len(megabyte)/2 {
						_, _ = client.Write([]byte("unread"))
					}
				default:
				}
			}
			if !bytes.Equal(got, megabyte) || want != nil && !errors.Is(err, want) {
				t.Errorf("received %d of %d bytes, and then %v", len(got), len(megabyte), err)
			}
			client.Close()
			<-ended
		})
	}
}
