package relay_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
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
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/dataplane/relay"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience bounds what a test waits for; it is never what is measured.
const patience = 60 * time.Second

var (
	first  = view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 1, Nonce: "n"}
	second = view.Epoch{Incarnation: first.Incarnation, Number: 2, Nonce: "m"}
)

// published makes a view with so many endpoints in rotation.
func published(e view.Epoch, service string, counter uint64, endpoints int) *view.Service {
	s := &view.Service{Name: service, Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}}
	for i := range endpoints {
		s.Endpoints = append(s.Endpoints, view.Endpoint{ID: fmt.Sprintf("%s%04d", service, i), Address: "127.0.0.1:1", Weight: 1000, Verdict: view.Eligible})
	}
	s.Zones = []view.ZoneStatus{{Group: service + "-00001", Counted: endpoints, InRotation: endpoints}}
	return s
}

// who says by metadata who is at the other end of a stream, as a certificate does.
func who(ctx context.Context) (role, name string, err error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names, roles := md.Get("name"), md.Get("role"); len(names) == 1 && len(roles) == 1 {
		return roles[0], names[0], nil
	}
	return "", "", errors.New("no name")
}

// as is the credentials of somebody.
type as struct{ role, name string }

func (a as) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"role": a.role, "name": a.name}, nil
}
func (as) RequireTransportSecurity() bool { return false }

func dial(role, name string, more ...grpc.DialOption) []grpc.DialOption {
	return append([]grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(as{role, name})}, more...)
}

// listening serves what register puts on a server until stop; address may be
// that of one that was stopped.
func listening(t testing.TB, address string, register func(*grpc.Server)) (at string, stop func()) {
	t.Helper()
	return machine.listening(t, address, register)
}

