package gateway_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// readRequest reads one request off a raw connection, body included.
func readRequest(br *bufio.Reader) (*http.Request, error) {
	q, err := http.ReadRequest(br)
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(io.Discard, q.Body)
	return q, err
}

// dropper reads a request and closes the connection without responding.
func dropper(seen *atomic.Int32) func(net.Conn) {
	return func(c net.Conn) {
		if _, err := readRequest(bufio.NewReader(c)); err == nil {
			seen.Add(1)
		}
	}
}

// serveWithFallback offers instance a, which runs f and is picked first, and a healthy instance b.
func (r *fixture) serveWithFallback(f func(net.Conn), change ...func(*routing.Route)) *fakeHost {
	r.t.Helper()
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.rawBackend(f)}, 5)
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		b, _ := io.ReadAll(q.Body)
		fmt.Fprintf(w, "b got %d bytes", len(b))
	}))}, 1)
	ro := route("hello", 1)
	for _, f := range change {
		f(&ro)
	}
	r.tables.publish(1, ro)
	h.synced()
	return h
}

func TestRetry_OnlyIdempotentRequests(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		method string
		body   int
		again  bool
	}{
		{"GET", 0, true},
		{"OPTIONS", 0, true},
		{"DELETE", 0, true},
		{"PUT", 60_000, true},
		{"PUT", 3_000_000, true},
		{"POST", 10, false},
		{"PATCH", 0, false},
	} {
		t.Run(fmt.Sprintf("%s with %d bytes", c.method, c.body), func(t *testing.T) {
			r := newFixture(t)
			var seen atomic.Int32
			r.serveWithFallback(dropper(&seen))
			resp, body := r.do(r.request(c.method, "hello.localhost", "/", strings.NewReader(strings.Repeat("x", c.body))))
			if n := seen.Load(); n != 1 {
				t.Errorf("the failing instance saw %d requests", n)
			}
			if c.again {
				if want := fmt.Sprintf("b got %d bytes", c.body); resp.StatusCode != 200 || body != want {
					t.Errorf("response = %d %q, want %q", resp.StatusCode, body, want)
				}
				if n := r.metric("fairlead_gateway_retries_total"); n != 1 {
					t.Errorf("retries = %v, want 1", n)
				}
			} else {
				wantResponse(t, resp, body, 502, "instance-failed", "service hello, group hello-00001, revision hello-00001: instance a", "may have been processed")
			}
			r.awaitPermits(0)
		})
	}
}

func TestRetry_StreamedBodyOnlyWhileItsStartIsKept(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]int{60_000: 200, 200_000: 502} {
		r := newFixture(t, streamRequests)
		r.serveWithFallback(dropper(new(atomic.Int32)))
		if resp, body := r.do(r.request("PUT", "hello.localhost", "/", strings.NewReader(strings.Repeat("x", size)))); resp.StatusCode != want {
			t.Errorf("%d bytes: response = %d %q, want %d", size, resp.StatusCode, body, want)
		}
	}
}

func TestRetry_AllMethodsIfServiceIsIdempotent(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	var seen atomic.Int32
	r.serveWithFallback(dropper(&seen), func(ro *routing.Route) { ro.Limits.Idempotent = true })
	resp, body := r.do(r.request("POST", "hello.localhost", "/", strings.NewReader("0123456789")))
	if resp.StatusCode != 200 || body != "b got 10 bytes" {
		t.Errorf("response = %d %q", resp.StatusCode, body)
	}
}

// Both retries are needed when two instances on one host die in quick succession.
func TestRetry_AtMostTwice(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	var seen atomic.Int32
	h := r.host("h1")
	for _, id := range []string{"a", "b", "c", "d"} {
		h.offer(instance{ID: id, Service: "hello", Revision: "hello-00001", Address: r.rawBackend(dropper(&seen))}, 1)
	}
	r.tables.publish(1, route("hello", 1))
	h.synced()
	start := time.Now()
	resp, body := r.get("hello.localhost", "/")
	if elapsed := time.Since(start); elapsed < 250*time.Millisecond {
		t.Errorf("all attempts took %s, want a pause before the last", elapsed)
	}
	wantResponse(t, resp, body, 502, "instance-failed", "earlier attempts also failed")
	if n := seen.Load(); n != 3 {
		t.Errorf("the request was sent %d times, want 3", n)
	}
}

