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

	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

// plane is a control that publishes views on loopback; its address outlives it.
type plane struct {
	*viewstream.Server
	address string
	stop    func()
}

func publishing(t *testing.T, address string, e view.Epoch) *plane {
	t.Helper()
	if address == "" {
		address = porttest.Free(t) // who comes back does so at its address
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	p := &plane{address: l.Addr().String()}
	p.Server = viewstream.New(viewstream.Config{Peer: func(ctx context.Context) (string, string, error) {
		name, err := nameOf(ctx)
		return "gateway", name, err
	}})
	p.Views.Begin(e)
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

// seen makes a view with so many endpoints in rotation, and so many out.
func seen(e view.Epoch, service string, counter uint64, in, out int) *view.Service {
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

func viewsConfig(dir string, controls ...string) viewclient.Config {
	return viewclient.Config{
		Name: "g", Dir: dir, Servers: controls,
		Dial: []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithPerRPCCredentials(named("g")),
		},
		Authenticated: func(*peer.Peer) bool { return true },
	}
}

func openViews(t *testing.T, cfg viewclient.Config) *viewclient.Client {
	t.Helper()
	h, err := viewclient.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// runViews runs h until the returned function or the end of the test.
func runViews(t *testing.T, h *viewclient.Client) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("the holder ended by %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// untilViews waits until what is held is as it must be; each view is
// "service version in/of source", where keeps says that it is on disk too.
func untilViews(t *testing.T, h *viewclient.Client, want ...string) {
	t.Helper()
	deadline := time.NewTimer(patience)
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
				text += " kept"
			}
			got = append(got, text)
		}
		if slices.Equal(got, want) {
			return
		}
		select {
		case <-changed:
		case <-deadline.C:
			t.Fatalf("held are %q, want %q", got, want)
		}
	}
}

func TestTheViewsOfWhatIsWantedAreHeldKeptAndAcknowledged(t *testing.T) {
	dir := t.TempDir()
	p := publishing(t, "", leader)
	p.Views.Publish(seen(leader, "a", 1, 3, 0), viewdiff.Adds)
	p.Views.Publish(seen(leader, "b", 2, 1, 0), viewdiff.Adds)
	h := openViews(t, viewsConfig(dir, p.address))
	runViews(t, h)
	h.SetSubscriptions([]string{"a", "c"})
	untilViews(t, h, "a 1/1 3 of 3 stream kept", "c")
	p.Views.Publish(seen(leader, "a", 3, 2, 1), viewdiff.Withdraws)
	p.Views.Publish(seen(leader, "c", 4, 1, 0), viewdiff.Adds)
	untilViews(t, h, "a 1/3 2 of 3 stream kept", "c 1/4 1 of 1 stream kept")
	h.SetSubscriptions([]string{"b", "c"})
	untilViews(t, h, "b 1/2 1 of 1 stream kept", "c 1/4 1 of 1 stream kept")
	deadline := time.Now().Add(patience)
	for _, err := os.Stat(filepath.Join(dir, "a.view")); !os.IsNotExist(err); _, err = os.Stat(filepath.Join(dir, "a.view")) {
		if time.Now().After(deadline) {
			t.Fatalf("the file of what is wanted no more: %v", err)
		}
		time.Sleep(time.Millisecond)
	}
	if len(p.Inspector.ServiceSubscribers("a")) != 0 {
		t.Error("what is wanted no more is subscribed to")
	}
}

func TestAViewIsAcknowledgedOnlyOnceWhoPicksByItWasTold(t *testing.T) {
	p := publishing(t, "", leader)
	p.Views.Publish(seen(leader, "a", 1, 3, 0), viewdiff.Adds)
	h := openViews(t, viewsConfig(t.TempDir(), p.address))
	received, goOn := make(chan uint64), make(chan struct{})
	defer h.OnChange(func(s *view.Service) {
		received <- s.Version.Counter
		<-goOn
	})()
	runViews(t, h)
	h.SetSubscriptions([]string{"a"})
	if n := <-received; n != 1 {
		t.Fatalf("told of %d", n)
	}
	if got := p.Inspector.ServiceSubscribers("a"); len(got) != 1 || !got[0].Version.IsZero() {
		t.Errorf("while it is told: %+v", got)
	}
	goOn <- struct{}{}
	deadline := time.Now().Add(patience)
	for got := p.Inspector.ServiceSubscribers("a"); len(got) != 1 || !got[0].Current; got = p.Inspector.ServiceSubscribers("a") {
		if time.Now().After(deadline) {
			t.Fatalf("never acknowledged: %+v", got)
		}
		time.Sleep(time.Millisecond)
	}
}

func TestViewsAreHeldFromDiskBeforeAnyConnection(t *testing.T) {
	dir := t.TempDir()
	p := publishing(t, "", leader)
	p.Views.Publish(seen(leader, "a", 1, 2, 1), viewdiff.Adds)
	h := openViews(t, viewsConfig(dir, p.address))
	stop := runViews(t, h)
	h.SetSubscriptions([]string{"a"})
	untilViews(t, h, "a 1/1 2 of 3 stream kept")
	stop()
	p.stop()

	h = openViews(t, viewsConfig(dir, p.address))
	untilViews(t, h, "a 1/1 2 of 3 disk kept")
	var got []string
	defer h.OnChange(func(s *view.Service) { got = append(got, s.Version.String()) })()
	if !slices.Equal(got, []string{"i/1/1"}) {
		t.Errorf("who listens is told %v", got)
	}
	runViews(t, h)
	h.SetSubscriptions([]string{"a"})

	next := view.Epoch{Incarnation: "i", Number: 2, Nonce: "m"}
	q := publishing(t, p.address, next)
	q.Views.Publish(seen(next, "a", 1, 3, 0), viewdiff.Adds)
	untilViews(t, h, "a 2/1 3 of 3 stream kept")
}

func TestALeaderThatWasSucceededIsNotFollowedAfterARestartEither(t *testing.T) {
	dir := t.TempDir()
	next := view.Epoch{Incarnation: "i", Number: 2, Nonce: "m"}
	p := publishing(t, "", next)
	p.Views.Publish(seen(next, "a", 1, 3, 0), viewdiff.Adds)
	h := openViews(t, viewsConfig(dir, p.address))
	stop := runViews(t, h)
	h.SetSubscriptions([]string{"a"})
	untilViews(t, h, "a 2/1 3 of 3 stream kept")
	stop()
	p.stop()

	old := publishing(t, p.address, leader)
	old.Views.Publish(seen(leader, "a", 9, 1, 0), viewdiff.Adds)
	old.Views.Publish(seen(leader, "b", 10, 1, 0), viewdiff.Adds)
	h = openViews(t, viewsConfig(dir, old.address))
	runViews(t, h)
	h.SetSubscriptions([]string{"a", "b"})
	deadline := time.NewTimer(patience)
	defer deadline.Stop()
	for changed := h.Changed(); !slices.ContainsFunc(h.Status().Warnings, func(n string) bool { return strings.Contains(n, fence.ErrOlderEpoch.Error()) }); changed = h.Changed() {
		select {
		case <-changed:
		case <-deadline.C:
			t.Fatalf("it is not said: %q", h.Status().Warnings)
		}
	}
	untilViews(t, h, "a 2/1 3 of 3 disk kept", "b")
}

func TestAViewsFileThatCannotBeReadIsSetAsideAndTheOthersAreHeld(t *testing.T) {
	dir := t.TempDir()
	p := publishing(t, "", leader)
	p.Views.Publish(seen(leader, "a", 1, 3, 0), viewdiff.Adds)
	p.Views.Publish(seen(leader, "b/../c", 2, 1, 0), viewdiff.Adds)
	h := openViews(t, viewsConfig(dir, p.address))
	stop := runViews(t, h)
	h.SetSubscriptions([]string{"a", "b/../c"})
	untilViews(t, h, "a 1/1 3 of 3 stream kept", "b/../c 1/2 1 of 1 stream kept")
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
	h = openViews(t, viewsConfig(dir, p.address))
	untilViews(t, h, "b/../c 1/2 1 of 1 disk kept")
	if notes := h.Status().Warnings; len(notes) != 1 || !strings.Contains(notes[0], "set aside as a.view.unreadable-1") {
		t.Errorf("notes: %q", notes)
	}
	runViews(t, h)
	h.SetSubscriptions([]string{"a", "b/../c"})
	untilViews(t, h, "a 1/1 3 of 3 stream kept", "b/../c 1/2 1 of 1 disk kept")
}

func TestWhatDoesNotFitIsAskedForWholeOnTheSameStream(t *testing.T) {
	p := publishing(t, "", leader)
	one := seen(leader, "a", 1, 3, 0)
	p.Views.Publish(one, viewdiff.Adds)
	h := openViews(t, viewsConfig(t.TempDir(), p.address))
	runViews(t, h)
	h.SetSubscriptions([]string{"a"})
	untilViews(t, h, "a 1/1 3 of 3 stream kept")
	two := seen(leader, "a", 2, 4, 0)
	one.Endpoints[0].Zone = "of a plane that changed what it had published"
	two.Endpoints[0].Zone = one.Endpoints[0].Zone
	p.Views.Publish(two, viewdiff.Adds)
	untilViews(t, h, "a 1/2 4 of 4 stream kept")
	if h.View("a").Endpoints[0].Zone != two.Endpoints[0].Zone {
		t.Error("it holds what was not published")
	}
}
