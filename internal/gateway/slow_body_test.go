package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway"
)

const bodyTimeout = 300 * time.Millisecond

func shortBodyTimeout(c *gateway.Config) { c.BodyTimeout = bodyTimeout }

// respondAfterBody responds once it has read the whole request.
func respondAfterBody(c net.Conn) {
	q, err := http.ReadRequest(bufio.NewReader(c))
	if err != nil {
		return
	}
	if _, err := io.Copy(io.Discard, q.Body); err == nil {
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
	}
}

func TestSlowBody_PauseReturns408(t *testing.T) {
	t.Parallel()
	for name, head := range map[string]string{
		"chunked":  chunkedPost + "1\r\na\r\n",
		"streamed": "POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 100000\r\n\r\na",
		"buffered": "POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 2\r\n\r\na",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, shortBodyTimeout)
			r.serveRaw(1, respondAfterBody)
			c := r.dialTCP(head)
			resp, body := readResponse(t, c)
			wantResponse(t, resp, body, 408, "slow-body")
			if !resp.Close {
				t.Error("the connection was kept alive with an unread body")
			}
			r.awaitPermits(0)
		})
	}
}

func TestSlowBody_PauseDoesNotCountAgainstRequestTimeout(t *testing.T) {
	t.Parallel()
	for name, parts := range map[string][2]string{
		"streamed": {chunkedPost + "1\r\na\r\n", "0\r\n\r\n"},
		"buffered": {"POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 2\r\n\r\na", "b"},
	} {
		t.Run(name, func(t *testing.T) {
			withFirstByteLimit(t, func(t *testing.T, limit time.Duration) bool {
				r := newFixture(t, func(c *gateway.Config) { c.BodyTimeout = time.Hour })
				r.serveRaw(1, respondAfterBody)
				r.limitFirstByte(limit)
				c := r.dialTCP(parts[0])
				<-time.After(2 * limit)
				io.WriteString(c, parts[1])
				resp, _ := readResponse(t, c)
				return resp.StatusCode == http.StatusOK
			})
		})
	}
}

func TestSlowBody_TrickleReturns408(t *testing.T) {
	t.Parallel()
	const timeout = 3 * time.Second // much longer than any pause, even on a busy machine
	r := newFixture(t, func(c *gateway.Config) { c.BodyTimeout = timeout })
	r.serveRaw(1, respondAfterBody)
	c := r.dialTCP(chunkedPost)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for tick := time.NewTicker(timeout / 100); ; <-tick.C {
			if _, err := io.WriteString(c, "1\r\na\r\n"); err != nil {
				tick.Stop()
				return
			}
		}
	}()
	resp, body := readResponse(t, c)
	wantResponse(t, resp, body, 408, "slow-body", "less than 500 bytes per second")
	r.awaitPermits(0)
	c.Close()
	<-ended
}

func TestSlowBody_AllowedAfterResponseStarts(t *testing.T) {
	t.Parallel()
	withFirstByteLimit(t, pauseUploadAfterResponseStarts)
}

func pauseUploadAfterResponseStarts(t *testing.T, timeout time.Duration) (inTime bool) {
	r := newFixture(t, streamRequests, func(c *gateway.Config) { c.BodyTimeout = timeout })
	r.serveRaw(1, func(c net.Conn) {
		q, err := http.ReadRequest(bufio.NewReader(c))
		if err != nil {
			return
		}
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
		if b, err := io.ReadAll(q.Body); err == nil {
			fmt.Fprintf(c, "%x\r\n%s\r\n0\r\n\r\n", len(b), b)
		}
	})
	c := r.dialTCP(chunkedPost + "1\r\na\r\n")
	br := bufio.NewReader(c)
	resp, err := http.ReadResponse(br, nil)
	if err == nil && resp.StatusCode == http.StatusRequestTimeout {
		return false
	}
	if err != nil || resp.StatusCode != 200 {
		t.Fatalf("response = %v, %v", resp, err)
	}
	first := make([]byte, 1)
	if _, err := io.ReadFull(resp.Body, first); err != nil {
		return false
	}
	rest := make(chan string, 1)
	go func() {
		b, err := io.ReadAll(resp.Body)
		rest <- fmt.Sprint(string(b), err)
	}()
	select {
	case got := <-rest:
		t.Logf("the response finished early with %q", got)
		return false
	case <-time.After(2 * timeout):
	}
	mustWrite(t, c, "2\r\nbc\r\n0\r\n\r\n")
	if got := <-rest; got != "abc<nil>" {
		t.Errorf("remaining body = %q, want abc", got)
	}
	return true
}
