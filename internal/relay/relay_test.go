package relay_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/relay"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const waitTimeout = 60 * time.Second

var (
	first  = view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 1, Nonce: "n"}
	second = view.Epoch{Incarnation: first.Incarnation, Number: 2, Nonce: "m"}
)

// newView returns a view with the given number of endpoints in rotation.
func newView(e view.Epoch, service string, counter uint64, endpoints int) *view.Service {
	s := &view.Service{Name: service, Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}}
	for i := range endpoints {
		s.Endpoints = append(s.Endpoints, view.Endpoint{ID: fmt.Sprintf("%s%04d", service, i), Address: "127.0.0.1:1", Weight: 1000, Verdict: view.Eligible})
	}
	s.Zones = []view.ZoneStatus{{Group: service + "-00001", Counted: endpoints, InRotation: endpoints}}
	return s
}

// peerFromMetadata reads the peer's identity from metadata instead of a certificate.
func peerFromMetadata(ctx context.Context) (role, name string, err error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names, roles := md.Get("name"), md.Get("role"); len(names) == 1 && len(roles) == 1 {
		return roles[0], names[0], nil
	}
	return "", "", errors.New("no name")
}

// testCredentials sends an identity as metadata.
type testCredentials struct{ role, name string }

func (a testCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"role": a.role, "name": a.name}, nil
}
func (testCredentials) RequireTransportSecurity() bool { return false }

func dial(role, name string, more ...grpc.DialOption) []grpc.DialOption {
	return append([]grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(testCredentials{role, name})}, more...)
}

// serve runs a gRPC server until stop is called. An empty address selects a free port.
func serve(t testing.TB, address string, register func(*grpc.Server)) (at string, stop func()) {
	t.Helper()
	return loopback.serve(t, address, register)
}

