package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// fault is the way in which an instance misbehaves.
type fault int

const (
	noFault fault = iota
	slowFault
	failingFault
	rejectingFault
)

// workPath is the only path that faults affect, so health checks do not reveal them.
const workPath = "/work"

// brownoutTestbed is a control plane and a gateway, in separate processes.
type brownoutTestbed struct {
	bench   *bench
	fleet   *fleet
	cleanup *cleanups
}

// brownoutClient sends requests through one load balancer, to instances that no other client uses.
type brownoutClient struct {
	name          string
	peer          bool
	transport     http.RoundTripper
	address, host string
	faulty        atomic.Bool // the instances' faults have begun

	mu        sync.Mutex
	responses []sentRequest
}

func (b *bench) startBrownoutTestbed(ctx context.Context, cleanup *cleanups) (*brownoutTestbed, error) {
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	free, err := freeAddresses(4)
	if err != nil {
		return nil, err
	}
	f := &fleet{cluster: &cluster{program: program, api: free[0], ops: free[1], gateway: free[2]}}
	if f.data, err = os.MkdirTemp(b.dir, "data"); err != nil {
		return nil, err
	}
	g := &fleetGateway{name: "gw1", address: free[2], hostListen: free[3]}
	cleanup.add(func() {
		for _, p := range []*process{g.process, f.process} {
			if p != nil {
				p.kill()
			}
		}
	})
	if err := f.startControl(ctx); err != nil {
		return nil, err
	}
	if err := f.startGateway(ctx, g); err != nil {
		return nil, err
	}
	_, err = f.runCLI(ctx, "identity", "caller", "load", "--out", filepath.Join(f.data, "caller"))
	return &brownoutTestbed{b, f, cleanup}, err
}

// newClients returns a working client for each load balancer. Service names start with prefix.
func (t *brownoutTestbed) newClients(ctx context.Context, prefix string, s brownout) (clients []*brownoutClient, err error) {
	for _, name := range []string{"gateway", "resolver", "envoy", "haproxy"} {
		transport := &http.Transport{MaxIdleConnsPerHost: 64}
		t.cleanup.add(transport.CloseIdleConnections)
		c := &brownoutClient{name: name, transport: transport}
		backends := t.startInstances(s, &c.faulty)
		switch name {
		case "gateway":
			err = t.useGateway(ctx, c, prefix+"-"+name, backends)
		case "resolver":
			err = t.useResolver(ctx, c, prefix+"-"+name, backends)
		default:
			err = t.usePeer(ctx, c, backends)
		}
		if err == nil && s.routes > 0 && !c.peer {
			err = t.applyRoutes(ctx, c, prefix+"-"+name, s.routes)
		}
		if err == nil {
			err = t.fleet.await(ctx, "a response through "+name, func() bool { _, err := c.get(ctx, 0); return err == nil })
		}
		if err != nil {
			return nil, fmt.Errorf("cannot start %s: %w", name, err)
		}
		clients = append(clients, c)
	}
	return clients, nil
}

// startInstances returns the addresses of new instances, whose faults apply while faulty is set.
func (t *brownoutTestbed) startInstances(s brownout, faulty *atomic.Bool) (addresses []string) {
	for i := range s.instances {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f := noFault
			if i < len(s.faults) && faulty.Load() && r.URL.Path == workPath {
				f = s.faults[i]
			}
			w.Header().Set("Instance", strconv.Itoa(i))
			f.respond(w)
		}))
		t.cleanup.add(server.Close)
		addresses = append(addresses, server.Listener.Addr().String())
	}
	return addresses
}

func (f fault) respond(w http.ResponseWriter) {
	latency := time.Duration(float64(normalLatency) * math.Exp(0.2*rand.NormFloat64()))
	switch f {
	case noFault:
		time.Sleep(latency)
	case slowFault:
		time.Sleep(slowdown * latency)
	case failingFault:
		time.Sleep(latency)
		w.WriteHeader(http.StatusInternalServerError)
	case rejectingFault:
		w.WriteHeader(http.StatusTooManyRequests)
	}
}

func (t *brownoutTestbed) createService(ctx context.Context, service string, backends []string) error {
	args := []string{"set", service}
	for _, address := range backends {
		args = append(args, "endpoints+="+address)
	}
	_, err := t.fleet.runCLI(ctx, args...)
	return err
}

// applyRoutes gives a client's service n named routes.
func (t *brownoutTestbed) applyRoutes(ctx context.Context, c *brownoutClient, service string, n int) error {
	file, parent := filepath.Join(t.fleet.data, service+".yaml"), "parentRefs: [{kind: Service, name: "+service+"}]"
	if c.name == "gateway" {
		parent = "hostnames: [" + c.host + "]"
	}
	if err := os.WriteFile(file, namedRoutes(service, parent, n), 0o600); err != nil {
		return err
	}
	_, err := t.fleet.runCLI(ctx, "apply", "-f", file)
	return err
}

func (t *brownoutTestbed) useGateway(ctx context.Context, c *brownoutClient, service string, backends []string) error {
	if err := t.createService(ctx, service, backends); err != nil {
		return err
	}
	c.address, c.host = t.fleet.gateway, service+".localhost"
	_, err := t.fleet.runCLI(ctx, "expose", service)
	return err
}

func (t *brownoutTestbed) useResolver(ctx context.Context, c *brownoutClient, service string, backends []string) error {
	if err := t.createService(ctx, service, backends); err != nil {
		return err
	}
	r, err := resolver.Open(ctx, resolver.Config{
		StateDir: filepath.Join(t.fleet.data, service), Services: []string{service}, Servers: []string{t.fleet.api},
		IdentityDir: filepath.Join(t.fleet.data, "caller"),
	})
	if err != nil {
		return err
	}
	t.cleanup.add(func() { r.Close() })
	c.address, c.host, c.transport = service, service, httpresolver.New(r, httpresolver.Base(c.transport), httpresolver.Attempts(1))
	return nil
}

func (t *brownoutTestbed) usePeer(ctx context.Context, c *brownoutClient, backends []string) (err error) {
	if c.address, err = freeAddress(); err != nil {
		return err
	}
	c.peer, c.host = true, httpHost
	config := peerConfig{File: filepath.Join(t.bench.dir, c.name+".yaml"), HTTP: c.address, Backends: backends}
	if err := config.write("brownout-" + c.name + ".tmpl"); err != nil {
		return err
	}
	args := []string{"-db", "-f", config.File}
	if c.name == "envoy" {
		args = []string{"-c", config.File, "--disable-hot-restart", "--concurrency", "1", "--log-level", "warn"}
	}
	p, err := startProcess(nil, c.name, args...)
	if err != nil {
		return err
	}
	t.cleanup.add(p.kill)
	return p.awaitPort(ctx, c.address)
}
