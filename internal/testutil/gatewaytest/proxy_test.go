package gatewaytest_test

import (
	"net"
	"sync"
	"testing"
)

// proxy forwards TCP connections to backend and can blackhole them.
type proxy struct {
	listener net.Listener
	backend  func() string
	wg       sync.WaitGroup

	mu     sync.Mutex
	cut    bool
	healed chan struct{}
	conns  map[net.Conn]bool // open connections
	closed bool
}

func newProxy(t *testing.T, backend func() string) *proxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &proxy{listener: l, backend: backend, healed: make(chan struct{}), conns: map[net.Conn]bool{}}
	r.wg.Go(r.accept)
	return r
}

func (r *proxy) Address() string { return r.listener.Addr().String() }

func (r *proxy) Cut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cut = true
}

// Heal closes the blackholed connections and forwards new ones.
func (r *proxy) Heal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.healLocked()
}

func (r *proxy) healLocked() {
	r.cut = false
	close(r.healed)
	r.healed = make(chan struct{})
	for c := range r.conns {
		c.Close()
	}
}

func (r *proxy) Close() {
	r.listener.Close()
	r.mu.Lock()
	r.closed = true
	r.healLocked()
	r.mu.Unlock()
	r.wg.Wait()
}

func (r *proxy) accept() {
	for {
		c, err := r.listener.Accept()
		if err != nil {
			return
		}
		r.wg.Go(func() { r.forward(c) })
	}
}

// track registers a connection. It returns false if the proxy is closed.
func (r *proxy) track(c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	r.conns[c] = true
	return true
}

func (r *proxy) untrack(c net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.conns, c)
	c.Close()
}

func (r *proxy) forward(c net.Conn) {
	defer c.Close()
	if !r.track(c) {
		return
	}
	defer r.untrack(c)
	if !r.mayForward() {
		return
	}
	b, err := net.Dial("tcp", r.backend())
	if err != nil {
		return
	}
	defer b.Close()
	if !r.track(b) {
		return
	}
	defer r.untrack(b)
	var back sync.WaitGroup
	back.Go(func() { r.copy(c, b) })
	r.copy(b, c)
	back.Wait()
}

// copy forwards data and closes both connections when either fails.
func (r *proxy) copy(to, from net.Conn) {
	defer to.Close()
	defer from.Close()
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if err != nil || !r.mayForward() {
			return
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// mayForward reports whether data may be forwarded. During a partition it blocks until Heal and
// returns false.
func (r *proxy) mayForward() bool {
	r.mu.Lock()
	cut, healed := r.cut, r.healed
	r.mu.Unlock()
	if cut {
		<-healed
	}
	return !cut
}
