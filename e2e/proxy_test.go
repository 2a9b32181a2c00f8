package e2e

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// proxy forwards connections to a TCP address or Unix socket. It can delay or block the target's
// responses.
type proxy struct {
	network string
	address string
	target  string

	mu      sync.Mutex
	latency time.Duration // added to each read from the target
	paused  chan struct{} // if not nil, responses block until it is closed
	conns   []net.Conn
}

func startProxy(t *testing.T, target string) *proxy {
	t.Helper()
	network, at := "tcp", "127.0.0.1:0"
	if filepath.IsAbs(target) {
		dir, err := os.MkdirTemp("/tmp", "flr") // socket paths are limited to 107 bytes
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(dir) })
		network, at = "unix", filepath.Join(dir, filepath.Base(target))
	}
	l, err := net.Listen(network, at)
	if err != nil {
		t.Fatal(err)
	}
	r := &proxy{network: network, address: l.Addr().String(), target: target}
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			accepting.Go(func() { r.serve(conn) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		r.resume()
		r.mu.Lock()
		for _, c := range r.conns {
			c.Close()
		}
		r.mu.Unlock()
		accepting.Wait()
	})
	return r
}

func (r *proxy) serve(conn net.Conn) {
	defer conn.Close()
	target, err := net.Dial(r.network, r.target)
	if err != nil {
		return // the client sees a closed connection
	}
	defer target.Close()
	r.mu.Lock()
	r.conns = append(r.conns, conn, target)
	r.mu.Unlock()
	var up sync.WaitGroup
	up.Go(func() {
		io.Copy(target, conn) // any error closes the connection
		target.Close()
	})
	r.copyResponses(conn, target)
	conn.Close()
	up.Wait()
}

func (r *proxy) copyResponses(conn, target net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := target.Read(buf)
		if err != nil {
			return
		}
		r.mu.Lock()
		latency, paused := r.latency, r.paused
		r.mu.Unlock()
		time.Sleep(latency)
		if paused == nil { // pause may have been called during the sleep
			r.mu.Lock()
			paused = r.paused
			r.mu.Unlock()
		}
		if paused != nil {
			<-paused
		}
		if _, err := conn.Write(buf[:n]); err != nil {
			return
		}
	}
}

// setLatency delays each subsequent read from the target.
func (r *proxy) setLatency(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latency = d
}

// pause blocks data from the target until resume is called.
func (r *proxy) pause() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.paused == nil {
		r.paused = make(chan struct{})
	}
}

func (r *proxy) resume() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.paused != nil {
		close(r.paused)
		r.paused = nil
	}
}
