package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"
)

// connPair returns both ends of a TCP connection.
func connPair(t *testing.T) (*deadlineConn, net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	other, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { other.Close() })
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return newDeadlineConn(c.(*net.TCPConn)), other
}

func TestDeadlineConn_ExtendedDeadline(t *testing.T) {
	l, other := connPair(t)
	if err := l.SetReadDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	other.Write([]byte("x"))
	if _, err := io.ReadFull(l, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	by := time.Now().Add(150 * time.Millisecond)
	if err := l.SetReadDeadline(by); err != nil {
		t.Fatal(err)
	}
	if n, err := l.Read(make([]byte, 1)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) || time.Now().Before(by) {
		t.Errorf("read %d, %v, %s before the deadline", n, err, time.Until(by))
	}
}

func TestDeadlineConn_ClearedDeadline(t *testing.T) {
	l, other := connPair(t)
	if err := l.SetDeadline(time.Now().Add(20 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	read := make(chan error, 1)
	go func() {
		_, err := io.ReadFull(l, make([]byte, 1))
		read <- err
	}()
	until(t, "the read starts", l.readDeadline.ioInProgress)
	if err := l.SetDeadline(time.Time{}); err != nil {
		t.Fatal(err)
	}
	until(t, "the socket deadline is cleared", func() bool {
		l.readDeadline.mu.Lock()
		defer l.readDeadline.mu.Unlock()
		return l.readDeadline.applied.IsZero()
	})
	other.Write([]byte("x"))
	if err := <-read; err != nil {
		t.Error(err)
	}
}

func TestDeadlineConn_EarlierDeadlineInterruptsRead(t *testing.T) {
	l, _ := connPair(t)
	for _, later := range []time.Time{{}, time.Now().Add(time.Hour)} {
		if err := l.SetReadDeadline(later); err != nil {
			t.Fatal(err)
		}
		read := make(chan error, 1)
		go func() {
			_, err := l.Read(make([]byte, 1))
			read <- err
		}()
		until(t, "the read starts", l.readDeadline.ioInProgress)
		if err := l.SetReadDeadline(time.Unix(1, 0)); err != nil {
			t.Fatal(err)
		}
		if err := <-read; !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read: %v", err)
		}
	}
}

func TestDeadlineConn_WriteResumesAfterStaleDeadline(t *testing.T) {
	l, other := connPair(t)
	sent := make([]byte, 16<<20) // exceeds the socket buffers
	for i := range sent {
		sent[i] = byte(i * 7 >> 8)
	}
	if err := l.SetWriteDeadline(time.Now().Add(200 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if _, err := l.Write([]byte{0}); err != nil {
		t.Fatal(err)
	}
	if err := l.SetWriteDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	wrote := make(chan error, 1)
	go func() {
		n, err := l.Write(sent)
		if err == nil && n != len(sent) {
			err = io.ErrShortWrite
		}
		wrote <- err
	}()
	until(t, "the stale deadline expires", func() bool {
		l.writeDeadline.mu.Lock()
		defer l.writeDeadline.mu.Unlock()
		return time.Until(l.writeDeadline.applied) > 10*time.Second
	})
	got := make([]byte, 1+len(sent))
	if _, err := io.ReadFull(other, got); err != nil {
		t.Fatal(err)
	}
	if err := <-wrote; err != nil {
		t.Error(err)
	}
	for i := range sent {
		if got[1+i] != sent[i] {
			t.Fatalf("byte %d = %d, want %d", i, got[1+i], sent[i])
		}
	}
}

// For a pipelined request, net/http detects disconnects itself and cancels the request context.
func TestDownstreamConn_HonorsServerCancellation(t *testing.T) {
	l, other := connPair(t)
	c := &downstreamConn{deadlineConn: l, listener: newDownstreamListener(nil)}
	read := make(chan error, 1)
	go func() {
		_, err := l.Read(make([]byte, 1))
		read <- err
	}()
	until(t, "the server reads", l.readDeadline.ioInProgress)
	ctx, cancel := context.WithCancel(t.Context())
	e := newCanceler()
	c.startRequest((&http.Request{}).WithContext(ctx), e, time.Now())
	if c.watchIfSlow(time.Now()) || e.isCanceled() {
		t.Error("the request should be watched and not canceled")
	}
	cancel()
	<-e.done
	if c.finishRequest() {
		t.Error("finishRequest = true after cancellation")
	}
	other.Close()
	<-read
}

func until(t *testing.T, desc string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if ok() {
			return
		}
	}
	t.Fatalf("timed out waiting: %s", desc)
}
