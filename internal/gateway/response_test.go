package gateway_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"testing"
	"time"
)

// serveText offers one instance that responds with text and then stalls or closes the connection.
func (r *fixture) serveText(text string, stalls bool) {
	r.t.Helper()
	r.serveRaw(5, func(c net.Conn) {
		if _, err := readRequest(bufio.NewReader(c)); err != nil {
			return
		}
		if _, err := io.WriteString(c, text); err == nil && stalls {
			io.Copy(io.Discard, c)
		}
	})
}

func TestResponse_StalledHeadersReturn504(t *testing.T) {
	t.Parallel()
	const partial, silent = "did not finish sending response headers", "did not respond within"
	for name, c := range map[string]struct{ sent, want string }{
		"nothing":               {"", silent},
		"in the status line":    {"HTTP/1.1 20", partial},
		"after the status line": {"HTTP/1.1 200 OK\r\n", partial},
		"in a field's name":     {"HTTP/1.1 200 OK\r\nContent-Le", partial},
		"in a field's value":    {"HTTP/1.1 200 OK\r\nContent-Length: 1", partial},
		"before the end":        {"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n", partial},
		"after an early hint":   {"HTTP/1.1 103 Early Hints\r\n\r\n", partial},
		"after 100 Continue":    {"HTTP/1.1 100 Continue\r\n\r\n", partial},
	} {
		t.Run(name, func(t *testing.T) {
			withFirstByteLimit(t, func(t *testing.T, limit time.Duration) bool {
				r := newFixture(t)
				r.serveText(c.sent, true)
				r.limitFirstByte(limit)
				resp, body := r.get("hello.localhost", "/")
				wantResponse(t, resp, body, 504, "deadline")
				r.awaitPermits(0)
				return strings.Contains(body, c.want)
			})
		})
	}
}

func TestResponse_TruncatedHeadersReturn502(t *testing.T) {
	t.Parallel()
	for _, sent := range []string{"HTTP/1.1 200", "HTTP/1.1 200 OK\r\n", "HTTP/1.1 200 OK\r\nContent-Le", "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n"} {
		r := newFixture(t)
		r.serveText(sent, false)
		resp, body := r.do(r.request("POST", "hello.localhost", "/", http.NoBody))
		wantResponse(t, resp, body, 502, "instance-failed", "may have been processed")
		r.awaitPermits(0)
	}
}

func TestResponse_Endless1xxReturn502(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n", "HTTP/1.1 100 Continue\r\n\r\n"} {
		r := newFixture(t)
		r.serveRaw(5, func(c net.Conn) {
			if _, err := readRequest(bufio.NewReader(c)); err != nil {
				return
			}
			for {
				if _, err := io.WriteString(c, line); err != nil {
					return
				}
			}
		})
		received := 0
		trace := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(int, textproto.MIMEHeader) error {
			received++
			return nil
		}})
		r.client = &http.Client{Transport: &http.Transport{MaxResponseHeaderBytes: 1 << 20}}
		resp, body := r.do(r.request("GET", "hello.localhost", "/", nil).WithContext(trace))
		wantResponse(t, resp, body, 502, "bad-response")
		if received > 20_000 {
			t.Errorf("the client received %d informational responses", received)
		}
		r.awaitPermits(0)
	}
}

func TestResponse_AllowsMany1xx(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveText(strings.Repeat("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n", 1000)+"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", false)
	if resp, body := r.get("hello.localhost", "/"); resp.StatusCode != 200 || body != "ok" {
		t.Errorf("response = %d %q", resp.StatusCode, body)
	}
	c := r.dialTCP("GET / HTTP/1.0\r\nHost: hello.localhost\r\n\r\n")
	if b, err := io.ReadAll(c); err != nil || !strings.HasPrefix(string(b), "HTTP/1.0 200 OK\r\n") {
		t.Errorf("HTTP/1.0 client read %q, %v", b, err)
	}
}

func TestResponse_TrimsSpaceBeforeColon(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ sent, body string }{
		"hop-by-hop header": {"Keep-Alive : 5\r\nContent-Length: 2\r\n\r\nok", "ok"},
		"end-to-end header": {"X-Any : 1\r\nX-Any: 2\r\nContent-Length: 2\r\n\r\nok", "ok"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveText("HTTP/1.1 200 OK\r\n"+c.sent, true)
			resp, body := r.get("hello.localhost", "/")
			if resp.StatusCode != 200 || body != c.body {
				t.Errorf("response = %d %q", resp.StatusCode, body)
			}
			if resp.Header.Get("Keep-Alive") != "" || name == "end-to-end header" && len(resp.Header["X-Any"]) != 2 {
				t.Errorf("response headers = %v", resp.Header)
			}
			r.awaitPermits(0)
		})
	}
}

