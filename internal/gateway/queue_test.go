package gateway_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// gate is a backend that blocks each request until it can receive from open.
type gate struct {
	in       chan string // the path of each request that arrived
	open     chan struct{}
	canceled chan string // the path of each request that was cancelled
}

func newGate() *gate {
	return &gate{in: make(chan string, 100), open: make(chan struct{}), canceled: make(chan string, 100)}
}

func (g *gate) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if _, err := io.Copy(io.Discard, q.Body); err != nil {
		g.canceled <- q.URL.Path
		return
	}
	g.in <- q.URL.Path
	select {
	case <-g.open:
		fmt.Fprint(w, "ok")
	case <-q.Context().Done():
		g.canceled <- q.URL.Path
	}
}

// doAsync sends a request in the background. The channel receives the status and body, or the error.
func (r *fixture) doAsync(ctx context.Context, q *http.Request) <-chan string {
	out := make(chan string, 1)
	go func() {
		resp, err := r.client.Do(q.WithContext(ctx))
		if err != nil {
			out <- "error: " + err.Error()
			return
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			out <- "cut: " + err.Error()
			return
		}
		out <- fmt.Sprintf("%d %s", resp.StatusCode, b)
	}()
	return out
}

func TestClientDisconnect_LeavesQueue(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	r.serve("hello", 1, g)
	dispatched, hangUp := context.WithCancel(t.Context())
	first := r.doAsync(dispatched, r.request("GET", "hello.localhost", "/first", nil))
	<-g.in
	queued, leave := context.WithCancel(t.Context())
	second := r.doAsync(queued, r.request("GET", "hello.localhost", "/second", nil))
	r.awaitQueued(1)
	leave()
	<-second
	r.awaitQueued(0)
	third := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/third", nil))
	r.awaitQueued(1)
	hangUp()
	<-first
	if got := <-g.canceled; got != "/first" {
		t.Errorf("%s was cancelled at the instance, want /first", got)
	}
	if got := <-g.in; got != "/third" {
		t.Errorf("the free credit went to %s, want /third", got)
	}
	close(g.open)
	if got := <-third; got != "200 ok" {
		t.Errorf("third response = %q, want 200 ok", got)
	}
}

// The gateway polls the socket, so it detects a disconnect while the body is unread.
// This works only if the client's FIN is not queued behind unsent data.
func TestClientDisconnect_LeavesQueueDuringUpload(t *testing.T) {
	t.Parallel()
	for _, head := range []string{
		"Content-Length: 10000000", "Transfer-Encoding: chunked", "Content-Length: 100000\r\nExpect: 100-continue",
	} {
		r := newFixture(t, streamRequests)
		r.serve("hello", 0, newGate())
		c, err := net.Dial("tcp", r.g.PublicAddr().String())
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: hello.localhost\r\n%s\r\n\r\n", head)
		if strings.HasPrefix(head, "Content-Length: 1000000") {
			if _, err := c.Write(make([]byte, 90_000)); err != nil {
				t.Fatal(err)
			}
		}
		r.awaitQueued(1)
		c.Close()
		r.awaitQueued(0)
	}
}

func TestQueue_FullReturns503(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	h := r.serve("hello", 1, g)
	ro := route("hello", 1)
	ro.Limits.MaxWaiting = 2
	r.tables.publish(2, ro)
	var responses []<-chan string
	responses = append(responses, r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil)))
	<-g.in
	for range 2 {
		responses = append(responses, r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil)))
	}
	r.awaitQueued(2)
	h.await("the demand", func() bool { return h.demand["hello-00001"] == 2 })
	resp, body := r.get("hello.localhost", "/")
	wantResponse(t, resp, body, 503, "full", "service hello, group hello-00001")
	if resp.Header.Get("Retry-After") != "1" {
		t.Errorf("Retry-After is %q", resp.Header.Get("Retry-After"))
	}
	close(g.open)
	for _, a := range responses {
		if got := <-a; got != "200 ok" {
			t.Errorf("queued request: response = %q", got)
		}
	}
	h.await("zero demand", func() bool { return h.demand["hello-00001"] == 0 })
}

func TestQueue_NoInstancesReturns504(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	ro := route("hello", 1)
	ro.Limits.FirstByte = 50 * time.Millisecond
	r.tables.publish(1, ro)
	start := time.Now()
	resp, body := r.get("hello.localhost", "/")
	wantResponse(t, resp, body, 504, "deadline", "service hello, group hello-00001", "no instance became available within 50ms")
	if elapsed := time.Since(start); elapsed < 50*time.Millisecond {
		t.Errorf("responded after %s, before the deadline", elapsed)
	}
}

func TestQueue_WaitCountsTowardFirstByteTimeout(t *testing.T) {
	t.Parallel()
	withFirstByteLimit(t, func(t *testing.T, limit time.Duration) bool {
		r := newFixture(t)
		g := newGate()
		h := r.serve("hello", 0, g)
		r.limitFirstByte(limit)
		start := time.Now()
		response := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
		time.Sleep(limit / 3)
		h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(g)}, 1)
		if got := <-response; !strings.HasPrefix(got, "504 ") {
			t.Errorf("response = %q, want 504", got)
		}
		if elapsed := time.Since(start); elapsed < limit {
			t.Errorf("timed out after %s, before the deadline", elapsed)
		}
		if len(g.in) == 0 {
			return false
		}
		<-g.canceled
		r.awaitPermits(0)
		return true
	})
}

func TestQueue_ReroutesOnNewTable(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 0, respondWith("one"))
	h := r.host("h2")
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00002", Address: r.backend(respondWith("two"))}, 2)
	h.synced()
	var responses []<-chan string
	for range 20 {
		responses = append(responses, r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil)))
	}
	r.awaitQueued(20)
	r.tables.publish(2, route("hello", 2))
	for _, a := range responses {
		if got := <-a; got != "200 two" {
			t.Errorf("queued request: response = %q", got)
		}
	}
}

func TestQueue_ServesEveryRequest(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 3, respondWith("ok"))
	var wg sync.WaitGroup
	for range 300 {
		wg.Go(func() {
			if got := <-r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil)); got != "200 ok" {
				t.Errorf("response = %q", got)
			}
		})
	}
	wg.Wait()
	r.awaitPermits(0)
	r.awaitQueued(0)
}

func TestSlowBody_IsNotDispatched(t *testing.T) {
	t.Parallel()
	r := newFixture(t, shortBodyTimeout)
	r.serve("hello", 1, respondWith("ok"))
	c, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	fmt.Fprint(c, "POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 10\r\n\r\nhalf")
	b, err := io.ReadAll(c)
	if err != nil || !strings.HasPrefix(string(b), "HTTP/1.1 408 ") || !strings.Contains(string(b), "slow-body") {
		t.Errorf("response = %q, %v", b, err)
	}
	if n := r.metric("fairlead_gateway_requests_total", "service", "hello", "code", "2xx"); n != 0 {
		t.Errorf("%v requests reached the instance", n)
	}
}
