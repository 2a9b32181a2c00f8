package tcpio

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func connect(t *testing.T) (wrapped *Conn, peer *net.TCPConn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	must := func(c net.Conn, err error) *net.TCPConn {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c.(*net.TCPConn)
	}
	return Wrap(must(net.Dial("tcp", l.Addr().String()))), must(l.Accept())
}

// The writes have sizes on both sides of every limit, and together far exceed the sockets' buffers.
func TestWrites_ArriveWholeAndInOrder(t *testing.T) {
	for name, wrap := range map[string]func(*Conn) net.Conn{
		"direct": func(c *Conn) net.Conn { return c }, "batched": func(c *Conn) net.Conn { return Batch(c) },
	} {
		t.Run(name, func(t *testing.T) {
			socket, peer := connect(t)
			sent := make([]byte, 16<<20)
			_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
			go func() {
				c := wrap(socket)
				defer c.Close()
				random := rand.New(rand.NewPCG(1, 2))
				for rest := sent; len(rest) > 0; {
					n := min(len(rest), random.IntN(1<<random.IntN(19)))
					if written, err := c.Write(rest[:n]); written != n || err != nil {
						t.Errorf("wrote %d of %d bytes: %v", written, n, err)
						return
					}
					rest = rest[n:]
				}
			}()
			if got, err := io.ReadAll(Wrap(peer)); err != nil || !bytes.Equal(got, sent) {
				t.Errorf("received %d of %d bytes, or other ones: %v", len(got), len(sent), err)
			}
		})
	}
}

func TestConn_FailsAsPackageNetDoes(t *testing.T) {
	tests := map[string]struct {
		cause           func(c *Conn, peer *net.TCPConn) error
		reading, onward error
	}{
		"deadline": {func(c *Conn, _ *net.TCPConn) error { return c.SetDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded, os.ErrDeadlineExceeded},
		"closed":   {func(c *Conn, _ *net.TCPConn) error { return c.Close() }, net.ErrClosed, net.ErrClosed},
		"reset": {
			func(_ *Conn, peer *net.TCPConn) error { return errors.Join(peer.SetLinger(0), peer.Close()) }, syscall.ECONNRESET, syscall.EPIPE,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c, peer := connect(t)
			if err := tt.cause(c, peer); err != nil {
				t.Fatal(err)
			}
			check := func(op string, err, want error) {
				if described, ok := err.(*net.OpError); !ok || described.Op != op || !errors.Is(err, want) {
					t.Errorf("%s failed with %#v, want %v", op, err, want)
				}
			}
			_, err := c.Read(make([]byte, 1))
			check("read", err, tt.reading)
			_, err = c.Write([]byte("x"))
			check("write", err, tt.onward)
		})
	}
}

func TestBatch_GathersWritesAndSendsThemBeforeClosing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe() // each write waits for a read, and arrives by itself
		b := Batch(near)
		b.sending.Lock() // as during an earlier write
		for _, text := range []string{"a", "b", "c"} {
			if _, err := io.WriteString(b, text); err != nil {
				t.Fatal(err)
			}
		}
		b.sending.Unlock()
		b.Close()
		buffer := make([]byte, 10)
		if n, err := far.Read(buffer); string(buffer[:n]) != "abc" {
			t.Errorf("the first write has %q: %v", buffer[:n], err)
		}
		if _, err := far.Read(buffer); err != io.EOF {
			t.Errorf("after the batch: %v", err)
		}
	})
}

func TestBatch_ClosesAlthoughThePeerReadsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe()
		b := Batch(near)
		if _, err := io.WriteString(b, "a"); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		b.Close()
		if _, err := b.Read(make([]byte, 1)); err == nil || time.Since(start) != closeTimeout {
			t.Errorf("a read ended after %s with %v", time.Since(start), err)
		}
	})
}

func TestBatch_AFailedWriteEndsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe()
		b := Batch(near)
		var reader sync.WaitGroup
		reader.Go(func() { _, _ = b.Read(make([]byte, 1)) })
		if _, err := io.WriteString(b, "a"); err != nil || b.SetWriteDeadline(time.Now().Add(time.Second)) != nil {
			t.Fatal(err)
		}
		reader.Wait()
		if _, err := io.WriteString(b, "b"); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the next write returned %v", err)
		}
	})
}
