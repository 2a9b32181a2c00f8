package httpserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const (
	get           = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
)

func newServer(h http.HandlerFunc) *Server {
	return New(Config{Handler: h, MaxHeaderBytes: 64 << 10, HeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, Log: slog.New(slog.DiscardHandler)})
}

func ok(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }

// client is one end of a connection in memory, which works in virtual time.
type client struct {
	net.Conn
	t  *testing.T
	in *bufio.Reader
}

func connect(t *testing.T, s *Server) client {
	near, far := net.Pipe()
	t.Cleanup(func() { near.Close() })
	s.ServeConn(context.Background(), far)
	return client{near, t, bufio.NewReader(near)}
}

func (c client) receive() *http.Response {
	c.t.Helper()
	resp, err := http.ReadResponse(c.in, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	if body, err := io.ReadAll(resp.Body); string(body) != "ok" || err != nil {
		c.t.Fatalf("body %q, %v", body, err)
	}
	return resp
}

// untilClosed returns how long the server keeps the connection.
func (c client) untilClosed() time.Duration {
	start := time.Now()
	io.Copy(io.Discard, c.in)
	return time.Since(start)
}

func TestServer_ServesAfterAnyPause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := connect(t, newServer(ok))
		for _, pause := range []time.Duration{headerTimeout - 1, 0, parkAfter - 1, parkAfter, parkAfter + 1, idleTimeout - 1} {
			time.Sleep(pause)
			io.WriteString(c, get[:5])
			time.Sleep(headerTimeout - 1)
			io.WriteString(c, get[5:])
			c.receive()
		}
	})
}

func TestServer_ClosesSilentConnections(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		served  bool
		partial string
		want    time.Duration
	}{
		"new":            {false, "", headerTimeout},
		"in its request": {false, "GET /", headerTimeout},
		"idle":           {true, "", idleTimeout},
		"in a later one": {true, "GET /", headerTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newServer(ok)
			c := connect(t, s)
			if tc.served {
				io.WriteString(c, get)
				c.receive()
			}
			if tc.partial != "" {
				io.WriteString(c, tc.partial)
			}
			if got := c.untilClosed(); got != tc.want {
				t.Errorf("%s: closed after %s, want %s", name, got, tc.want)
			}
			if synctest.Wait(); s.Connections() != 0 {
				t.Errorf("%s: the connection is still counted", name)
			}
		})
	}
}

func TestShutdown_WaitsOnlyForRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(time.Minute)
			ok(w, r)
		})
		idle := connect(t, s)
		io.WriteString(idle, get)
		idle.receive()
		busy, fresh := connect(t, s), connect(t, s)
		io.WriteString(busy, get)
		stopped := make(chan error)
		go func() { stopped <- s.Shutdown(t.Context()) }()
		if d := idle.untilClosed(); d > time.Second {
			t.Errorf("an idle connection lasted for %s", d)
		}
		io.WriteString(fresh, get)
		for _, c := range []client{busy, fresh} {
			if !c.receive().Close {
				t.Error("a response does not announce the close")
			}
		}
		if err := <-stopped; err != nil {
			t.Error(err)
		}
	})
}

func TestResponse_IncompleteOneEndsTheConnection(t *testing.T) {
	t.Parallel()
	for name, h := range map[string]http.HandlerFunc{
		"short": func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "3")
			ok(w, r)
		},
		"panic": func(w http.ResponseWriter, r *http.Request) {
			ok(w, r)
			panic("a defect")
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := connect(t, newServer(h))
			io.WriteString(c, get)
			resp, err := http.ReadResponse(c.in, nil)
			if err == nil {
				_, err = io.ReadAll(resp.Body)
			}
			if !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("%s: error %v", name, err)
			}
		})
	}
}

func TestResponse_BodyIsIntactAtEveryBufferBoundary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sizes []int
		c := connect(t, newServer(func(w http.ResponseWriter, _ *http.Request) {
			for i, n := range sizes {
				if n < 0 {
					w.(http.Flusher).Flush()
				}
				io.WriteString(w, strings.Repeat(fmt.Sprint(i), max(n, 0)))
			}
		}))
		choices := []int{-1, 0, 1, maxBuffered - 100, maxBuffered, 3 * maxBuffered} // -1 is a flush
		for n := range len(choices) * len(choices) * len(choices) {
			sizes = []int{choices[n%6], choices[n/6%6], choices[n/36]}
			want := ""
			for i, size := range sizes {
				want += strings.Repeat(fmt.Sprint(i), max(size, 0))
			}
			io.WriteString(c, get)
			resp, err := http.ReadResponse(c.in, nil)
			if err != nil {
				t.Fatal(sizes, err)
			}
			if got, err := io.ReadAll(resp.Body); string(got) != want || err != nil {
				t.Fatalf("writes of %v: got %d bytes, %v", sizes, len(got), err)
			}
		}
	})
}

// The figure includes the client's end of each connection, which is a bare socket.
func BenchmarkIdleConnection(b *testing.B) {
	const conns = 2000
	inUse := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc + m.StackInuse)
	}
	for b.Loop() {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		s, before := newServer(ok), inUse()
		go s.Serve(context.Background(), l)
		var clients []net.Conn
		for range conns {
			c, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				b.Fatal(err)
			}
			clients = append(clients, c)
			io.WriteString(c, get)
			c.Read(make([]byte, 200))
		}
		time.Sleep(2 * parkAfter)
		b.ReportMetric((inUse()-before)/conns, "B/conn")
		s.Close()
		for _, c := range clients {
			c.Close()
		}
	}
}
