package gateway_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
)

// cancelRecorder responds to /first. It blocks other requests and reports their arrival and
// cancellation.
type cancelRecorder struct{ in, canceled chan string }

func (g *cancelRecorder) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if _, err := io.Copy(io.Discard, q.Body); err != nil {
		return
	}
	if q.URL.Path == "/first" {
		fmt.Fprint(w, "ok")
		return
	}
	g.in <- q.URL.Path
	<-q.Context().Done()
	g.canceled <- q.URL.Path
}

func TestClientDisconnect_CancelsUpstreamRequest(t *testing.T) {
	t.Parallel()
	for name, request := range map[string]string{
		"without a body":        "GET /slow HTTP/1.1\r\nHost: hello.localhost\r\n\r\n",
		"with a small body":     "POST /slow HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 5\r\n\r\nhello",
		"with a body in chunks": "POST /slow HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			g := &cancelRecorder{in: make(chan string), canceled: make(chan string)}
			r.serve("hello", 1, g)
			// No timeout may end the request, so only the disconnect can.
			r.limitFirstByte(time.Hour)
			c := r.dial(request)
			<-g.in
			c.Close()
			<-g.canceled
		})
	}
}

func TestClientDisconnect_CancelsPipelinedRequest(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := &cancelRecorder{in: make(chan string), canceled: make(chan string)}
	r.serve("hello", 1, g)
	c := r.dial("GET /first HTTP/1.1\r\nHost: hello.localhost\r\n\r\nGET /slow HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
	<-g.in
	c.Close()
	<-g.canceled
}

// dial connects to the gateway and writes text verbatim.
func (r *fixture) dial(text string) net.Conn {
	r.t.Helper()
	c, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { c.Close() })
	if _, err := io.WriteString(c, text); err != nil {
		r.t.Fatal(err)
	}
	return c
}
