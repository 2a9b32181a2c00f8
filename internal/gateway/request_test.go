package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/gateway"
)

func trustLoopback(c *gateway.Config) {
	c.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
}

func TestRequest_ClientCannotStripGatewayHeaders(t *testing.T) {
	t.Parallel()
	r := newFixture(t, trustLoopback)
	heads := make(chan http.Header, 1)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { heads <- q.Header.Clone() }))
	given := map[string]string{
		"X-Forwarded-For": "10.0.0.1", "X-Forwarded-Host": "shop.example", "X-Forwarded-Proto": "https", "X-Request-Id": "mine",
	}
	for _, with := range []bool{false, true} {
		for k, v := range given {
			q := r.request("GET", "hello.localhost", "/", nil)
			q.Header.Set("Connection", k+", X-Private")
			q.Header.Set("X-Private", "1")
			if with {
				q.Header.Set(k, v)
			}
			r.do(q)
			got := <-heads
			for name := range given {
				if got.Get(name) == "" {
					t.Errorf("Connection: %s removed header %s", k, name)
				}
			}
			want := v
			if k == "X-Forwarded-For" {
				want += ", 127.0.0.1"
			}
			if with && got.Get(k) != want {
				t.Errorf("request header %s = %q, want %q", k, got.Get(k), want)
			}
			if got.Get("X-Private") != "" {
				t.Error("a hop-by-hop header was forwarded")
			}
		}
	}
}

func TestUpgrade_NegotiatesProtocolWithoutH2C(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ requested, seen, switches string }{
		{"h2c, websocket", "websocket", "WebSocket"},
		{"websocket, H2C", "websocket", "websocket"},
		{"one/1, h2c, two", "one/1, two", "two"},
		{"one/1, two", "one/1, two", "one/1"},
		{"one\r\nUpgrade: two", "one, two", "two"},
		{"h2c, one", "one", "h2c"},
		{"one, two", "one, two", "three"},
		{"one, two", "one, two", ""},
		{"h2c", "", "h2c"},
	} {
		r := newFixture(t)
		heads := make(chan http.Header, 1)
		r.serveRaw(1, func(conn net.Conn) {
			q, err := http.ReadRequest(bufio.NewReader(conn))
			if err != nil {
				return
			}
			heads <- q.Header
			fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\nhi", c.switches)
		})
		conn := r.dialTCP("GET / HTTP/1.1\r\nHost: hello.localhost\r\nConnection: Upgrade\r\nUpgrade: " + c.requested + "\r\n\r\n")
		br := bufio.NewReader(conn)
		resp, err := http.ReadResponse(br, nil)
		if err != nil {
			t.Fatalf("%+v: %v", c, err)
		}
		if got := (<-heads).Get("Upgrade"); got != c.seen {
			t.Errorf("%q was offered as %q, want %q", c.requested, got, c.seen)
		}
		valid := c.switches != "" && strings.Contains(c.seen, strings.ToLower(c.switches))
		switch {
		case valid && (resp.StatusCode != 101 || resp.Header.Get("Upgrade") != c.switches):
			t.Errorf("requested %q, switched to %q: got %d %v, want 101", c.requested, c.switches, resp.StatusCode, resp.Header)
		case !valid && (resp.StatusCode != 502 || resp.Header.Get("Fairlead-Error") != "bad-response"):
			t.Errorf("requested %q, switched to %q: got %d, want 502", c.requested, c.switches, resp.StatusCode)
		}
		conn.Close()
		r.awaitPermits(0)
	}
}

func TestRequest_AmbiguousFramingEndsConnection(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	for head, ending := range map[string]string{
		"POST / HTTP/1.1\r\nContent-Length: 70": "ok", "POST / HTTP/1.1": "ok",
		"POST / HTTP/1.0\r\nContent-Length: 5": "400 Bad Request", "GET / HTTP/1.0": "400 Bad Request",
		"POST / HTTP/1.1\r\nTransfer-Encoding: identity": "400 Bad Request", "POST / HTTP/1.1\r\nContent-Length : 5": "400 Bad Request",
	} {
		b, err := io.ReadAll(r.dial(head + "\r\nHost: hello.localhost\r\nConnection: keep-alive\r\n" +
			"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + lastRequest))
		if s := string(b); err != nil || strings.Count(s, "HTTP/1.") != 1 || !strings.HasSuffix(s, ending) {
			t.Errorf("%q: got %q, %v; want one response", head, s, err)
		}
	}
}

func TestRequest_MalformedIsRejected(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	resp, body := r.get("hello.localhost:evil.test", "/")
	wantResponse(t, resp, body, http.StatusBadRequest, "bad-request")
}

func TestRequest_TargetIsUnchanged(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { io.WriteString(w, q.RequestURI) }))
	for _, target := range []string{"/a%2fb/../c", "//a/%41", "/a|b{c}?d=%zz;e", "/a?", "/%C3%A9", "/é"} {
		c := r.dial("GET " + target + " HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
		if _, got := readResponse(t, c); got != target {
			t.Errorf("%q was forwarded as %q", target, got)
		}
	}
	// net/http cannot send this path unchanged, but it must not gain segments.
	c := r.dial("GET //a/%2e%2e%2Fb/^\xff HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
	if _, got := readResponse(t, c); got != "//a/%2e%2e%2Fb/%5E%FF" {
		t.Errorf("the path was forwarded as %q", got)
	}
}
