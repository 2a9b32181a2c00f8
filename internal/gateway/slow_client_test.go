package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/view"
)

// withAttributes gives service hello a view, which lists no instance.
func withAttributes(a view.Attributes) func(*gateway.Config) {
	return func(c *gateway.Config) {
		v := weightedView(1, nil)
		v.Attributes = a
		c.Views = &fakeViews{cached: []*view.Service{v}}
	}
}

var streamRequests = withAttributes(view.Attributes{StreamRequests: true})

// describeUpload responds with the stated length of a request's body, and with the body's checksum.
func describeUpload(w http.ResponseWriter, q *http.Request) {
	body, _ := io.ReadAll(q.Body)
	fmt.Fprint(w, q.ContentLength, " ", sum(body))
}

func TestBuffering_GivesABodyItsLength(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		r := newFixture(t)
		if http2 {
			r.useHTTP2()
		}
		r.serve("hello", 1, http.HandlerFunc(describeUpload))
		for _, n := range []int64{1, 100_000, 5 << 20} {
			q := r.request("POST", "hello.localhost", "/", &patternReader{n: n})
			q.Header.Set("Content-Type", "application/json")
			if _, got := r.do(q); got != fmt.Sprint(n, " ", sumOf(n)) {
				t.Errorf("HTTP/2 %t, %d bytes: the instance got %s", http2, n, got)
			}
		}
		r.awaitMetric(0, "fairlead_gateway_buffered_bytes")
	}
}

func TestBuffering_SlowUploadHoldsNoPermit(t *testing.T) {
	t.Parallel()
	const size = 17 << 20 // more than a body may have in memory
	body, _ := io.ReadAll(&patternReader{n: size})
	for name, tc := range map[string]struct{ head, end string }{
		"with a length":  {fmt.Sprintf("Content-Length: %d\r\n\r\n", size), ""},
		"with Expect":    {fmt.Sprintf("Content-Length: %d\r\nExpect: 100-continue\r\n\r\n", size), ""},
		"without a type": {fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n", size), "\r\n0\r\n\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t)
			r.serve("hello", 1, http.HandlerFunc(describeUpload))
			c := r.dial("POST / HTTP/1.1\r\nHost: hello.localhost\r\n" + tc.head)
			if strings.Contains(tc.head, "Expect") {
				if head := readHead(bufio.NewReader(c)); !strings.HasPrefix(head, "HTTP/1.1 100 ") {
					t.Fatalf("read %q", head)
				}
			}
			mustWrite(t, c, string(body[:size-1]))
			until(t, "the body is on disk", func() bool { return r.metric("fairlead_gateway_buffered_bytes", "medium", "disk") > 0 })
			if resp, _ := r.get("hello.localhost", "/"); resp.StatusCode != 200 {
				t.Errorf("another client got %d", resp.StatusCode)
			}
			mustWrite(t, c, string(body[size-1:])+tc.end)
			if _, got := readResponse(t, c); got != fmt.Sprint(size, " ", sumOf(size)) {
				t.Errorf("the instance got %s", got)
			}
		})
	}
}

func TestBuffering_SlowDownloadHoldsNoPermit(t *testing.T) {
	t.Parallel()
	const size = 24 << 20 // more than sockets hold
	for _, path := range []string{"/length", "/chunks"} {
		for _, http2 := range []bool{false, true} {
			t.Run(fmt.Sprint(path[1:], " HTTP2=", http2), func(t *testing.T) {
				t.Parallel()
				r := newFixture(t)
				if http2 {
					r.useHTTP2()
				}
				r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
					if q.URL.Path == "/length" {
						w.Header().Set("Content-Length", fmt.Sprint(size))
					}
					io.Copy(w, &patternReader{n: size})
				}))
				finished, abandoned := r.open(path), r.open(path) // the second needs the only credit
				r.awaitPermits(0)
				abandoned.Body.Close()
				if body, err := io.ReadAll(finished.Body); err != nil || sum(body) != sumOf(size) {
					t.Errorf("read %d bytes, %v", len(body), err)
				}
				r.awaitMetric(0, "fairlead_gateway_buffered_bytes")
			})
		}
	}
}

func TestBuffering_StreamsReachTheInstanceAsTheyArrive(t *testing.T) {
	t.Parallel()
	const chunk = "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"
	for name, tc := range map[string]struct {
		attributes view.Attributes
		head       string
	}{
		"very large":         {head: "Content-Length: 1000000000\r\n\r\nx"},
		"a streaming type":   {head: "Content-Type: application/connect+json\r\n" + chunk},
		"a slow start":       {head: chunk},
		"the service's wish": {view.Attributes{StreamRequests: true}, "Content-Type: application/json\r\n" + chunk},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, withAttributes(tc.attributes))
			r.serveRaw(1, func(c net.Conn) {
				if q, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
					q.Body.Read(make([]byte, 1))
					io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
				}
			})
			if _, body := readResponse(t, r.dial("POST / HTTP/1.1\r\nHost: hello.localhost\r\n"+tc.head)); body != "ok" {
				t.Errorf("response = %q", body)
			}
		})
	}
}

func TestClientDisconnect_ChosenLimitHoldsOverHTTP2(t *testing.T) {
	t.Parallel()
	var log logBuffer
	r, g := newFixture(t, withAttributes(view.Attributes{Concurrency: 1}), logAccessTo(&log)), newGate()
	r.serveAt(r.dualBackend(g), "http2", 1)
	first := r.dial("GET /first HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
	<-g.in
	first.Close()
	log.entry(t)
	second := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/second", nil))
	r.awaitQueued(1)
	close(g.open)
	if got := <-second; got != "200 ok" || len(g.canceled) > 0 {
		t.Errorf("response = %q, after %d cancellations", got, len(g.canceled))
	}
	r.awaitPermits(0)
}

func TestClientDisconnect_LimitHoldsUntilTheProgramFinishes(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		attributes view.Attributes
		// closesEarly is set for a server that closes a connection when its client does, but lets the handler run on.
		closesEarly bool
	}{
		"the default limit": {view.Attributes{}, false},
		"a chosen limit":    {view.Attributes{Concurrency: 1}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var log logBuffer
			r := newFixture(t, withAttributes(tc.attributes), logAccessTo(&log))
			arrived, finish := make(chan string, 10), make(chan struct{})
			var running atomic.Int32
			r.serveRaw(1, func(c net.Conn) {
				q, err := readRequest(bufio.NewReader(c))
				if err != nil {
					return
				}
				if running.Add(1) > 1 {
					t.Error("two requests run at once")
				}
				if tc.closesEarly {
					go func() {
						io.Copy(io.Discard, c)
						c.Close()
					}()
				}
				arrived <- q.URL.Path
				<-finish
				running.Add(-1)
				io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
			})
			first := r.dial("GET /first HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
			<-arrived
			first.Close()
			if entry := log.entry(t); entry["error"] != "client-closed" {
				t.Errorf("entry = %v", entry)
			}
			expired := r.dial("GET /expired HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")
			r.awaitQueued(1)
			patient := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/patient", nil))
			r.awaitQueued(2)
			time.Sleep(50 * time.Millisecond) // a credit that was freed too early would be used by now
			expired.Close()
			close(finish)
			if path, got := <-arrived, <-patient; path != "/patient" || got != "200 ok" {
				t.Errorf("the next request was %s, and the response %q", path, got)
			}
		})
	}
}
