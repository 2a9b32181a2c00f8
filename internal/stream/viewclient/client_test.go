package viewclient_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

// testServer is a view server on a loopback port.
type testServer struct {
	*viewstream.Server
	address string
	stop    func()
}

func startServer(t *testing.T, address string, e view.Epoch) *testServer {
	t.Helper()
	if address == "" {
		address = porttest.Free(t) // a restarted server reuses the address
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	p := &testServer{address: l.Addr().String()}
	p.Server = viewstream.New(viewstream.Config{Peer: func(ctx context.Context) (string, string, error) {
		name, err := nameOf(ctx)
		return "gateway", name, err
	}})
	p.Views.BeginTerm(e)
	g := grpc.NewServer()
	p.Register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	p.stop = sync.OnceFunc(func() {
		g.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(p.stop)
	return p
}

// newView returns a view with in eligible and out ineligible endpoints.
func newView(e view.Epoch, service string, counter uint64, in, out int) *view.Service {
	s := &view.Service{Name: service, Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}}
	for i := range in + out {
		x := view.Endpoint{ID: fmt.Sprintf("i%03d", i), Address: "127.0.0.1:1", Weight: 1000, Verdict: view.Eligible}
		if i >= in {
			x.Weight, x.Verdict = 0, view.Ineligible
		}
		s.Endpoints = append(s.Endpoints, x)
	}
	return s
}

func clientConfig(dir string, servers ...string) viewclient.Config {
	return viewclient.Config{
		Name: "g", Dir: dir, Servers: servers,
		Dial: []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithPerRPCCredentials(nameCredentials("g")),
		},
		Authenticated: func(*peer.Peer) bool { return true },
	}
}

func openClient(t *testing.T, cfg viewclient.Config) *viewclient.Client {
	t.Helper()
	h, err := viewclient.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// runClient runs h until stop is called or the test finishes.
func runClient(t *testing.T, h *viewclient.Client) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// awaitViews waits until the cached views match want. Each has the form "SERVICE EPOCH/COUNTER
// IN-ROTATION of TOTAL SOURCE [persisted]".
func awaitViews(t *testing.T, h *viewclient.Client, want ...string) {
	t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	for {
		changed := h.Changed()
		var got []string
		for _, v := range h.Status().Views {
			s := h.View(v.Service)
			text := v.Service
			if s != nil {
				text += fmt.Sprintf(" %d/%d %d of %d %s", v.Version.Epoch, v.Version.Counter, s.InRotation(), len(s.Endpoints), v.Source)
			}
			if v.PersistedVersion == v.Version && s != nil {
				text += " persisted"
			}
			got = append(got, text)
		}
		if slices.Equal(got, want) {
			return
		}
		select {
		case <-changed:
		case <-deadline.C:
			t.Fatalf("cached views = %q, want %q", got, want)
		}
	}
}

func TestClient_CachesAndPersistsSubscribedViews(t *testing.T) {
	dir := t.TempDir()
	p := startServer(t, "", leader)
	p.Views.Publish(newView(leader, "a", 1, 3, 0), viewdiff.Adds)
	p.Views.Publish(newView(leader, "b", 2, 1, 0), viewdiff.Adds)
	h := openClient(t, clientConfig(dir, p.address))
	runClient(t, h)
	h.SetSubscriptions([]string{"a", "c"})
	awaitViews(t, h, "a 1/1 3 of 3 stream persisted", "c")
	p.Views.Publish(newView(leader, "a", 3, 2, 1), viewdiff.Withdraws)
	p.Views.Publish(newView(leader, "c", 4, 1, 0), viewdiff.Adds)
	awaitViews(t, h, "a 1/3 2 of 3 stream persisted", "c 1/4 1 of 1 stream persisted")
	h.SetSubscriptions([]string{"b", "c"})
	awaitViews(t, h, "b 1/2 1 of 1 stream persisted", "c 1/4 1 of 1 stream persisted")
	deadline := time.Now().Add(waitTimeout)
	for _, err := os.Stat(filepath.Join(dir, "a.view")); !os.IsNotExist(err); _, err = os.Stat(filepath.Join(dir, "a.view")) {
		if time.Now().After(deadline) {
			t.Fatalf("the file of the dropped service still exists: %v", err)
		}
		time.Sleep(time.Millisecond)
	}
	if len(p.Inspector.ServiceSubscribers("a")) != 0 {
		t.Error("the dropped service still has a subscriber")
	}
}

func TestClient_AcknowledgesViewAfterListenersReturn(t *testing.T) {
	p := startServer(t, "", leader)
	p.Views.Publish(newView(leader, "a", 1, 3, 0), viewdiff.Adds)
	h := openClient(t, clientConfig(t.TempDir(), p.address))
	received, proceed := make(chan uint64), make(chan struct{})
	defer h.OnChange(func(s *view.Service) {
		received <- s.Version.Counter
		<-proceed
	})()
	runClient(t, h)
	h.SetSubscriptions([]string{"a"})
	if n := <-received; n != 1 {
		t.Fatalf("the listener got version %d, want 1", n)
	}
	if got := p.Inspector.ServiceSubscribers("a"); len(got) != 1 || !got[0].Version.IsZero() {
		t.Errorf("subscribers = %+v, want no acknowledgement while the listener runs", got)
	}
	proceed <- struct{}{}
	deadline := time.Now().Add(waitTimeout)
	for got := p.Inspector.ServiceSubscribers("a"); len(got) != 1 || !got[0].Current; got = p.Inspector.ServiceSubscribers("a") {
		if time.Now().After(deadline) {
			t.Fatalf("never acknowledged: %+v", got)
		}
		time.Sleep(time.Millisecond)
	}
}

func TestClient_LoadsViewsBeforeConnecting(t *testing.T) {
	dir := t.TempDir()
	p := startServer(t, "", leader)
	p.Views.Publish(newView(leader, "a", 1, 2, 1), viewdiff.Adds)
	h := openClient(t, clientConfig(dir, p.address))
	stop := runClient(t, h)
	h.SetSubscriptions([]string{"a"})
	awaitViews(t, h, "a 1/1 2 of 3 stream persisted")
	stop()
	p.stop()

	h = openClient(t, clientConfig(dir, p.address))
	awaitViews(t, h, "a 1/1 2 of 3 disk persisted")
	var got []string
	defer h.OnChange(func(s *view.Service) { got = append(got, s.Version.String()) })()
	if !slices.Equal(got, []string{"i/1/1"}) {
		t.Errorf("the listener got %v, want i/1/1", got)
	}
	runClient(t, h)
	h.SetSubscriptions([]string{"a"})

	next := view.Epoch{Incarnation: "i", Number: 2, Nonce: "m"}
	q := startServer(t, p.address, next)
	q.Views.Publish(newView(next, "a", 1, 3, 0), viewdiff.Adds)
	awaitViews(t, h, "a 2/1 3 of 3 stream persisted")
}

func TestClient_RejectsFormerLeaderAfterRestart(t *testing.T) {
	dir := t.TempDir()
	next := view.Epoch{Incarnation: "i", Number: 2, Nonce: "m"}
	p := startServer(t, "", next)
	p.Views.Publish(newView(next, "a", 1, 3, 0), viewdiff.Adds)
	h := openClient(t, clientConfig(dir, p.address))
	stop := runClient(t, h)
	h.SetSubscriptions([]string{"a"})
	awaitViews(t, h, "a 2/1 3 of 3 stream persisted")
	stop()
	p.stop()

	old := startServer(t, p.address, leader)
	old.Views.Publish(newView(leader, "a", 9, 1, 0), viewdiff.Adds)
	old.Views.Publish(newView(leader, "b", 10, 1, 0), viewdiff.Adds)
	h = openClient(t, clientConfig(dir, old.address))
	runClient(t, h)
	h.SetSubscriptions([]string{"a", "b"})
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	for changed := h.Changed(); !slices.ContainsFunc(h.Status().Warnings, func(n string) bool { return strings.Contains(n, viewdiff.ErrOlderEpoch.Error()) }); changed = h.Changed() {
		select {
		case <-changed:
		case <-deadline.C:
			t.Fatalf("warnings = %q, want one about the older epoch", h.Status().Warnings)
		}
	}
	awaitViews(t, h, "a 2/1 3 of 3 disk persisted", "b")
}

func TestClient_CorruptFileDoesNotAffectOtherViews(t *testing.T) {
	dir := t.TempDir()
	p := startServer(t, "", leader)
	p.Views.Publish(newView(leader, "a", 1, 3, 0), viewdiff.Adds)
	p.Views.Publish(newView(leader, "b/../c", 2, 1, 0), viewdiff.Adds)
	h := openClient(t, clientConfig(dir, p.address))
	stop := runClient(t, h)
	h.SetSubscriptions([]string{"a", "b/../c"})
	awaitViews(t, h, "a 1/1 3 of 3 stream persisted", "b/../c 1/2 1 of 1 stream persisted")
	stop()
	path := filepath.Join(dir, "a.view")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[len(b)-9] ^= 1
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	h = openClient(t, clientConfig(dir, p.address))
	awaitViews(t, h, "b/../c 1/2 1 of 1 disk persisted")
	if warnings := h.Status().Warnings; len(warnings) != 1 || !strings.Contains(warnings[0], "moved to a.view.unreadable-1") {
		t.Errorf("warnings: %q", warnings)
	}
	runClient(t, h)
	h.SetSubscriptions([]string{"a", "b/../c"})
	awaitViews(t, h, "a 1/1 3 of 3 stream persisted", "b/../c 1/2 1 of 1 disk persisted")
}

func TestClient_RequestsFullViewOnDigestMismatch(t *testing.T) {
	p := startServer(t, "", leader)
	one := newView(leader, "a", 1, 3, 0)
	p.Views.Publish(one, viewdiff.Adds)
	h := openClient(t, clientConfig(t.TempDir(), p.address))
	runClient(t, h)
	h.SetSubscriptions([]string{"a"})
	awaitViews(t, h, "a 1/1 3 of 3 stream persisted")
	two := newView(leader, "a", 2, 4, 0)
	one.Endpoints[0].Zone = "modified after publishing"
	two.Endpoints[0].Zone = one.Endpoints[0].Zone
	p.Views.Publish(two, viewdiff.Adds)
	awaitViews(t, h, "a 1/2 4 of 4 stream persisted")
	if h.View("a").Endpoints[0].Zone != two.Endpoints[0].Zone {
		t.Error("the cached view differs from the published view")
	}
}
