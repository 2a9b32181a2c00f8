package gateway_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway"
)

const (
	abandonAfter = 100 * time.Millisecond
	hangRequest  = "GET /hang HTTP/1.1\r\nHost: hello.localhost\r\n\r\n"
)

// hangingBackend signals in and blocks on requests for /hang. It responds "a" to all others.
type hangingBackend struct{ in chan struct{} }

func (h *hangingBackend) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if q.URL.Path != "/hang" {
		fmt.Fprint(w, "a")
		return
	}
	h.in <- struct{}{}
	_, _ = io.Copy(io.Discard, q.Body) // required for net/http to detect a disconnect
	<-q.Context().Done()
}

// serveHanging offers a hangingBackend as instance a, with two credits.
func (r *fixture) serveHanging() *hangingBackend {
	r.t.Helper()
	h, a := r.host("h1"), &hangingBackend{in: make(chan struct{})}
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(a)}, 2)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	return a
}

// addHealthyPeer offers instance b and waits for a response from it.
func (r *fixture) addHealthyPeer() {
	r.t.Helper()
	h := r.host("h2")
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(named("b"))}, 8)
	h.synced()
	r.awaitResponseFrom("b")
}

// sendHanging sends a request and returns its connection once instance a has received it.
func (r *fixture) sendHanging(a *hangingBackend, request string) net.Conn {
	r.t.Helper()
	c := r.dial(request)
	select {
	case <-a.in:
	case <-time.After(20 * time.Second):
		r.t.Fatal("the request did not reach the instance")
	}
	return c
}

// awaitResponseFrom sends requests until the named instance responds.
func (r *fixture) awaitResponseFrom(name string) {
	r.t.Helper()
	until(r.t, "a response from "+name, func() bool {
		_, body := r.get("hello.localhost", "/")
		return body == name
	})
}

func TestAbandonedRequest_FailsUnresponsiveInstance(t *testing.T) {
	t.Parallel()
	for name, request := range map[string]string{
		"without a body":        hangRequest,
		"with a small body":     "POST /hang HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 5\r\n\r\nhello",
		"with a body in chunks": "POST /hang HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, func(c *gateway.Config) { c.AbandonedAfter = abandonAfter })
			w := r.startReporting(sameAddress)
			a := r.serveHanging()
			first, second := r.sendHanging(a, request), r.sendHanging(a, request)
			r.addHealthyPeer()
			asked := time.Now()
			until(t, "AbandonedAfter elapses", func() bool { return time.Since(asked) > 2*abandonAfter })
			first.Close()
			second.Close()
			until(t, "two unanswered requests are reported", func() bool { return w.counts("a") == [3]uint32{0, 2, 0} && w.unanswered("a") == 2 })
			if n := r.metric("fairlead_gateway_unanswered_total"); n != 2 {
				t.Errorf("unanswered metric = %v, want 2", n)
			}
		})
	}
}

func TestAbandonedRequest_DoesNotFailSlowInstance(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		after   time.Duration
		request string
		then    func(r *fixture) // runs while the request is pending
	}{
		"instance responds to others": {abandonAfter, hangRequest, func(r *fixture) { r.awaitResponseFrom("a"); r.addHealthyPeer() }},
		"no peer responds":            {abandonAfter, hangRequest, func(*fixture) {}},
		"short wait":                  {time.Hour, hangRequest, (*fixture).addHealthyPeer},
		"incomplete body":             {abandonAfter, "POST /hang HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 100000\r\n\r\nhello", (*fixture).addHealthyPeer},
		"incomplete chunked body":     {abandonAfter, "POST /hang HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n", (*fixture).addHealthyPeer},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, streamRequests, func(cfg *gateway.Config) { cfg.AbandonedAfter = c.after })
			w := r.startReporting(sameAddress)
			a := r.serveHanging()
			caller := r.sendHanging(a, c.request)
			c.then(r)
			asked := time.Now()
			until(t, "AbandonedAfter elapses", func() bool { return time.Since(asked) > 2*abandonAfter })
			caller.Close()
			r.awaitPermits(0)
			before := w.counts("a")[0]
			r.awaitResponseFrom("a")
			until(t, "the next report", func() bool { return w.counts("a")[0] > before })
			if got := w.counts("a"); got[1] != 0 || w.unanswered("a") != 0 {
				t.Errorf("[ok failed refused] = %v, want no failures", got)
			}
		})
	}
}

func TestAbandonedRequest_HTTP2ControlFramesAreNoAnswer(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.AbandonedAfter = abandonAfter })
	a := &hangingBackend{in: make(chan struct{})}
	r.serveAt(r.dualBackend(a), "http2", 1)
	caller := r.sendHanging(a, hangRequest)
	r.addHealthyPeer()
	asked := time.Now() // the gateway may record the request as sent a little after its arrival
	until(t, "AbandonedAfter elapses", func() bool { return time.Since(asked) > 5*abandonAfter })
	caller.Close()
	r.awaitMetric(1, "fairlead_gateway_unanswered_total")
}

// droppingAddress returns a loopback address that ignores connection attempts, because its accept queue is full.
func droppingAddress(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	socket, _ := listener.(*net.TCPListener).SyscallConn()
	if controlErr := socket.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) }); controlErr != nil || err != nil {
		t.Fatal(controlErr, err)
	}
	queued, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { queued.Close() })
	return listener.Addr().String()
}

func TestAbandonedRequest_FailsInstanceThatAcceptsNoConnection(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.AbandonedAfter = abandonAfter })
	w := r.startReporting(sameAddress)
	r.serveAt(droppingAddress(t), "http", 1)
	caller := r.dial(hangRequest)
	r.awaitPermits(1)
	asked := time.Now()
	until(t, "AbandonedAfter elapses", func() bool { return time.Since(asked) > 5*abandonAfter })
	caller.Close()
	until(t, "a failure is reported", func() bool { return w.counts("a")[1] > 0 })
}
