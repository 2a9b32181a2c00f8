package gateway_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
)

// Some clients read the response only after sending the whole body. The unread body must not cause a
// reset or be parsed as another request.
func TestLinger_SendingClientGetsOneResponse(t *testing.T) {
	t.Parallel()
	for name, framing := range map[string]string{
		"Content-Length": "Content-Length: 1000000000\r\n\r\n",
		"chunked":        "Transfer-Encoding: chunked\r\n\r\n3b9aca00\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, streamRequests)
			r.serveWithFallback(func(c net.Conn) {
				if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil {
					return
				}
				fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")
				<-r.t.Context().Done()
			})
			c := r.dial("POST / HTTP/1.1\r\nHost: hello.localhost\r\n" + framing)
			r.sendFiller(c, 1<<20)
			until(t, "the response is sent", func() bool { return r.metric("fairlead_gateway_requests_total", "code", "2xx") == 1 })
			r.sendFiller(c, 16<<20)
			wantSingleResponse(t, c, "200", "a")
		})
	}
}

// A close-delimited body would look complete after a graceful close.
func TestResponse_TruncatedHTTP10IsReset(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveWithFallback(func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
		}
	})
	c := r.dial("GET / HTTP/1.0\r\nHost: hello.localhost\r\n\r\n")
	b, err := io.ReadAll(c)
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("ReadAll = %q, %v; want ECONNRESET", b, err)
	}
}

// sendFiller writes n bytes of filler.
func (r *fixture) sendFiller(c net.Conn, n int) {
	r.t.Helper()
	if _, err := io.WriteString(c, strings.Repeat("\r\nno ", n/5)); err != nil {
		r.t.Fatalf("cannot write body: %v", err)
	}
}

// wantSingleResponse expects exactly one response followed by EOF.
func wantSingleResponse(t *testing.T, c net.Conn, status, body string) {
	t.Helper()
	b, err := io.ReadAll(c)
	if err != nil {
		t.Errorf("truncated response: %v", err)
	}
	if s := string(b); !strings.HasPrefix(s, "HTTP/1.1 "+status) || !strings.HasSuffix(s, "\r\n\r\n"+body) || strings.Count(s, "HTTP/1.1") != 1 {
		t.Errorf("response = %q", s)
	}
}
