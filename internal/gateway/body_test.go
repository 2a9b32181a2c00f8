package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

const chunkedPost = "POST / HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n\r\n"

// dialTCP connects to the gateway and writes text verbatim.
func (r *fixture) dialTCP(text string) *net.TCPConn {
	r.t.Helper()
	c, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { c.Close() })
	mustWrite(r.t, c, text)
	return c.(*net.TCPConn)
}

func mustWrite(t testing.TB, c net.Conn, text string) {
	t.Helper()
	if _, err := io.WriteString(c, text); err != nil {
		t.Fatal(err)
	}
}

// readResponse reads one response, which must arrive well before the first-byte timeout.
func readResponse(t testing.TB, c net.Conn) (*http.Response, string) {
	t.Helper()
	if err := c.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp, string(b)
}

// serveRaw offers one instance that handles each connection with f.
func (r *fixture) serveRaw(credits int, f func(net.Conn)) {
	r.t.Helper()
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.rawBackend(f)}, credits)
	r.tables.publish(1, route("hello", 1))
	h.synced()
}

var badBodies = map[string]string{
	"chunk size with 0x prefix": "0x3\r\n",
	"non-numeric chunk size":    "ZZ\r\n",
	"chunk size overflow":       "fffffffffffffffff\r\n",
	"chunk exceeds its size":    "1\r\nabc\r\n",
	"malformed trailer":         "0\r\nno trailer\r\n\r\n",
}

func TestMalformedBody_Returns400AndFreesCredit(t *testing.T) {
	t.Parallel()
	for name, bad := range badBodies {
		for _, moment := range []string{"with the headers", "after a chunk", "after 100 Continue"} {
			t.Run(name+" "+moment, func(t *testing.T) {
				r := newFixture(t, withAttributes(view.Attributes{StreamRequests: moment == "after a chunk"}))
				seen := make(chan struct{}, 1)
				r.serveRaw(1, func(c net.Conn) {
					br := bufio.NewReader(c)
					q, err := http.ReadRequest(br)
					if err != nil {
						return
					}
					if q.Header.Get("Expect") != "" {
						fmt.Fprint(c, "HTTP/1.1 100 Continue\r\n\r\n")
					}
					if _, err := io.CopyN(io.Discard, q.Body, 1); err == nil {
						seen <- struct{}{}
					}
					io.Copy(io.Discard, br) // never respond
				})
				var c net.Conn
				switch moment {
				case "with the headers":
					c = r.dialTCP(chunkedPost + bad)
				case "after a chunk":
					c = r.dialTCP(chunkedPost + "1\r\na\r\n")
					<-seen
					mustWrite(t, c, bad)
				default:
					c = r.dialTCP(strings.Replace(chunkedPost, "\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n", 1))
					if line, err := bufio.NewReaderSize(io.LimitReader(c, 25), 25).ReadString('\n'); err != nil || line != "HTTP/1.1 100 Continue\r\n" {
						t.Fatalf("read %q, %v", line, err)
					}
					mustWrite(t, c, bad)
				}
				resp, body := readResponse(t, c)
				wantResponse(t, resp, body, 400, "bad-request", "cannot read request body")
				if !resp.Close {
					t.Error("the connection was kept alive after a framing error")
				}
				r.awaitPermits(0)
			})
		}
	}
}

func TestMalformedBody_Returns400WhileQueued(t *testing.T) {
	t.Parallel()
	r := newFixture(t, streamRequests)
	g := newGate()
	r.serve("hello", 1, g)
	first := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	<-g.in
	c := r.dialTCP(chunkedPost + "1\r\na\r\n")
	r.awaitQueued(1)
	mustWrite(t, c, "ZZ\r\n")
	resp, body := readResponse(t, c)
	wantResponse(t, resp, body, 400, "bad-request")
	r.awaitQueued(0)
	close(g.open)
	<-first
	r.awaitPermits(0)
}

func TestMalformedBody_AbortsStartedResponse(t *testing.T) {
	t.Parallel()
	r := newFixture(t, streamRequests)
	r.serveRaw(1, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf")
			io.Copy(io.Discard, c)
		}
	})
	c := r.dialTCP(chunkedPost + "1\r\na\r\n")
	br := bufio.NewReader(c)
	resp, err := http.ReadResponse(br, nil)
	if err != nil {
		t.Fatal(err)
	}
	mustWrite(t, c, "ZZ\r\n")
	if b, err := io.ReadAll(resp.Body); err == nil {
		t.Errorf("read truncated body %q without an error", b)
	}
	r.awaitPermits(0)
}

