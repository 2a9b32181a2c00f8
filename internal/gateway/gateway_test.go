package gateway_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestRestart_KeepsHostPort(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	in := func(c *gateway.Config) { c.Dir = dir }
	first := newFixture(t, in)
	port := first.g.HostAddr().String()
	first.stop()
	second := newFixture(t, in)
	if got := second.g.HostAddr().String(); got != port {
		t.Errorf("HostAddr = %s, want %s", got, port)
	}
	second.stop()
	l, err := net.Listen("tcp", port)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if got := newFixture(t, in).g.HostAddr().String(); got == port {
		t.Errorf("HostAddr = %s, which is already in use", got)
	}
}

func TestNew_RejectsLockedDirectory(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	_, err := gateway.New(gateway.Config{
		Name: "g2", Session: "s2", Dir: r.dir, Tables: &fakeTables{}, Views: &fakeViews{}, Public: "127.0.0.1:0", HostListen: "127.0.0.1:0",
	})
	if !errors.Is(err, fsutil.ErrLocked) {
		t.Errorf("New = %v, want ErrLocked", err)
	}
}

func TestGateway_ServesInitialTable(t *testing.T) {
	t.Parallel()
	source := &fakeTables{}
	source.publish(7, route("hello", 1))
	r := newFixture(t, func(c *gateway.Config) { c.Tables = source })
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("ok"))}, 1)
	if resp, body := r.get("hello.localhost", "/"); body != "ok" || resp.Header.Get("Fairlead-Table") != "7f/1/7" {
		t.Errorf("response = %q under %s", body, resp.Header.Get("Fairlead-Table"))
	}
	if v := r.g.TableVersion(); v.Counter != 7 {
		t.Errorf("TableVersion = %s, want counter 7", v)
	}
}

func TestShutdown_DrainsRequests(t *testing.T) {
	t.Parallel()
	drained := make(chan struct{})
	r := newFixture(t, func(c *gateway.Config) {
		c.Drain = 20 * time.Second
		c.OnDrained = func() { close(drained) }
	})
	g := newGate()
	r.serve("hello", 2, g)
	response := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	<-g.in
	ended := make(chan struct{})
	go func() { r.stop(); close(ended) }()
	until(t, "the listener closes", func() bool {
		c, err := net.Dial("tcp", r.g.PublicAddr().String())
		if err == nil {
			c.Close()
		}
		return err != nil
	})
	close(g.open)
	if got := <-response; got != "200 ok" {
		t.Errorf("response = %q", got)
	}
	<-drained
	<-ended
}

// A client cannot know whether a POST was processed if the gateway closes the connection as it is sent.
func TestShutdown_TellsBusyClientsToReconnect(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.Drain, c.ReconnectPeriod = time.Hour, time.Hour })
	r.serve("hello", 1, respondWith("ok"))
	conn, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	responses := bufio.NewReader(conn)
	post := func() (closed bool) {
		_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: hello.localhost\r\nContent-Length: 0\r\n\r\n")
		resp, err := http.ReadResponse(responses, nil)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("response = %v, %v", resp, err)
		}
		resp.Body.Close()
		return resp.Close
	}
	if post() {
		t.Fatal("the connection was not kept alive")
	}
	var stopping sync.WaitGroup
	defer stopping.Wait()
	stopping.Go(r.stop)
	for closed := false; !closed; closed = post() {
		time.Sleep(10 * time.Millisecond) // the connection is idle most of the time
	}
}

func TestShutdown_AbortsAfterDrainTimeout(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.Drain = 50 * time.Millisecond })
	g := newGate()
	r.serve("hello", 1, g)
	dispatched := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	<-g.in
	queued := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	r.awaitQueued(1)
	r.stop()
	for _, a := range []<-chan string{dispatched, queued} {
		if got := <-a; !strings.HasPrefix(got, "error: ") && !strings.HasPrefix(got, "cut: ") {
			t.Errorf("response = %q", got)
		}
	}
}

func TestMetrics_CountByServiceAndStatusClass(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/no" {
			w.WriteHeader(404)
		}
	}))
	for _, path := range []string{"/", "/", "/no"} {
		r.get("hello.localhost", path)
	}
	r.get("other.localhost", "/")
	for _, c := range []struct {
		service, code string
		want          float64
	}{{"hello", "2xx", 2}, {"hello", "4xx", 1}, {"", "4xx", 1}, {"hello", "5xx", 0}} {
		until(t, "the count of "+c.service+" "+c.code, func() bool {
			return r.metric("fairlead_gateway_requests_total", "service", c.service, "code", c.code) == c.want
		})
	}
	if n := r.metric("fairlead_gateway_table", "incarnation", "7f"); n != 1 {
		t.Errorf("table metric = %v, want 1", n)
	}
}