func TestRetry_RefusedConnectionsDoNotCount(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	for i := range 20 {
		h.offer(instance{ID: fmt.Sprintf("dead%d", i), Service: "hello", Revision: "hello-00001", Address: porttest.Refusing(t).Address()}, 100)
	}
	r.tables.publish(1, route("hello", 1))
	h.synced()
	answered := make(chan string, 1)
	go func() {
		resp, body := r.do(r.request("POST", "hello.localhost", "/", strings.NewReader("x")))
		answered <- fmt.Sprint(resp.StatusCode, " ", body)
	}()
	h.await("all refusals", func() bool { return len(h.refused) == 20 })
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("b"))}, 1)
	if a := <-answered; a != "200 b" {
		t.Errorf("response = %s", a)
	}
}

func TestRetry_UnreachableInstancesDoNotCount(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	for i := range 6 { // TCP cannot connect to a multicast address
		h.offer(instance{ID: fmt.Sprintf("away%d", i), Service: "hello", Revision: "hello-00001", Address: "224.0.0.1:9"}, 1)
	}
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("b"))}, 1)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	for range 10 {
		if resp, body := r.do(r.request("POST", "hello.localhost", "/", strings.NewReader("x"))); resp.StatusCode != 200 || body != "b" {
			t.Fatalf("response = %d %q", resp.StatusCode, body)
		}
	}
}

func TestRefusedConnection_SuspendsInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	dead := porttest.Refusing(t)
	addr := dead.Address()
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: addr}, 5)
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("b"))}, 1)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	for range 10 {
		resp, body := r.do(r.request("POST", "hello.localhost", "/", strings.NewReader("x")))
		if resp.StatusCode != 200 || body != "b" {
			t.Fatalf("response = %d %q", resp.StatusCode, body)
		}
	}
	h.await("the refusal", func() bool { return h.refused["a"] == 5 })
	if n := r.metric("fairlead_gateway_credits"); n != 1 {
		t.Errorf("credits = %v, want 1", n)
	}
	// A new offer returns the instance to rotation.
	s := &http.Server{Handler: respondWith("a")}
	go s.Serve(dead.Listen(t))
	defer s.Close()
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: addr}, 5)
	h.barrier()
	until(t, "a is used again", func() bool {
		_, body := r.get("hello.localhost", "/")
		return body == "a"
	})
}

// The gateway detects a closed connection before writing to it, so even a POST succeeds.
func TestPool_SkipsClosedIdleConnection(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	closed := make(chan struct{}, 1)
	var conns atomic.Int32
	r.serveWithFallback(func(c net.Conn) {
		conns.Add(1)
		if _, err := readRequest(bufio.NewReader(c)); err != nil {
			return
		}
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")
		c.Close()
		closed <- struct{}{}
	})
	for range 50 {
		resp, body := r.do(r.request("POST", "hello.localhost", "/", strings.NewReader("x")))
		if resp.StatusCode != 200 {
			t.Fatalf("response = %d %q", resp.StatusCode, body)
		}
		if body == "a" {
			<-closed
		}
	}
	if conns.Load() < 2 {
		t.Errorf("%d connections were made", conns.Load())
	}
}

func TestPool_ReusesConnections(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	var conns atomic.Int32
	r.serveWithFallback(func(c net.Conn) {
		conns.Add(1)
		br := bufio.NewReader(c)
		for {
			q, err := readRequest(br)
			if err != nil {
				return
			}
			switch q.URL.Path {
			case "/chunked":
				fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n")
			case "/none":
				fmt.Fprint(c, "HTTP/1.1 204 No Content\r\n\r\n")
			case "/same":
				fmt.Fprint(c, "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n")
			default:
				fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n")
				if q.Method != "HEAD" {
					fmt.Fprint(c, "a")
				}
			}
		}
	})
	start := time.Now()
	for _, c := range []struct{ method, path, body string }{
		{"GET", "/", ""},
		{"HEAD", "/", ""},
		{"GET", "/chunked", ""},
		{"GET", "/none", ""},
		{"GET", "/same", ""},
		{"POST", "/", "x"},
		{"GET", "/", ""},
		{"HEAD", "/", ""},
		{"GET", "/chunked", ""},
	} {
		resp, _ := r.do(r.request(c.method, "hello.localhost", c.path, strings.NewReader(c.body)))
		r.awaitPermits(0)
		if resp.StatusCode >= 400 {
			t.Errorf("%s %s: response = %d", c.method, c.path, resp.StatusCode)
		}
	}
	if n := conns.Load(); n != 1 && time.Since(start) < upstream.MaxIdle {
		t.Errorf("%d connections were made, want one", n)
	}
}

