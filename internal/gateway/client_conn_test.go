package gateway_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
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
	"HEAD":                           {{text: "HEAD /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\n" + lastRequest}},
	"a body in chunks":               {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"}},
	"chunks, one by one":             {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab"}, {text: "c\r\n0\r"}, {text: "\n\r\n"}},
	"100-continue":                   {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n"}, {after: "100 Continue", text: "abc" + lastRequest}},
	"100-continue, chunked":          {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nExpect: 100-continue\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"}, {after: "100 Continue", text: "3\r\nabc\r\n0\r\n\r\n"}},
	"a large body":                   {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 300000\r\n\r\n" + strings.Repeat("a", 300000) + lastRequest}},
	"unknown expectation":            {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nExpect: more\r\nContent-Length: 3\r\n\r\nabc"}},
	"malformed second request":       {{text: "GET /a HTTP/1.1\r\nHost: hello.localhost\r\n\r\nno request\r\n\r\n"}},
	"a malformed body length":        {{text: "POST /a HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: +3\r\n\r\nabc"}},
}

func TestProxy_MatchesPlainHTTPServer(t *testing.T) {
	t.Parallel()
	h := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		b, err := io.ReadAll(q.Body)
		if err != nil {
			return
		}
		if q.URL.Path == "/early" {
			fmt.Fprint(w, "early ")
			w.(http.Flusher).Flush()
		}
		if q.URL.Path != "/last" && len(q.URL.Path) > 2 {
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

var volatileHeaders = regexp.MustCompile(`(?m)^(Connection|Date|X-Request-Id|Fairlead-Revision|Fairlead-Table): .*\r\n`)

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
