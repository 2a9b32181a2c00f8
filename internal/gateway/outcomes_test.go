package gateway_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeIngest is an evidence server that sums the reported outcomes.
type fakeIngest struct {
	pb.UnimplementedEvidenceServiceServer
	mu      sync.Mutex
	numbers []uint64
	sums    map[string]*pb.InstanceOutcomes // keyed by instance ID
	zones   map[string]bool                 // reporter zones
}

func (w *fakeIngest) ReportOutcomes(s pb.EvidenceService_ReportOutcomesServer) error {
	for {
		m, err := s.Recv()
		if err != nil {
			return err
		}
		w.mu.Lock()
		w.numbers = append(w.numbers, m.GetSequence())
		w.zones[m.GetZone()] = true
		for _, r := range m.GetRows() {
			if w.sums[r.GetInstance()] == nil {
				w.sums[r.GetInstance()] = &pb.InstanceOutcomes{}
			}
			x := w.sums[r.GetInstance()]
			x.Ok, x.Failed, x.Refused = x.Ok+r.GetOk(), x.Failed+r.GetFailed(), x.Refused+r.GetRefused()
			x.BusyMicros, x.Latency = x.BusyMicros+r.GetBusyMicros(), append(x.Latency, r.GetLatency()...)
			x.Overdue, x.ClientErrors = x.Overdue+r.GetOverdue(), x.ClientErrors+r.GetClientErrors()
			x.Bytes, x.Unanswered = x.Bytes+r.GetBytes(), x.Unanswered+r.GetUnanswered()
			x.Routes = append(x.Routes, r.GetRoutes()...)
		}
		w.mu.Unlock()
	}
}

// counts returns an instance's OK, failed and refused totals.
func (w *fakeIngest) counts(instance string) [3]uint32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	x := w.sums[instance]
	return [3]uint32{x.GetOk(), x.GetFailed(), x.GetRefused()}
}

func (w *fakeIngest) unanswered(instance string) uint32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sums[instance].GetUnanswered()
}

func (w *fakeIngest) byteCount(instance string) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sums[instance].GetBytes()
}

// startReporting starts a fakeIngest and the gateway's reporter. control maps the server's address to
// the one to dial, or to "" to simulate a disconnected control plane.
func (r *fixture) startReporting(control func(address string) string) *fakeIngest {
	r.t.Helper()
	w := &fakeIngest{sums: map[string]*pb.InstanceOutcomes{}, zones: map[string]bool{}}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		r.t.Fatal(err)
	}
	s := grpc.NewServer()
	pb.RegisterEvidenceServiceServer(s, w)
	served := make(chan error, 1)
	go func() { served <- grpctest.Serve(s, l) }()
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	to := gateway.ReportConfig{
		Server:       func() string { return control(l.Addr().String()) },
		Dial:         []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())},
		Disconnected: func() bool { return control("") == "" },
	}
	go func() { ended <- r.g.Report(ctx, to) }()
	r.t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			r.t.Error(err)
		}
		s.Stop()
		<-served
	})
	return w
}

func sameAddress(address string) string { return address }

func TestOutcomes_ReportedPerInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.Zone = "north" })
	w := r.startReporting(sameAddress)
	r.serve("hello", 5, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		switch q.URL.Path {
		case "/bad":
			w.WriteHeader(http.StatusInternalServerError)
		case "/missing":
			w.WriteHeader(http.StatusNotFound)
		case "/drop":
			panic(http.ErrAbortHandler)
		}
	}))
	for path, n := range map[string]int{"/": 5, "/missing": 2, "/bad": 3, "/drop": 1} {
		for range n {
			resp, _ := r.do(r.request(http.MethodPost, "hello.localhost", path, nil))
			_ = resp
		}
	}
	until(t, "the report of 7 good and 4 failed", func() bool { return w.counts("hello-a") == [3]uint32{7, 4, 0} })
	w.mu.Lock()
	defer w.mu.Unlock()
	var timed uint64
	for _, entry := range w.sums["hello-a"].GetLatency() {
		timed += entry / 32
	}
	if busy := w.sums["hello-a"].GetBusyMicros(); timed == 0 || timed > 5 || busy == 0 {
		t.Errorf("got %d latency samples for 5 responses with status 200, and busy time %d", timed, busy)
	}
	if got := w.sums["hello-a"].GetClientErrors(); got != 2 {
		t.Errorf("got %d client errors, want 2", got)
	}
	if !maps.Equal(w.zones, map[string]bool{"north": true}) {
		t.Errorf("reported zones = %v, want north", w.zones)
	}
}

func TestOutcomes_IncludeBytes(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	w := r.startReporting(sameAddress)
	const requestSize, responseSize = 30_000, 50_000
	r.serve("hello", 5, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		_, _ = io.Copy(io.Discard, q.Body)
		_, _ = w.Write(make([]byte, responseSize))
	}))
	for range 2 { // the second request reuses the connection
		if resp, _ := r.do(r.request(http.MethodPost, "hello.localhost", "/", bytes.NewReader(make([]byte, requestSize)))); resp.StatusCode != http.StatusOK {
			t.Fatal(resp.Status)
		}
	}
	until(t, "the report of both", func() bool { return w.counts("hello-a") == [3]uint32{2, 0, 0} })
	if got := w.byteCount("hello-a"); got < 2*(requestSize+responseSize) || got > 2*(requestSize+responseSize)+4000 {
		t.Errorf("reported bytes = %d, want %d plus headers", got, 2*(requestSize+responseSize))
	}
}