func TestResponse_MalformedReturns502(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"another protocol":      "SSH-2.0-OpenSSH_9.2\r\n",
		"two lengths":           "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
		"a bad length":          "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
		"an unknown coding":     "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
		"oversized header":      "HTTP/1.1 200 OK\r\nX: " + strings.Repeat("x", 300_000) + "\r\n\r\n",
		"oversized status line": "HTTP/1.1 200 " + strings.Repeat("x", 300_000) + "\r\n\r\n",
		"unsolicited upgrade":   "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: Upgrade\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveWithFallback(func(c net.Conn) {
				if _, err := readRequest(bufio.NewReader(c)); err == nil {
					_, _ = io.WriteString(c, response)
				}
			})
			resp, body := r.get("hello.localhost", "/")
			wantResponse(t, resp, body, 502, "bad-response", "revision hello-00001")
			r.awaitPermits(0)
		})
	}
}

func TestResponse_TruncationReachesClient(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"by length": "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf",
		"chunked":   "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveWithFallback(func(c net.Conn) {
				if _, err := readRequest(bufio.NewReader(c)); err == nil {
					_, _ = io.WriteString(c, response)
				}
			})
			resp, err := r.client.Do(r.request("GET", "hello.localhost", "/", nil))
			if err != nil {
				return // aborting before the headers is also valid
			}
			defer resp.Body.Close()
			b, err := io.ReadAll(resp.Body)
			if err == nil {
				t.Errorf("read truncated body %q without an error", b)
			}
			r.awaitPermits(0)
		})
	}
}

func TestInstanceExit_CancelsRequests(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(g)}, 4)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	post := r.doAsync(t.Context(), r.request("POST", "hello.localhost", "/post", strings.NewReader("x")))
	get := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/get", nil))
	<-g.in
	<-g.in
	h.exited("a")
	h.await("the exit acknowledgment", func() bool { return h.exitAcked["a"] })
	if got := <-post; !strings.HasPrefix(got, "502 ") {
		t.Errorf("the POST: response = %q", got)
	}
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("b"))}, 1)
	if got := <-get; got != "200 b" {
		t.Errorf("the GET: response = %q", got)
	}
}

func TestRequest_AmbiguousFramingIsNormalized(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	heads := make(chan http.Header, 1)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		b, _ := io.ReadAll(q.Body)
		heads <- q.Header
		fmt.Fprintf(w, "%q %d %v", b, q.ContentLength, q.TransferEncoding)
	}))
	c, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	fmt.Fprint(c, "POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n5\r\nhello\r\n0\r\n\r\n")
	b, err := io.ReadAll(c)
	if err != nil {
		t.Fatal(err)
	}
	switch {
	case strings.HasPrefix(string(b), "HTTP/1.1 400"):
	case strings.Contains(string(b), `"hello" 5 []`):
	default:
		t.Errorf("response = %q", b)
	}
}

func TestRequest_HeaderSizeIsLimited(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	q := r.request("GET", "hello.localhost", "/", nil)
	q.Header.Set("X-Big", strings.Repeat("x", 50_000))
	if resp, _ := r.do(q); resp.StatusCode != 200 {
		t.Errorf("50 kB of headers: status = %d, want 200", resp.StatusCode)
	}
	q.Header.Set("X-Big", strings.Repeat("x", 100_000))
	resp, err := r.client.Do(q)
	if err != nil {
		var op *net.OpError
		if !errors.As(err, &op) {
			t.Fatal(err)
		}
		return // rejected while the client was still writing
	}
	resp.Body.Close()
	if resp.StatusCode != 431 {
		t.Errorf("100 kB of headers: status = %d, want 431", resp.StatusCode)
	}
}

