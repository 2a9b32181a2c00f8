package gatewaytest_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/routeclient"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
)

// realEnv connects the real route server and clients over loopback gRPC. Each gateway has a proxy
// that can simulate a partition.
type realEnv struct {
	t        *testing.T
	mu       sync.Mutex
	backend  string // address of the running server, if any
	gateways []*realGateway
	servers  []*realServer
}

func newRealEnv(t *testing.T) *realEnv { return &realEnv{t: t} }

func (w *realEnv) current() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.backend
}

func (w *realEnv) Close() {
	for _, g := range w.gateways {
		g.Stop()
		g.proxy.Close()
	}
	for _, c := range w.servers {
		c.Close()
	}
}

type realServer struct {
	*routestream.Server
	w    *realEnv
	grpc *grpc.Server
	done chan error
	once sync.Once
}

func (w *realEnv) Server(cfg gatewaytest.PublisherConfig) gatewaytest.Server {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	c := &realServer{
		Server: routestream.New(routestream.Config{Admit: cfg.Admit, Deregister: cfg.OnDeregister, PeerName: nameInMetadata}),
		w:      w, grpc: grpc.NewServer(routestream.ServerOptions()...), done: make(chan error, 1),
	}
	c.Register(c.grpc)
	go func() { c.done <- grpctest.Serve(c.grpc, l) }()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.backend = l.Addr().String()
	w.servers = append(w.servers, c)
	return c
}

func (c *realServer) Close() {
	c.once.Do(func() {
		c.w.mu.Lock()
		c.w.backend = ""
		c.w.mu.Unlock()
		c.grpc.Stop()
		if err := <-c.done; err != nil {
			c.w.t.Errorf("the route server failed: %v", err)
		}
	})
}

func nameInMetadata(ctx context.Context) (string, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names := md.Get("name"); len(names) == 1 {
		return names[0], nil
	}
	return "", errors.New("no name")
}

// nameCredentials sends the gateway's name in place of a certificate.
type nameCredentials string

func (n nameCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"name": string(n)}, nil
}
func (nameCredentials) RequireTransportSecurity() bool { return false }

type realGateway struct {
	w      *realEnv
	name   string
	dir    string
	proxy  *proxy
	client *routeclient.Client
	stop   context.CancelFunc
	ran    chan error

	mu       sync.Mutex
	rejected map[string]string // rejection reason by service
}

func (w *realEnv) Gateway(name string) gatewaytest.GatewayUnderTest {
	g := &realGateway{
		w: w, name: name, dir: filepath.Join(w.t.TempDir(), "disk"),
		proxy: newProxy(w.t, w.current), rejected: map[string]string{},
	}
	w.gateways = append(w.gateways, g)
	g.Start()
	return g
}

func (g *realGateway) Start() {
	h, err := routeclient.Open(routeclient.Config{
		Name: g.name, HostAddress: "127.0.0.1:1", PublicAddress: "127.0.0.1:2",
		Path: filepath.Join(g.dir, "routes"), Servers: []string{g.proxy.Address()},
		Dial: []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithPerRPCCredentials(nameCredentials(g.name)),
		},
		Authenticated: func(*peer.Peer) bool { return true },
		Validate:      g.validate,
	})
	if err != nil {
		g.w.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	g.client, g.stop, g.ran = h, stop, make(chan error, 1)
	go func() { g.ran <- h.Run(ctx) }()
}

func (g *realGateway) Stop() {
	g.stop()
	if g.ran == nil {
		return
	}
	if err := <-g.ran; err != nil {
		g.w.t.Errorf("the route client failed: %v", err)
	}
	g.ran = nil
}

func (g *realGateway) validate(r routing.Route) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if reason, ok := g.rejected[r.Service]; ok {
		return errors.New(reason)
	}
	return r.Validate()
}

func (g *realGateway) RejectRoutes(service, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if reason == "" {
		delete(g.rejected, service)
		return
	}
	g.rejected[service] = reason
}

func (g *realGateway) Table() *routing.Table                { return g.client.Table() }
func (g *realGateway) Partition()                           { g.proxy.Cut() }
func (g *realGateway) Heal()                                { g.proxy.Heal() }
func (g *realGateway) Deregister(ctx context.Context) error { return g.client.Deregister(ctx) }

// CorruptRoute edits the persisted table and updates its checksum.
func (g *realGateway) CorruptRoute(service string, edit func(routing.Route) routing.Route) {
	path := filepath.Join(g.dir, "routes")
	content, err := os.ReadFile(path)
	g.must(err)
	head, body, _ := bytes.Cut(content, []byte("\n"))
	var s routing.TableSnapshot
	g.must(json.Unmarshal(body, &s))
	for i, r := range s.Routes {
		if r.Service == service {
			s.Routes[i] = edit(r)
		}
	}
	body, err = json.Marshal(s)
	g.must(err)
	fields := bytes.Fields(head)
	sum := sha256.Sum256(body)
	g.must(os.WriteFile(path, fmt.Appendf(nil, "%s %s sha256:%x %d\n%s", fields[0], fields[1], sum, len(body), body), 0o600))
}

// FailPersist makes writes fail by replacing the directory with a file.
func (g *realGateway) FailPersist(err error) {
	moved := g.dir + ".moved"
	if err != nil {
		g.must(os.Rename(g.dir, moved))
		g.must(os.WriteFile(g.dir, nil, 0o600))
		return
	}
	g.must(os.Remove(g.dir))
	g.must(os.Rename(moved, g.dir))
}

func (g *realGateway) must(err error) {
	if err != nil {
		g.w.t.Fatal(err)
	}
}