func TestResponse_SpaceInHeaderNameReturns502(t *testing.T) {
	t.Parallel()
	for _, field := range []string{"Content-Length : 2", "Transfer-Encoding : chunked", "Content Length: 2", "Content- Length : 2", "Content-Length: 2\r\nContent-Length : 3", "Content-Length\t: 2", " : 2"} {
		r := newFixture(t)
		r.serveText("HTTP/1.1 200 OK\r\n"+field+"\r\n\r\nok", true)
		resp, body := r.get("hello.localhost", "/")
		wantResponse(t, resp, body, 502, "bad-response")
		r.awaitPermits(0)
	}
}

func TestResponse_MalformedChunksAbortResponse(t *testing.T) {
	t.Parallel()
	const head = "HTTP/1.1 200 OK\r\nX-Theirs: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
	for name, sent := range map[string]string{
		"non-numeric size":           head + "ZZ\r\n",
		"non-numeric size with data": head + "ZZ\r\nabc\r\n0\r\n\r\n",
		"size with 0x prefix":        head + "0x3\r\nabc\r\n0\r\n\r\n",
		"a length too large":         head + "fffffffffffffffff\r\nabc",
		"chunk exceeds its size":     head + "1\r\nabc\r\n0\r\n\r\n",
		"a huge extension":           head + "3;x=" + strings.Repeat("x", 100_000) + "\r\nabc\r\n0\r\n\r\n",
		"huge trailers":              head + "3\r\nabc\r\n0\r\nX-Sum: " + strings.Repeat("x", 300_000) + "\r\n\r\n",
		"many trailers":              head + "3\r\nabc\r\n0\r\n" + strings.Repeat("X-Sum: 1\r\n", 30_000) + "\r\n",
		"malformed trailer":          head + "3\r\nabc\r\n0\r\nno trailer\r\n\r\n",
		"trailers without a body":    head + "0\r\nno trailer\r\n\r\n",
		"a trailer that has no name": head + "3\r\nabc\r\n0\r\n: 1\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveText(sent, true)
			if _, err := io.ReadAll(r.open("/").Body); err == nil {
				t.Error("the response appears complete")
			}
			r.awaitPermits(0)
		})
	}
}

func TestRetry_FailureBeforeBody(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveWithFallback(func(c net.Conn) {
		if _, err := readRequest(bufio.NewReader(c)); err == nil {
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nX-Theirs: 1\r\nContent-Length: 5\r\n\r\n")
		}
	})
	resp, body := r.get("hello.localhost", "/")
	if resp.StatusCode != 200 || body != "b got 0 bytes" || resp.Header.Get("X-Theirs") != "" {
		t.Errorf("response = %d %q %v", resp.StatusCode, body, resp.Header)
	}
	r.awaitPermits(0)
}

func TestResponse_HeadersDoNotWaitForBody(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ sent, body string }{
		"headers only":                {"", ""},
		"a chunk's length":            {"5\r\n", ""},
		"a chunk":                     {"2\r\nab\r\n", "ab"},
		"chunk without final LF":      {"2\r\nab\r", "ab"},
		"a chunk and the next length": {"2\r\nab\r\n5", "ab"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveText("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"+c.sent, true)
			resp, err := r.client.Do(r.request("GET", "hello.localhost", "/", nil))
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			b := make([]byte, len(c.body))
			if _, err := io.ReadFull(resp.Body, b); err != nil || string(b) != c.body {
				t.Errorf("read %q, %v", b, err)
			}
		})
	}
}

func TestTrailers_UndeclaredAfterShortBody(t *testing.T) {
	t.Parallel()
	for _, declared := range []string{"", "Trailer: X-Other\r\n", "Trailer: X-Sum\r\n"} {
		r := newFixture(t)
		r.serveText("HTTP/1.1 200 OK\r\n"+declared+"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 1\r\n\r\n", true)
		resp, body := r.get("hello.localhost", "/")
		if resp.StatusCode != 200 || body != "ok" || resp.Trailer.Get("X-Sum") != "1" || resp.Header.Get("X-Sum") != "" {
			t.Errorf("response = %d %q with trailers %v", resp.StatusCode, body, resp.Trailer)
		}
	}
}

func TestResponse_InstanceCannotForgeGatewayHeaders(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		for _, k := range []string{"Fairlead-Error", "Fairlead-Revision", "Fairlead-Table"} {
			w.Header().Set(k, "forged")
		}
	}))
	resp, _ := r.get("hello.localhost", "/")
	for k, vs := range resp.Header {
		if vs[0] == "forged" {
			t.Errorf("forged header %s was forwarded", k)
		}
	}
}