func TestProxy_DropsHopByHopHeaders(t *testing.T) {
	t.Parallel()
	r := newFixture(t, trustLoopback)
	heads := make(chan http.Header, 1)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		heads <- q.Header.Clone()
		w.Header().Set("Connection", "X-Mine")
		w.Header().Set("X-Mine", "1")
		w.Header().Set("Keep-Alive", "timeout=5")
		w.Header().Set("X-Theirs", "2")
		w.Header()["Date"] = []string{"Mon, 02 Jan 2006 15:04:05 GMT"}
	}))
	q := r.request("GET", "hello.localhost", "/", nil)
	for k, v := range map[string]string{
		"Connection": "X-Private, keep-alive", "X-Private": "1", "Keep-Alive": "300", "Proxy-Authorization": "x", "Te": "trailers",
		"X-Public": "2", "X-Forwarded-For": "10.0.0.1", "X-Forwarded-Proto": "https", "X-Request-Id": "mine",
	} {
		q.Header.Set(k, v)
	}
	resp, _ := r.do(q)
	got := <-heads
	for k, want := range map[string]string{
		"X-Private": "", "Keep-Alive": "", "Proxy-Authorization": "", "X-Public": "2", "Te": "trailers",
		"X-Forwarded-For": "10.0.0.1, 127.0.0.1", "X-Forwarded-Proto": "https", "X-Request-Id": "mine",
	} {
		if got.Get(k) != want {
			t.Errorf("request header %s = %q, want %q", k, got.Get(k), want)
		}
	}
	for k, want := range map[string]string{
		"X-Mine": "", "Keep-Alive": "", "X-Theirs": "2", "Date": "Mon, 02 Jan 2006 15:04:05 GMT", "X-Request-Id": "mine", "Content-Type": "",
	} {
		if resp.Header.Get(k) != want {
			t.Errorf("response header %s = %q, want %q", k, resp.Header.Get(k), want)
		}
	}
}

func TestInstanceExit_AllRequestsFinish(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(g)}, 50)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	var wg sync.WaitGroup
	var ok, failed atomic.Int32
	for i := range 50 {
		q := r.request([]string{"GET", "POST"}[i%2], "hello.localhost", "/", nil)
		wg.Go(func() {
			switch got := <-r.doAsync(t.Context(), q); {
			case got == "200 b":
				ok.Add(1)
			case strings.HasPrefix(got, "502"):
				failed.Add(1)
			default:
				t.Errorf("response = %q", got)
			}
		})
	}
	for range 50 {
		<-g.in
	}
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("b"))}, 2)
	h.exited("a")
	wg.Wait()
	if ok.Load() != 25 || failed.Load() != 25 {
		t.Errorf("%d requests were retried and %d got 502, want 25 each", ok.Load(), failed.Load())
	}
}

// crasher serves until it receives a request for /crash. It then drops the request and exits.
func crasher(t *testing.T, crashes *atomic.Int32) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{}
	s.Handler = http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/crash" {
			crashes.Add(1)
			s.Close()
		}
	})
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return l.Addr().String()
}

func TestRetry_SparesTheLastInstance(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ instances, crashes int32 }{{3, 2}, {4, 3}, {8, 3}} {
		t.Run(fmt.Sprint(c.instances, " instances"), func(t *testing.T) {
			r := newFixture(t)
			var crashes atomic.Int32
			h := r.host("h1")
			for i := range c.instances {
				h.offer(instance{ID: fmt.Sprint("i", i), Service: "hello", Revision: "hello-00001", Address: crasher(t, &crashes)}, 1)
			}
			r.tables.publish(1, route("hello", 1))
			h.synced()
			resp, body := r.get("hello.localhost", "/crash")
			wantResponse(t, resp, body, 502, "instance-failed")
			if n := crashes.Load(); n != c.crashes {
				t.Errorf("%d instances crashed, want %d", n, c.crashes)
			}
			if resp, body := r.get("hello.localhost", "/"); resp.StatusCode != 200 {
				t.Errorf("next response = %d %q", resp.StatusCode, body)
			}
		})
	}
}

func TestRetry_WaitsForAReplacementBeforeUsingTheLastInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	var crashes atomic.Int32
	h := r.host("h1")
	offer := func(id string) {
		h.offer(instance{ID: id, Service: "hello", Revision: "hello-00001", Address: crasher(t, &crashes)}, 1)
	}
	offer("a")
	offer("b")
	r.tables.publish(1, route("hello", 1))
	h.synced()
	start, done := time.Now(), make(chan struct{})
	go func() {
		defer close(done)
		r.get("hello.localhost", "/crash")
	}()
	until(t, "the first crash", func() bool { return crashes.Load() > 0 })
	r.awaitPermits(0)
	if resp, body := r.get("hello.localhost", "/"); resp.StatusCode != 200 {
		t.Errorf("response during the wait = %d %q", resp.StatusCode, body)
	}
	if crashes.Load() > 1 && time.Since(start) < 5*time.Second {
		t.Error("the retry did not wait")
	}
	offer("c")
	<-done
	if n := crashes.Load(); n != 2 {
		t.Errorf("%d instances crashed, want 2", n)
	}
}