func (w *testNetwork) serve(t testing.TB, address string, register func(*grpc.Server)) (at string, stop func()) {
	t.Helper()
	if address == "" {
		address = porttest.Free(t) // a restarted server reuses the address
	}
	l, err := w.listen(address)
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer(viewstream.ServerOptions()...)
	register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	stop = sync.OnceFunc(func() {
		g.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return address, stop
}

// controlPlane publishes views and receives merged outcomes from relays.
type controlPlane struct {
	*viewstream.Server
	address string
	stop    func()
	merged  chan *outcome.ServiceReport
}

func startControlPlane(t testing.TB, address string, e view.Epoch) *controlPlane {
	t.Helper()
	return loopback.startControlPlane(t, address, e)
}

func (w *testNetwork) startControlPlane(t testing.TB, address string, e view.Epoch) *controlPlane {
	t.Helper()
	cfg := viewstream.Config{Peer: peerFromMetadata}
	if w != loopback {
		cfg.MinRateLimit = admission.MinLimit(w.floor)
	}
	c := &controlPlane{Server: viewstream.New(cfg), merged: make(chan *outcome.ServiceReport, 100)}
	c.Views.BeginTerm(e)
	c.address, c.stop = w.serve(t, address, func(g *grpc.Server) {
		c.Register(g)
		ingest.New(ingest.Config{
			NewClientHandler: func(context.Context) (func(*pb.ReportOutcomesRequest) bool, error) {
				return func(*pb.ReportOutcomesRequest) bool { return true }, nil
			},
			NewRelaySink: func(context.Context) ingest.MergedSink { return mergedSink(c.merged) },
		}).Register(g)
	})
	return c
}

// mergedSink passes on a relay's reports.
type mergedSink chan<- *outcome.ServiceReport

func (mergedSink) AddWireBytes(uint64, uint64)     {}
func (mergedSink) AddRequests([]*pb.RequestReport) {}

func (s mergedSink) Submit(_ uint64, reports []outcome.EncodedReport) bool {
	for _, r := range reports {
		report := &outcome.ServiceReport{}
		if report.Decode(r.Service, r.Data) != nil {
			return false
		}
		s <- report
	}
	return true
}

type testRelay struct {
	*relay.Relay
	address string
	dir     string
	stop    func() // stops without draining
}

var relays atomic.Int32

func startRelay(t testing.TB, dir string, servers ...string) *testRelay {
	t.Helper()
	return startRelayAt(t, "", dir, servers...)
}

func startRelayAt(t testing.TB, address, dir string, servers ...string) *testRelay {
	t.Helper()
	return loopback.startRelay(t, address, dir, servers...)
}

func (w *testNetwork) startRelay(t testing.TB, address, dir string, servers ...string) *testRelay {
	t.Helper()
	if address == "" {
		address = porttest.Free(t)
	}
	name := "r-" + filepath.Base(dir)
	r := &testRelay{address: address, dir: dir}
	var err error
	r.Relay, err = relay.Open(relay.Config{
		Name: name, Session: fmt.Sprint(relays.Add(1)), Library: "test", Address: address, Dir: dir, Servers: servers, Dial: w.dial("relay", name), Peer: peerFromMetadata,
		Authenticated: func(*peer.Peer) bool { return true },
	})
	if err != nil {
		t.Fatal(err)
	}
	_, stopServing := w.serve(t, address, func(g *grpc.Server) { r.Register(g) })
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	r.stop = sync.OnceFunc(func() {
		stopServing()
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(r.stop)
	return r
}

type testClient struct {
	*viewclient.Client
	outcomes *viewclient.OutcomeSender
	stop     func()
}

func startClient(t testing.TB, name, dir string, relays viewclient.RelayPolicy, at ...string) *testClient {
	t.Helper()
	return loopback.startClient(t, name, dir, relays, at...)
}

func (w *testNetwork) startClient(t testing.TB, name, dir string, relays viewclient.RelayPolicy, at ...string) *testClient {
	t.Helper()
	outcomes := viewclient.NewOutcomeSender(3, func(int, error) {})
	h, err := viewclient.Open(viewclient.Config{
		Outcomes: outcomes,
		Name:     name, Dir: dir, Servers: at, Relays: relays, Dial: w.dial("caller", name), Authenticated: func(*peer.Peer) bool { return true },
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	c := &testClient{Client: h, outcomes: outcomes}
	c.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(c.stop)
	return c
}

// eventually polls until ok returns true.
func eventually(t testing.TB, desc string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		if ok() {
			return
		}
	}
	t.Fatalf("timed out waiting for: %s", desc)
}

func (c *testClient) hasVersion(service string, e view.Epoch, counter uint64) bool {
	v := c.View(service)
	return v != nil && v.Version == view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}
}

func TestRelay_ForwardsViewsUnchanged(t *testing.T) {
	c := startControlPlane(t, "", first)
	c.Views.Publish(newView(first, "a", 7, 3), viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	x := startClient(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a", "b"})
	eventually(t, "the first view", func() bool { return x.hasVersion("a", first, 7) })
	if got, want := viewdiff.DigestOf(x.View("a")), viewdiff.DigestOf(newView(first, "a", 7, 3)); got != want {
		t.Error("the relayed view has a different digest")
	}
	c.Views.Publish(newView(first, "a", 8, 2), viewdiff.Withdraws)
	c.Views.Publish(newView(first, "b", 9, 1), viewdiff.Adds)
	eventually(t, "both changes", func() bool { return x.hasVersion("a", first, 8) && x.hasVersion("b", first, 9) })
	c.Views.BeginTerm(second)
	c.Views.Publish(newView(second, "a", 1, 2), viewdiff.Adds)
	eventually(t, "the new leader's version", func() bool { return x.hasVersion("a", second, 1) })
	if x.Status().Connected && x.View("b").Version.Epoch != 1 {
		t.Errorf("version of b = %s, want epoch 1 until it is republished", x.View("b").Version)
	}
	y := startClient(t, "y", t.TempDir(), viewclient.RelaysNever, r.address)
	y.SetSubscriptions([]string{"b"})
	eventually(t, "the previous leader's view", func() bool { return y.hasVersion("b", first, 9) })
}

func TestRelay_ServesFromDiskDuringOutage(t *testing.T) {
	dir := t.TempDir()
	c := startControlPlane(t, "", first)
	c.Views.Publish(newView(first, "a", 7, 3), viewdiff.Adds)
	r := startRelay(t, dir, c.address)
	x := startClient(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	eventually(t, "the view is delivered and persisted", func() bool {
		active := r.CacheStatus().Views
		return x.hasVersion("a", first, 7) && len(active) == 1 && active[0].PersistedVersion == active[0].Version
	})
	if age := x.Status().Age; age > 10*time.Second {
		t.Errorf("age while connected = %s, want at most 10s", age)
	}
	c.stop()
	r.stop()
	restarted := startRelayAt(t, r.address, dir, c.address)
	y := startClient(t, "y", t.TempDir(), viewclient.RelaysNever, restarted.address)
	y.SetSubscriptions([]string{"a"})
	eventually(t, "a view from the relay's disk", func() bool { return y.hasVersion("a", first, 7) })
	eventually(t, "the age reflects the outage", func() bool { return y.Status().Connected && y.Status().Age > time.Second })
	c = startControlPlane(t, c.address, second)
	c.Views.Publish(newView(second, "a", 1, 4), viewdiff.Adds)
	eventually(t, "the control plane is back", func() bool { return y.hasVersion("a", second, 1) && y.Status().Age < time.Second })
}

func TestRelay_SwitchingServersNeedsNoFullView(t *testing.T) {
	c := startControlPlane(t, "", first)
	c.Views.Publish(newView(first, "a", 1, 200), viewdiff.Adds)
	one, two := startRelay(t, t.TempDir(), c.address), startRelay(t, t.TempDir(), c.address)
	x := startClient(t, "x", t.TempDir(), viewclient.RelaysNever, c.address)
	x.SetSubscriptions([]string{"a"})
	eventually(t, "a view", func() bool { return x.hasVersion("a", first, 1) })
	x.stop()
	warm := []*testClient{}
	for _, r := range []*testRelay{one, two} {
		w := startClient(t, "warm at "+r.address, t.TempDir(), viewclient.RelaysNever, r.address)
		w.SetSubscriptions([]string{"a"})
		warm = append(warm, w)
		eventually(t, "each relay has the view", func() bool { return w.hasVersion("a", first, 1) })
	}
	active := newView(first, "a", 1, 200)
	for i, at := range []string{one.address, two.address, c.address, one.address} {
		next := newView(first, "a", uint64(i+2), 201+i)
		c.Views.Publish(next, viewdiff.Adds)
		for _, w := range warm { // a slow relay could otherwise skip a version
			eventually(t, "each relay has the next view", func() bool { return w.hasVersion("a", first, next.Version.Counter) })
		}
		got := fetchChange(t, at, "hopper", active, next.Version)
		if got.Full() || len(got.Put) != 1 {
			t.Fatalf("hop %d: got %d endpoints (full view: %v), want a change with 1", i, len(got.Put), got.Full())
		}
		after, err := viewdiff.Apply(active, got)
		if err != nil {
			t.Fatal(err)
		}
		active = after
	}
}

func TestRelay_MergesAndForwardsOutcomes(t *testing.T) {
	c := startControlPlane(t, "", first)
	c.Views.Publish(newView(first, "a", 1, 2), viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	x := startClient(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	eventually(t, "a view", func() bool { return x.hasVersion("a", first, 1) })
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	const reporters = 5
	for i := range reporters {
		conn, err := grpc.NewClient(r.address, dial("caller", fmt.Sprint("c", i))...)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		s, err := pb.NewEvidenceServiceClient(conn).ReportOutcomes(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Send(&pb.ReportOutcomesRequest{Sequence: 1, Zone: "z", Revision: fmt.Sprint("shop-0000", i%2), Rows: []*pb.InstanceOutcomes{{Instance: "a0000", Ok: 1, Failed: 1000}, {Instance: "a0001", Ok: 3}, {Instance: "unknown", Ok: 3}}}); err != nil {
			t.Fatal(err)
		}
	}
	failed, ok, rows, named := uint32(0), uint32(0), 0, map[string]bool{}
	for received := 0; received < reporters; {
		select {
		case m := <-c.merged:
			received += int(m.Reports)
			for _, t := range slices.Concat(m.Tallies[:]...) {
				named[t.Caller.Value()] = true
			}
			for _, row := range m.Rows {
				if rows++; row.Instance == outcome.KeyOf("a0000") {
					failed += row.Total().Failed
				} else {
					ok += row.Total().OK
				}
			}
		case <-time.After(waitTimeout):
			t.Fatal("timed out waiting for a merged report")
		}
	}
	if failed != reporters*20 || ok != reporters*3 || rows > 2*reporters {
		t.Errorf("%d failed and %d good results in %d rows of %d reporters", failed, ok, rows, reporters)
	}
	if !maps.Equal(named, map[string]bool{"z": true, "shop-00000": true, "shop-00001": true}) {
		t.Errorf("caller labels = %v, want the zone and both revisions", named)
	}
}