func TestOutcomes_IncludeRefusedConnections(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	w := r.startReporting(sameAddress)
	address := porttest.Refusing(t).Address()
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: address}, 1)
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", Address: r.backend(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))}, 1)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	for range 3 {
		if resp, _ := r.get("hello.localhost", "/"); resp.StatusCode != http.StatusOK {
			t.Fatalf("response = %d", resp.StatusCode)
		}
	}
	until(t, "the refusal", func() bool { return w.counts("a") == [3]uint32{0, 1, 1} && w.counts("b") == [3]uint32{3, 0, 0} })
}

func TestOutcomes_ExcludeClientCancellation(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	w := r.startReporting(sameAddress)
	started := make(chan struct{}, 1)
	r.serve("hello", 5, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/slow" {
			started <- struct{}{}
			<-q.Context().Done()
		}
	}))
	c, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write([]byte("GET /slow HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	<-started
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	r.awaitPermits(0)
	if resp, _ := r.get("hello.localhost", "/"); resp.StatusCode != http.StatusOK {
		t.Fatal(resp.Status)
	}
	until(t, "the report of one good request", func() bool { return w.counts("hello-a") != [3]uint32{} })
	if got := w.counts("hello-a"); got != [3]uint32{1, 0, 0} {
		t.Errorf("[ok failed refused] = %v, want [1 0 0]", got)
	}
}

func TestOutcomes_DroppedWhenServerStalls(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	stalled := r.rawBackend(func(c net.Conn) { // accepts connections but never responds
		_, _ = bufio.NewReader(c).ReadByte()
		<-t.Context().Done()
	})
	r.startReporting(func(string) string { return stalled })
	r.serve("hello", 5, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	until(t, "dropped reports", func() bool {
		if resp, _ := r.get("hello.localhost", "/"); resp.StatusCode != http.StatusOK {
			t.Fatal(resp.Status)
		}
		return r.metric("fairlead_gateway_dropped_outcomes_total") > 0
	})
}

// The instances differ in priority, so a penalty does not apply.
func TestOutliers_EjectedWhileDisconnected(t *testing.T) {
	t.Parallel()
	v := weightedView(1, map[string]int{"good": 1000, "bad": 1000})
	for i := range v.Endpoints {
		v.Endpoints[i].Zone = v.Endpoints[i].ID
	}
	r := newFixture(t, func(c *gateway.Config) { c.Views, c.Zone = &fakeViews{cached: []*view.Service{v}}, "bad" })
	h := r.host("h1")
	h.offer(instance{ID: "good", Service: "hello", Revision: "hello-00001", Address: r.backend(named("good"))}, 4)
	h.offer(instance{ID: "bad", Service: "hello", Revision: "hello-00001", Address: r.backend(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}))}, 4)
	r.tables.publish(1, route("hello", 1))
	h.synced()
	r.startReporting(func(string) string { return "" })
	until(t, "the failing instance is ejected", func() bool {
		r.get("hello.localhost", "/")
		return r.metric("fairlead_gateway_ejections_total") == 1
	})
	if got := r.countResponses(20); got["good"] != 20 {
		t.Errorf("responses by instance = %v", got)
	}
}

func TestOutcomes_OnlyUpstreamTruncationFails(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	w := r.startReporting(sameAddress)
	const size = 8 << 20
	r.serve("hello", 5, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		half := make([]byte, size/2)
		switch q.URL.Path {
		case "/length":
			w.Header().Set("Content-Length", fmt.Sprint(size))
			_, _ = w.Write(half)
			panic(http.ErrAbortHandler)
		case "/chunks":
			_, _ = w.Write(half)
			panic(http.ErrAbortHandler)
		case "/whole":
			w.Header().Set("Content-Length", fmt.Sprint(size))
			_, _ = w.Write(half)
			_, _ = w.Write(half)
		}
	}))
	for _, path := range []string{"/length", "/chunks"} {
		resp, err := r.client.Do(r.request(http.MethodGet, "hello.localhost", path, nil))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, resp.Body); err == nil {
			t.Errorf("%s: read a truncated body without an error", path)
		}
		_ = resp.Body.Close()
	}
	until(t, "the report of both", func() bool { return w.counts("hello-a") == [3]uint32{0, 2, 0} })
	c, err := net.Dial("tcp", r.g.PublicAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write([]byte("GET /whole HTTP/1.1\r\nHost: hello.localhost\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(c).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	r.awaitPermits(0)
	if resp, _ := r.get("hello.localhost", "/"); resp.StatusCode != http.StatusOK {
		t.Fatal(resp.Status)
	}
	until(t, "the report of a good request after it", func() bool { return w.counts("hello-a")[0] == 1 })
	if got := w.counts("hello-a"); got != [3]uint32{1, 2, 0} {
		t.Errorf("[ok failed refused] = %v, want [1 2 0]", got)
	}
}
