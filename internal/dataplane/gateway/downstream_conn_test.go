package gateway_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// clientWrite is text that a client sends once it has received the string in after.
type clientWrite struct{ after, text string }

const lastRequest = "GET /last HTTP/1.1\r\nHost: hello.localhost\r\nConnection: close\r\n\r\n"

// clientScripts lists the writes on one connection, keyed by test name.
var clientScripts = map[string][]clientWrite{
	"pipelined":                      {{text: "GET /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\n" + lastRequest}},
	"pipelined with a body":          {{text: "GET /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\nPOST /b HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 3\r\n\r\nabc" + lastRequest}},
	"request during a slow response": {{text: "GET /early HTTP/1.1\r\nHost: hello.localhost\r\n\r\n"}, {after: "early", text: lastRequest}},
	"sequential":                     {{text: "GET /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\n"}, {after: "/a", text: lastRequest}},
	"request after a slow response":  {{text: "GET /slow HTTP/1.1\r\nHost: hello.localhost\r\n\r\n"}, {after: "/slow", text: lastRequest}},
	"one byte of the next request":   {{text: "GET /slow HTTP/1.1\r\nHost: hello.localhost\r\n\r\nG"}, {after: "/slow", text: lastRequest[1:]}},
	"connection: close":              {{text: lastRequest}},
	"HTTP/1.0":                       {{text: "GET /a HTTP/1.0\r\nHost: hello.localhost\r\n\r\n"}},
	"HTTP/1.0, kept alive":           {{text: "GET /a HTTP/1.0\r\nHost: hello.localhost\r\nConnection: keep-alive\r\n\r\n"}, {after: "/a", text: lastRequest}},
	"HEAD":                           {{text: "HEAD /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\n" + lastRequest}},
	"a body in chunks":               {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n" + lastRequest}},
	"chunks, one by one":             {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab"}, {text: "c\r\n0\r"}, {text: "\n\r\n" + lastRequest}},
	"100-continue":                   {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n"}, {after: "100 Continue", text: "abc" + lastRequest}},
	"100-continue, chunked":          {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n"}, {after: "100 Continue", text: "3\r\nabc\r\n0\r\n\r\n" + lastRequest}},
	"a large body":                   {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 300000\r\n\r\n" + strings.Repeat("a", 300000) + lastRequest}},
	"unknown expectation":            {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nExpect: more\r\nContent-Length: 3\r\n\r\nabc"}},
	"malformed second request":       {{text: "GET /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\nno request\r\n\r\n"}},
	"a malformed body length":        {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: +3\r\n\r\nabc"}},
}

// The gateway disables the background read of net/http. Clients must not see a difference.
func TestProxy_MatchesPlainHTTPServer(t *testing.T) {
	h := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		b, err := io.ReadAll(q.Body)
		if err != nil {
			return
		}
		if q.URL.Path == "/early" {
			fmt.Fprint(w, "early ")
			w.(http.Flusher).Flush()
		}
		if q.URL.Path != "/last" && len(q.URL.Path) > 2 { // slow enough to start the disconnect watcher
			<-time.After(200 * time.Millisecond)
		}
		fmt.Fprintf(w, "%s %d", q.URL.Path, len(b))
	})
	for name, writes := range clientScripts {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serve("hello", 1, h)
			plain := httptest.NewServer(h)
			defer plain.Close()
			want := transcript(t, plain.Listener.Addr().String(), writes)
			if got := transcript(t, r.g.PublicAddr().String(), writes); got != want {
				t.Errorf("gateway sent\n%s\nwant\n%s", got, want)
			}
		})
	}
}

var volatileHeaders = regexp.MustCompile(`(?m)^(Date|X-Request-Id|Fairlead-Revision|Fairlead-Table): .*\r\n`)

// transcript runs a client script and returns everything received, without volatile headers.
func transcript(t *testing.T, address string, writes []clientWrite) string {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	var all bytes.Buffer
	for _, s := range writes {
		for buf := make([]byte, 4096); !strings.Contains(all.String(), s.after); {
			n, err := c.Read(buf)
			if all.Write(buf[:n]); err != nil {
				t.Fatalf("read %q, then %v", all.String(), err)
			}
		}
		if _, err := io.WriteString(c, s.text); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := io.Copy(&all, c); err != nil {
		t.Fatalf("read %q, then %v", all.String(), err)
	}
	return volatileHeaders.ReplaceAllString(all.String(), "")
}

// countingConn counts one-byte reads and returns no data for them, as downstreamConn does.
type countingConn struct {
	net.Conn
	ones *atomic.Int64
}

func (c countingConn) Read(b []byte) (int, error) {
	if len(b) == 1 {
		c.ones.Add(1)
		return 0, nil
	}
	return c.Conn.Read(b)
}

type countingListener struct {
	net.Listener
	ones *atomic.Int64
}

func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return countingConn{c, l.ones}, err
}

// This checks the net/http behavior that ADR 0009 relies on.
func TestNetHTTP_ReadsAheadOneByteOnce(t *testing.T) {
	const reason = "net/http no longer behaves as downstreamConn.Read assumes (see ADR 0009)"
	for name, body := range map[string]string{"without a body": "", "with a body": "abc"} {
		t.Run(name, func(t *testing.T) {
			var ones atomic.Int64
			s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
				if _, err := io.Copy(io.Discard, q.Body); err != nil {
					t.Errorf("%s: the body: %v", reason, err)
				}
				until(t, reason, func() bool { return ones.Load() > 0 })
				ctx, cancel := context.WithTimeout(q.Context(), 50*time.Millisecond)
				defer cancel()
				<-ctx.Done()
				if q.Context().Err() != nil {
					t.Errorf("%s: an empty read canceled the request", reason)
				}
			}))
			s.Listener = countingListener{s.Listener, &ones}
			s.Start()
			defer s.Close()
			for i := range 3 {
				ones.Store(0)
				resp, err := s.Client().Post(s.URL, "text/plain", strings.NewReader(body))
				if err != nil {
					t.Fatalf("%s: request %d: %v", reason, i, err)
				}
				resp.Body.Close()
				if n := ones.Load(); n != 1 {
					t.Errorf("%s: %d one-byte reads in request %d, want 1", reason, n, i)
				}
			}
		})
	}
}
