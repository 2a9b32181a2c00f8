package gateway_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"golang.org/x/net/http2"
)

// useHTTP2 switches the fixture's client to unencrypted HTTP/2.
func (r *fixture) useHTTP2() {
	var p http.Protocols
	p.SetUnencryptedHTTP2(true)
	r.client = &http.Client{Transport: &http.Transport{Protocols: &p}}
}

// dualBackend starts a server for HTTP/1.1 and HTTP/2, with two streams per connection.
func (r *fixture) dualBackend(h http.Handler) string {
	s := httptest.NewUnstartedServer(h)
	s.Config.Protocols, s.Config.HTTP2 = new(http.Protocols), &http.HTTP2Config{MaxConcurrentStreams: 2}
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	r.t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// serveAt routes service hello to instance a at the given address.
func (r *fixture) serveAt(address, protocol string, credits int) *fakeHost {
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: address, Protocol: protocol}, credits)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	return h
}

func TestHTTP2_TranslatesBetweenVersions(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ client, instance, want string }{
		{"http", "http2", "HTTP/2.0"}, {"http2", "http", "HTTP/1.1"}, {"http2", "http2", "HTTP/2.0"},
	} {
		t.Run(tc.client+" to "+tc.instance, func(t *testing.T) {
			r := newFixture(t)
			if tc.client == "http2" {
				r.useHTTP2()
			}
			r.serveAt(r.dualBackend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
				body, _ := io.ReadAll(q.Body)
				w.WriteHeader(http.StatusEarlyHints)
				w.Header().Set("Trailer", "X-Seen")
				w.Write(body)
				w.Header().Set("X-Seen", q.Proto+q.Trailer.Get("X-Sent"))
			})), tc.instance, 1)
			for _, n := range []int64{1, 65536, 1_500_000} {
				for _, trailer := range []string{"", "!"} {
					q := r.request("POST", "hello.localhost", "/", &patternReader{n: n})
					if q.ContentLength = n; trailer != "" {
						q.ContentLength, q.Trailer = -1, http.Header{"X-Sent": {trailer}}
					}
					resp, body := r.do(q)
					if fmt.Sprintf("%x", sha256.Sum256([]byte(body))) != sumOf(n) || resp.Trailer.Get("X-Seen") != tc.want+trailer {
						t.Errorf("sent %d bytes, got %d with trailers %v", n, len(body), resp.Trailer)
					}
				}
			}
		})
	}
}

func TestHTTP2_OpensConnectionsBeyondStreamLimit(t *testing.T) {
	t.Parallel()
	r, g := newFixture(t), newGate()
	r.serveAt(r.dualBackend(g), "http2", 9)
	var responses []<-chan string
	for range 9 {
		responses = append(responses, r.doAsync(t.Context(), r.request("POST", "hello.localhost", "/", nil)))
	}
	for range responses {
		<-g.in
	}
	close(g.open)
	for _, response := range responses {
		if got := <-response; got != "200 ok" {
			t.Errorf("response = %q", got)
		}
	}
}

func TestHTTP2_QueuedUploadsDoNotBlockTheirConnection(t *testing.T) {
	t.Parallel()
	const uploads, size = 40, 1 << 20
	r, g := newFixture(t, streamRequests), newGate()
	r.useHTTP2()
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.Method == http.MethodGet {
			g.ServeHTTP(w, q)
			return
		}
		n, _ := io.Copy(io.Discard, q.Body)
		fmt.Fprint(w, n)
	}))
	first := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	<-g.in
	var responses []<-chan string
	for range uploads {
		responses = append(responses, r.doAsync(t.Context(), r.request("POST", "hello.localhost", "/", &patternReader{n: size})))
	}
	r.awaitQueued(uploads)
	close(g.open)
	<-first
	for _, response := range responses {
		if got := <-response; got != fmt.Sprint(200, size) {
			t.Errorf("response = %q", got)
		}
	}
}

func TestHTTP2_RetriesOnlyUnprocessedStreams(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		reject func(*http2.Framer) error
		want   int
	}{
		"refused":         {func(f *http2.Framer) error { return f.WriteRSTStream(1, http2.ErrCodeRefusedStream) }, 200},
		"reset":           {func(f *http2.Framer) error { return f.WriteRSTStream(1, http2.ErrCodeInternal) }, 502},
		"GOAWAY below it": {func(f *http2.Framer) error { return f.WriteGoAway(0, http2.ErrCodeNo, nil) }, 200},
		"GOAWAY with it":  {func(f *http2.Framer) error { return f.WriteGoAway(1, http2.ErrCodeNo, nil) }, 502},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			h := r.serveAt(r.rawBackend(func(c net.Conn) {
				io.CopyN(io.Discard, c, int64(len(http2.ClientPreface)))
				f := http2.NewFramer(c, c)
				f.WriteSettings()
				for frame, err := f.ReadFrame(); err == nil; frame, err = f.ReadFrame() {
					if data, ok := frame.(*http2.DataFrame); ok && data.StreamEnded() {
						tc.reject(f)
						c.(*net.TCPConn).CloseWrite()
					}
				}
			}), "http2", 1)
			echo := r.backend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { io.Copy(w, q.Body) }))
			h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: echo}, 1)
			h.barrier()
			resp, body := r.do(r.request("POST", "hello.localhost", "/", io.MultiReader(strings.NewReader("once"))))
			if resp.StatusCode != tc.want || tc.want == 200 && body != "once" {
				t.Errorf("response = %d %q, want %d", resp.StatusCode, body, tc.want)
			}
		})
	}
}