func TestMalformedBody_DoesNotBlockService(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveRaw(3, func(c net.Conn) {
		br := bufio.NewReader(c)
		for {
			q, err := http.ReadRequest(br)
			if err != nil {
				return
			}
			if q.Method == "GET" {
				fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
				continue
			}
			io.Copy(io.Discard, br)
		}
	})
	for _, bad := range badBodies {
		for range 10 {
			r.dialTCP(chunkedPost + bad).Close()
		}
	}
	if got := <-r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil)); got != "200 ok" {
		t.Errorf("response = %q", got)
	}
	r.awaitPermits(0)
}

// The gateway does not read from the client while the instance is not consuming the upload.
func TestClientDisconnect_StalledUploadFreesCredit(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveRaw(1, func(c net.Conn) {
		if err := c.(*net.TCPConn).SetReadBuffer(4 << 10); err == nil {
			<-r.t.Context().Done()
		}
	})
	c := r.dialTCP("POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 1000000000\r\n\r\n")
	r.awaitPermits(1)
	stuck := time.Now()
	for time.Since(stuck) < 20*time.Second { // fill the socket buffers
		if err := c.SetWriteDeadline(time.Now().Add(300 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.CopyN(c, endlessReader{}, 1<<20); err != nil {
			break
		}
	}
	if err := c.SetLinger(0); err != nil { // send RST; a FIN would queue behind the unread data
		t.Fatal(err)
	}
	c.Close()
	r.awaitPermits(0)
}

// After an early response, the rest of the request body must not be parsed as another request.
func TestRequestBody_RemainderIsNotParsedAsRequest(t *testing.T) {
	t.Parallel()
	const inside = "GET /inside HTTP/1.1\r\nHost: hello.localhost\r\n\r\n"
	for name, q := range map[string][2]string{
		"Content-Length":        {"POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 100000\r\n\r\nx", inside + inside},
		"chunked":               {chunkedPost + "1\r\nx\r\n", inside + inside},
		"a bad chunk":           {chunkedPost + "1\r\nx\r\n", "ZZ\r\n" + inside},
		"sent all at once":      {chunkedPost + "1\r\nx\r\nZZ\r\n" + inside, inside},
		"sent with the headers": {"POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 100000\r\n\r\n" + inside, inside},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, streamRequests)
			var smuggled atomic.Int32
			r.serveRaw(5, func(c net.Conn) {
				br := bufio.NewReader(c)
				for {
					q, err := http.ReadRequest(br)
					if err != nil {
						return
					}
					if q.URL.Path == "/inside" {
						smuggled.Add(1)
					}
					fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
					if q.Method == "POST" {
						io.Copy(io.Discard, br) // the response precedes the body
					}
				}
			})
			c := r.dialTCP(q[0])
			if resp, body := readResponse(t, c); resp.StatusCode == 200 && body != "ok" {
				t.Errorf("response = %d %q", resp.StatusCode, body)
			}
			r.awaitPermits(0)
			_, _ = io.WriteString(c, q[1]) // the gateway may already have closed the connection
			if b, err := io.ReadAll(c); strings.Contains(string(b), "200 OK") {
				t.Errorf("unexpected second response: %q, %v", b, err)
			}
			if n := smuggled.Load(); n > 0 {
				t.Errorf("the instance received %d smuggled requests", n)
			}
		})
	}
}

func TestTrailers_ForbiddenFieldsAreDropped(t *testing.T) {
	t.Parallel()
	got := make(chan http.Header, 1)
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		_, _ = io.Copy(io.Discard, q.Body) // populates q.Trailer
		got <- q.Trailer
		w.Header().Set(http.TrailerPrefix+"X-Late", "2")
		w.Header().Set(http.TrailerPrefix+"Set-Cookie", "a=b")
		w.Header().Set(http.TrailerPrefix+"Content-Type", "text/html")
		fmt.Fprint(w, "ok")
	}))
	c := r.dialTCP("POST / HTTP/1.1\r\nHost: hello.localhost\r\nTransfer-Encoding: chunked\r\n" +
		"Connection: X-Hop\r\nTrailer: X-Sum, Authorization, X-Hop\r\n\r\n1\r\nx\r\n0\r\n" +
		"X-Sum: 42\r\nAuthorization: declared\r\nX-Hop: declared\r\nX-Undeclared: 1\r\n" +
		"Connection: close\r\nTransfer-Encoding: chunked\r\nHost: other\r\nX-Forwarded-For: 10.0.0.1\r\nX-Request-Id: theirs\r\nContent-Length: 5\r\nCookie: a\r\n\r\n")
	resp, body := readResponse(t, c)
	if want := (http.Header{"X-Sum": {"42"}, "X-Undeclared": {"1"}}); !reflect.DeepEqual(<-got, want) {
		t.Errorf("request trailers differ from %v", want)
	}
	if body != "ok" || len(resp.Trailer) != 1 || resp.Trailer.Get("X-Late") != "2" {
		t.Errorf("response = %q with trailers %v", body, resp.Trailer)
	}
}