func TestAccessLog_IncludesRoute(t *testing.T) {
	t.Parallel()
	var log logBuffer
	r := newFixture(t, func(c *gateway.Config) { c.AccessLog = slog.New(slog.NewTextHandler(&log, nil)) })
	r.serve("hello", 1, respondWith("ok"))
	r.get("hello.localhost", "/path")
	until(t, "the line is written", func() bool { return strings.Contains(log.String(), "revision=hello-00001") })
	for _, s := range []string{"method=GET", "host=hello.localhost", "path=/path", "status=200", "service=hello", "table=7f/1/1"} {
		if !strings.Contains(log.String(), s) {
			t.Errorf("log %q does not contain %s", log.String(), s)
		}
	}
}

func TestValidateRoute_RejectsInvalidRoutes(t *testing.T) {
	t.Parallel()
	split := func(p int, group string, allowed ...string) routing.Split {
		return routing.Split{Revision: "r", Percent: p, Group: group, Allowed: allowed}
	}
	good := routing.Route{Service: "hello", Hosts: []string{"www.example.com"}, Splits: []routing.Split{split(100, "g", "r")}}
	if err := routing.Route.Validate(good); err != nil {
		t.Errorf("valid route rejected: %v", err)
	}
	if err := routing.Route.Validate(routing.Route{Service: "hello"}); err != nil {
		t.Errorf("route without splits rejected: %v", err)
	}
	for want, change := range map[string]func(*routing.Route){
		"service name":         func(r *routing.Route) { r.Service = "Hello" },
		"must be lowercase":    func(r *routing.Route) { r.Hosts = []string{"WWW.example.com"} },
		"declared twice":       func(r *routing.Route) { r.Hosts = []string{"a.b", "a.b"} },
		"reserved for tags":    func(r *routing.Route) { r.Hosts = []string{"a---b.c"} },
		"must have 1 to 63":    func(r *routing.Route) { r.Hosts = []string{"a..b"} },
		"add up to 50":         func(r *routing.Route) { r.Splits[0].Percent = 50 },
		"is -1%":               func(r *routing.Route) { r.Splits[0].Percent = -1 },
		"no allowed revisions": func(r *routing.Route) { r.Splits[0].Allowed = nil },
		"no request group":     func(r *routing.Route) { r.Splits[0].Group = "" },
		"different revisions":  func(r *routing.Route) { r.Splits = []routing.Split{split(50, "g", "r"), split(50, "g", "s")} },
		`duplicate tag "t"`:    func(r *routing.Route) { r.Splits = tagged("t", "t") },
		"tag: DNS label":       func(r *routing.Route) { r.Splits = tagged("T") },
		"must not be negative": func(r *routing.Route) { r.Limits.FirstByte = -1 },
		"has an empty name":    func(r *routing.Route) { r.Splits[0].Allowed = []string{""} },
	} {
		r := good
		r.Splits = []routing.Split{split(100, "g", "r")}
		change(&r)
		if err := routing.Route.Validate(r); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ValidateRoute(%+v) = %v, want %q", r, err, want)
		}
	}
}

func tagged(tags ...string) []routing.Split {
	out := []routing.Split{{Revision: "r", Percent: 100, Group: "g", Allowed: []string{"r"}}}
	for i, t := range tags {
		out = append(out, routing.Split{Revision: "s", Group: "h" + string(rune('0'+i)), Allowed: []string{"s"}, Tag: t})
	}
	return out
}

func TestRun_ReturnsIfAlreadyCanceled(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	g, err := gateway.New(gateway.Config{Name: "g", Session: "s", Dir: t.TempDir(), Tables: &fakeTables{}, Views: &fakeViews{}, Public: "127.0.0.1:0", HostListen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Run(ctx); err != nil {
		t.Errorf("Run = %v, want nil", err)
	}
}

func TestWaiting_CountsByService(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	r.serve("hello", 1, g)
	first := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	<-g.in
	second := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	r.awaitQueued(1)
	if got := r.g.Waiting(); len(got) != 1 || got["hello"] != 1 {
		t.Errorf("Waiting = %v, want 1 for hello", got)
	}
	close(g.open)
	<-first
	<-second
	if got := r.g.Waiting(); len(got) != 0 {
		t.Errorf("Waiting = %v, want none", got)
	}
}

func TestConnectedHosts_TracksStreams(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.host("b")
	a := r.host("a")
	until(t, "both hosts are connected", func() bool { return slices.Equal(r.g.ConnectedHosts(), []string{"a", "b"}) })
	a.hangUp()
	until(t, "only host b is connected", func() bool { return slices.Equal(r.g.ConnectedHosts(), []string{"b"}) })
}
