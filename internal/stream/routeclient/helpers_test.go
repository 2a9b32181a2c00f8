package routeclient_test

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/routeclient"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

const waitTimeout = 20 * time.Second

var leader = view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}

func table(e view.Epoch, counter uint64, revisions ...string) *routing.Table {
	var routes []routing.Route
	for _, r := range revisions {
		service := r[:1]
		routes = append(routes, routing.Route{
			Service: service, Sequence: counter, Hosts: []string{service + ".localhost"},
			Splits: []routing.Split{{Revision: r, Percent: 100, Group: r, Allowed: []string{r}}},
		})
	}
	return routing.NewTable(view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}, e, routes)
}

// testServer is a route server on a loopback port.
type testServer struct {
	*routestream.Server
	address string
	hellos  atomic.Int32
	last    atomic.Value // the routing.GatewayState of the latest hello
	stop    func()
}

// serve starts a route server. An empty address selects a free port.
func serve(t *testing.T, address string, admit func(routing.GatewayState) (view.Epoch, error), changes ...func(*routestream.Config)) *testServer {
	t.Helper()
	if address == "" {
		address = porttest.Free(t) // a restarted server reuses the address
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	c := &testServer{address: l.Addr().String()}
	cfg := routestream.Config{
		Admit: func(_ context.Context, g routing.GatewayState) (view.Epoch, error) {
			c.last.Store(g)
			c.hellos.Add(1)
			return admit(g)
		},
		Deregister: func(context.Context, string) error { return nil },
		PeerName:   func(ctx context.Context) (string, error) { return nameOf(ctx) },
	}
	for _, change := range changes {
		change(&cfg)
	}
	c.Server = routestream.New(cfg)
	g := grpc.NewServer()
	c.Register(g)
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(g, l) }()
	var stopped atomic.Bool
	c.stop = func() {
		if stopped.CompareAndSwap(false, true) {
			g.Stop()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
	t.Cleanup(c.stop)
	return c
}

func admitAll(routing.GatewayState) (view.Epoch, error) { return leader, nil }

func nameOf(ctx context.Context) (string, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names := md.Get("name"); len(names) == 1 {
		return names[0], nil
	}
	return "", errors.New("no name")
}

type nameCredentials string

func (n nameCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"name": string(n)}, nil
}
func (nameCredentials) RequireTransportSecurity() bool { return false }

func config(path string, servers ...string) routeclient.Config {
	return routeclient.Config{
		Name: "g", Path: path, Servers: servers,
		Dial: []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithPerRPCCredentials(nameCredentials("g")),
		},
		Authenticated: func(*peer.Peer) bool { return true },
	}
}

func file(t *testing.T) string { return filepath.Join(t.TempDir(), "gateway", "routes") }

func open(t *testing.T, cfg routeclient.Config, hooks ...func(*routing.Table)) *routeclient.Client {
	t.Helper()
	c, err := routeclient.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range hooks {
		c.OnChange(f)
	}
	return c
}

// run runs c until stop is called or the test finishes.
func run(t *testing.T, c *routeclient.Client) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	var stopped atomic.Bool
	stop = func() {
		cancel()
		if stopped.CompareAndSwap(false, true) {
			if err := <-done; err != nil {
				t.Errorf("Run: %v", err)
			}
		}
	}
	t.Cleanup(stop)
	return stop
}

// awaitStatus waits until the client's status satisfies ok.
func awaitStatus(t *testing.T, c *routeclient.Client, desc string, ok func(routeclient.State) bool) routeclient.State {
	t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	for {
		if s := c.State(); ok(s) {
			return s
		}
		select {
		case <-time.After(time.Millisecond):
		case <-deadline.C:
			t.Fatalf("timed out waiting until %s: %+v", desc, c.State())
		}
	}
}

func persisted(v view.Version) func(routeclient.State) bool {
	return func(s routeclient.State) bool { return s.Version == v && s.PersistedVersion == v }
}

func revision(t *routing.Table, service string) string {
	r, ok := t.Route(service)
	if !ok || len(r.Splits) == 0 {
		return ""
	}
	return r.Splits[0].Revision
}

// seed persists version 1 of a table with revisions a-1 and b-1.
func seed(t *testing.T, path string) *routing.Table {
	t.Helper()
	one := table(leader, 1, "a-1", "b-1")
	c := serve(t, "", admitAll)
	c.Offer(one)
	h := open(t, config(path, c.address))
	stop := run(t, h)
	awaitStatus(t, h, "the table is persisted", persisted(one.Version))
	stop()
	c.stop()
	return one
}

func contextFor(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}