func (w *wires) listening(t testing.TB, address string, register func(*grpc.Server)) (at string, stop func()) {
	t.Helper()
	if address == "" {
		address = porttest.Free(t) // a control that comes back does so at its address
	}
	l, err := w.listen(address)
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer()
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

// control publishes views, and takes in what relays merged.
type control struct {
	*viewstream.Server
	address string
	stop    func()
	merged  chan *pb.ReportMergedRequest
}

func controlling(t testing.TB, address string, e view.Epoch) *control {
	t.Helper()
	return machine.controlling(t, address, e)
}

func (w *wires) controlling(t testing.TB, address string, e view.Epoch) *control {
	t.Helper()
	cfg := viewstream.Config{Peer: who}
	if w != machine {
		cfg.Floor = admission.Floor(w.floor)
	}
	c := &control{Server: viewstream.New(cfg), merged: make(chan *pb.ReportMergedRequest, 100)}
	c.Views.Begin(e)
	c.address, c.stop = w.listening(t, address, func(g *grpc.Server) {
		c.Register(g)
		ingest.New(ingest.Config{
			Reporter: func(context.Context) (func(*pb.ReportOutcomesRequest) bool, error) {
				return func(*pb.ReportOutcomesRequest) bool { return true }, nil
			},
			Merged: func(context.Context) (func(*pb.ReportMergedRequest) bool, error) {
				return func(m *pb.ReportMergedRequest) bool { c.merged <- m; return true }, nil
			},
		}).Register(g)
	})
	return c
}

// running is a relay that follows controls.
type running struct {
	*relay.Relay
	address string
	folder  string
	stop    func() // at once
}

var relays atomic.Int32

func relaying(t testing.TB, folder string, controls ...string) *running {
	t.Helper()
	return relayingAt(t, "", folder, controls...)
}

func relayingAt(t testing.TB, address, folder string, controls ...string) *running {
	t.Helper()
	return machine.relaying(t, address, folder, controls...)
}

func (w *wires) relaying(t testing.TB, address, folder string, controls ...string) *running {
	t.Helper()
	if address == "" {
		address = porttest.Free(t)
	}
	name := "r-" + filepath.Base(folder)
	r := &running{address: address, folder: folder}
	var err error
	r.Relay, err = relay.Open(relay.Config{
		Name: name, Session: fmt.Sprint(relays.Add(1)), Library: "test", Address: address, Dir: folder, Servers: controls, Dial: w.dial("relay", name), Peer: who,
		Authenticated: func(*peer.Peer) bool { return true },
	})
	if err != nil {
		t.Fatal(err)
	}
	_, stopServing := w.listening(t, address, func(g *grpc.Server) { r.Register(g) })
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

// caller holds views as any caller does.
type caller struct {
	*viewclient.Client
	stop func()
}

func calling(t testing.TB, name, folder string, relays viewclient.RelayPolicy, at ...string) *caller {
	t.Helper()
	return machine.calling(t, name, folder, relays, at...)
}

func (w *wires) calling(t testing.TB, name, folder string, relays viewclient.RelayPolicy, at ...string) *caller {
	t.Helper()
	h, err := viewclient.Open(viewclient.Config{
		Name: name, Dir: folder, Servers: at, Relays: relays, Dial: w.dial("caller", name), Authenticated: func(*peer.Peer) bool { return true },
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	c := &caller{Client: h}
	c.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(c.stop)
	return c
}

// until waits for what gives no signal.
func until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		if ok() {
			return
		}
	}
	t.Fatalf("waited in vain: %s", what)
}

// holds says whether a caller holds a version of a service.
func (c *caller) holds(service string, e view.Epoch, counter uint64) bool {
	v := c.View(service)
	return v != nil && v.Version == view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}
}

func TestARelayPassesViewsOnAsTheyCame(t *testing.T) {
	c := controlling(t, "", first)
	c.Views.Publish(published(first, "a", 7, 3), viewdiff.Adds)
	r := relaying(t, t.TempDir(), c.address)
	x := calling(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a", "b"})
	until(t, "a view by the relay", func() bool { return x.holds("a", first, 7) })
	if got, want := viewdiff.DigestOf(x.View("a")), viewdiff.DigestOf(published(first, "a", 7, 3)); got != want {
		t.Error("its content is another")
	}
	c.Views.Publish(published(first, "a", 8, 2), viewdiff.Withdraws)
	c.Views.Publish(published(first, "b", 9, 1), viewdiff.Adds)
	until(t, "changes by the relay", func() bool { return x.holds("a", first, 8) && x.holds("b", first, 9) })
	c.Views.Begin(second)
	c.Views.Publish(published(second, "a", 1, 2), viewdiff.Adds)
	until(t, "a new leader's number by the relay", func() bool { return x.holds("a", second, 1) })
	if x.Status().Connected && x.View("b").Version.Epoch != 1 {
		t.Errorf("a view that the new leader has not published yet is %s", x.View("b").Version)
	}
	y := calling(t, "y", t.TempDir(), viewclient.RelaysNever, r.address)
	y.SetSubscriptions([]string{"b"})
	until(t, "a view of an earlier leader by the relay", func() bool { return y.holds("b", first, 9) })
}

func TestARelayThatStartsInAnOutageServesFromDiskAndSaysHowOldItIs(t *testing.T) {
	folder := t.TempDir()
	c := controlling(t, "", first)
	c.Views.Publish(published(first, "a", 7, 3), viewdiff.Adds)
	r := relaying(t, folder, c.address)
	x := calling(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	until(t, "a view, on the relay's disk too", func() bool {
		active := r.CacheStatus().Views
		return x.holds("a", first, 7) && len(active) == 1 && active[0].PersistedVersion == active[0].Version
	})
	if age := x.Status().Age; age > 10*time.Second {
		t.Errorf("while control is heard what is held is %s old", age)
	}
	c.stop()
	r.stop()
	again := relayingAt(t, r.address, folder, c.address)
	y := calling(t, "y", t.TempDir(), viewclient.RelaysNever, again.address)
	y.SetSubscriptions([]string{"a"})
	until(t, "a view from the relay's disk", func() bool { return y.holds("a", first, 7) })
	until(t, "it says how old it is", func() bool { return y.Status().Connected && y.Status().Age > time.Second })
	c = controlling(t, c.address, second)
	c.Views.Publish(published(second, "a", 1, 4), viewdiff.Adds)
	until(t, "control is back", func() bool { return y.holds("a", second, 1) && y.Status().Age < time.Second })
}

func TestASubscriberHopsBetweenRelaysAndControlWithoutAWholeView(t *testing.T) {
	c := controlling(t, "", first)
	c.Views.Publish(published(first, "a", 1, 200), viewdiff.Adds)
	one, two := relaying(t, t.TempDir(), c.address), relaying(t, t.TempDir(), c.address)
	x := calling(t, "x", t.TempDir(), viewclient.RelaysNever, c.address)
	x.SetSubscriptions([]string{"a"})
	until(t, "a view", func() bool { return x.holds("a", first, 1) })
	x.stop()
	warm := []*caller{}
	for _, r := range []*running{one, two} {
		w := calling(t, "warm at "+r.address, t.TempDir(), viewclient.RelaysNever, r.address)
		w.SetSubscriptions([]string{"a"})
		warm = append(warm, w)
		until(t, "each relay holds it", func() bool { return w.holds("a", first, 1) })
	}
	active := published(first, "a", 1, 200)
	for i, at := range []string{one.address, two.address, c.address, one.address} {
		next := published(first, "a", uint64(i+2), 201+i)
		c.Views.Publish(next, viewdiff.Adds)
		for _, w := range warm { // a relay that was late would have passed one over
			until(t, "each relay holds the next", func() bool { return w.holds("a", first, next.Version.Counter) })
		}
		got := rawly(t, at, "hopper", active, next.Version)
		if got.Full() || len(got.Put) != 1 {
			t.Fatalf("at hop %d it is sent %d endpoints, whole: %v", i, len(got.Put), got.Full())
		}
		after, err := viewdiff.Apply(active, got)
		if err != nil {
			t.Fatal(err)
		}
		active = after
	}
}

func TestWhatCallersSawIsMergedAndTold(t *testing.T) {
	c := controlling(t, "", first)
	c.Views.Publish(published(first, "a", 1, 2), viewdiff.Adds)
	r := relaying(t, t.TempDir(), c.address)
	x := calling(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	until(t, "a view", func() bool { return x.holds("a", first, 1) })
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
		if err := s.Send(&pb.ReportOutcomesRequest{Sequence: 1, Zone: "z", Revision: fmt.Sprint("shop-0000", i%2), Rows: []*pb.InstanceOutcomes{{Instance: "a0000", Ok: 1, Failed: 1000}, {Instance: "a0001", Ok: 3}, {Instance: "nobody's", Ok: 3}}}); err != nil {
			t.Fatal(err)
		}
	}
	failed, ok, rows, named := uint32(0), uint32(0), 0, map[string]bool{}
	for received := 0; received < reporters; {
		select {
		case m := <-c.merged:
			received += int(m.GetReporters())
			for _, row := range m.GetRows() {
				for _, p := range append(row.GetZones(), row.GetRevisions()...) {
					named[m.GetCallers()[p.GetCaller()-1]] = true
				}
				if rows++; row.GetInstance() == "a0000" {
					failed += row.GetTotal().GetFailed()
				} else {
					ok += row.GetTotal().GetOk()
				}
			}
		case <-time.After(patience):
			t.Fatal("nothing is told")
		}
	}
	if failed != reporters*20 || ok != reporters*3 || rows > 2*reporters {
		t.Errorf("%d failed and %d good results in %d rows of %d reporters", failed, ok, rows, reporters)
	}
	if !maps.Equal(named, map[string]bool{"z": true, "shop-00000": true, "shop-00001": true}) {
		t.Errorf("who saw it is told apart by %v", named)
	}
}
