package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
)

// twoRegions is the region eu, whose service web fails over to us. In eu each role is a separate
// process, so that the control plane can be stopped.
type twoRegions struct {
	eu, us    *cluster
	xds       string       // the address of eu's agent
	linkBytes atomic.Int64 // sent between the control planes
	clients   []*regionClient
	// setHealthy withdraws one of the instances in us, or undoes that.
	setHealthy func(bool) error
}

func (b *bench) startRegions(ctx context.Context, cleanup *cleanups) (_ *twoRegions, err error) {
	r := &twoRegions{}
	if r.us, err = b.startCluster(ctx, "--region", "us", "--peer-listen", "127.0.0.1:0", "--port-range", "26000-31999"); err != nil {
		return nil, err
	}
	cleanup.add(r.us.close)
	if err := r.startEU(ctx, b, cleanup); err != nil {
		return nil, err
	}
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	toEU, err := r.startLink(r.eu.api, cleanup)
	if err != nil {
		return nil, err
	}
	toUS, err := r.startLink(r.us.api, cleanup)
	if err != nil {
		return nil, err
	}
	token, err := r.us.runCLI(ctx, "region", "peer", "token", "eu", "--address", toUS)
	tokenFile, key := filepath.Join(r.eu.data, "peer-token"), r.signalKey()
	if err == nil {
		token, _, _ = strings.Cut(token, "\n")
		err = os.WriteFile(tokenFile, []byte(token), 0o600)
	}
	run := func(c *cluster, args ...string) {
		if err == nil {
			_, err = c.runCLI(ctx, args...)
		}
	}
	run(r.eu, "region", "peer", "add", "us", "--token-file", tokenFile, "--advertise", toEU)
	run(r.eu, "region", "signal", "keygen", key, "--regions", "eu,us", "--location", filepath.Join(r.eu.data, "signal"))
	run(r.eu, "region", "signal", "publish", key)
	run(r.eu, "region", "signal", "configure", key+".pub")
	run(r.eu, "deploy", "web", "--instances", "2", "--", backend)
	run(r.us, "deploy", "web", "--instances", "4", "--", backend)
	run(r.us, "set", "export/web", "to=eu")
	run(r.eu, "set", "web", "policy.failover.regions=us")
	run(r.eu, "identity", "caller", "load", "--out", filepath.Join(r.eu.data, "caller"))
	r.setHealthy = func(healthy bool) error {
		if healthy {
			run(r.us, "discovery", "override", "remove", "web/web-00001.0")
		} else {
			run(r.us, "discovery", "override", "add", "web/web-00001.0", "--for", "1m", "--reason", "benchmark")
		}
		return err
	}
	return r, err
}

func (r *twoRegions) startEU(ctx context.Context, b *bench, cleanup *cleanups) error {
	free, err := freeAddresses(3)
	if err != nil {
		return err
	}
	c := &cluster{program: r.us.program, data: filepath.Join(b.dir, "eu"), api: free[0], gateway: free[1]}
	r.eu, r.xds = c, free[2]
	start := func(role string, args ...string) (*process, error) {
		p, err := startProcess(c.env(), c.program, append([]string{role, "--ops", "127.0.0.1:0"}, args...)...)
		if err != nil {
			return nil, err
		}
		cleanup.add(p.stop)
		return p, p.await(ctx, "the "+role, func() bool { return strings.Contains(p.out.String(), role+" is up") })
	}
	if c.process, err = start("control", "--region", "eu", "--api", c.api); err != nil {
		return err
	}
	for role, args := range map[string][]string{
		"gateway": {"--listen", c.gateway, "--host-listen", "127.0.0.1:0"},
		"host":    b.withFlag(flagNoIsolate, "--port-range", "20000-25999"),
		"agent":   {"--xds", r.xds},
	} {
		token, err := c.runCLI(ctx, "token", "create", "--role", role)
		if err != nil {
			return err
		}
		token, _, _ = strings.Cut(token, "\n")
		if _, err := start(role, append(args, "--name", role, "--control", c.api, "--token", token)...); err != nil {
			return err
		}
	}
	return nil
}

// startLink returns the address of a proxy to target that delays and counts its data.
func (r *twoRegions) startLink(target string, cleanup *cleanups) (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	cleanup.add(func() { l.Close() })
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			go r.copyDelayed(client, server)
			go r.copyDelayed(server, client)
		}
	}()
	return l.Addr().String(), nil
}

func (r *twoRegions) copyDelayed(dst io.WriteCloser, src io.Reader) {
	type packet struct {
		data []byte
		due  time.Time
	}
	packets := make(chan packet, 1024)
	defer close(packets)
	go func() {
		defer dst.Close()
		for p := range packets {
			time.Sleep(time.Until(p.due))
			dst.Write(p.data) // after an error, the other direction closes src
		}
	}()
	for {
		data := make([]byte, 32<<10)
		n, err := src.Read(data)
		if err != nil {
			return
		}
		r.linkBytes.Add(int64(n))
		packets <- packet{data[:n], time.Now().Add(linkDelay)}
	}
}

func (r *twoRegions) openResolver(ctx context.Context, name string) (*resolver.Resolver, error) {
	res, err := resolver.Open(ctx, resolver.Config{
		StateDir: filepath.Join(r.eu.data, name), Services: []string{"web"}, Servers: []string{r.eu.api}, IdentityDir: filepath.Join(r.eu.data, "caller"),
	})
	if err != nil {
		return nil, err
	}
	return res, res.Await(ctx, "web")
}

// startLoad starts a gateway client, a resolver and Envoy.
func (r *twoRegions) startLoad(ctx context.Context, b *bench, cleanup *cleanups) error {
	listen, err := freeAddress()
	if err != nil {
		return err
	}
	config, err := r.eu.runCLI(ctx, "discovery", "bootstrap", "envoy", "--xds", r.xds, "--listen", listen, "--service", "web")
	if err != nil {
		return err
	}
	envoy, err := b.startEnvoy(ctx, config, listen)
	if err != nil {
		return err
	}
	cleanup.add(envoy.kill)
	res, err := r.openResolver(ctx, "load")
	if err != nil {
		return err
	}
	cleanup.add(func() { res.Close() })
	loadCtx, cancel := context.WithCancel(ctx)
	cleanup.add(cancel)
	r.clients = []*regionClient{{}, {}, {}}
	go r.clients[0].run(loadCtx, &http.Transport{}, r.eu.gateway, "web.localhost")
	go r.clients[1].run(loadCtx, httpresolver.New(res), "web", "web")
	go r.clients[2].run(loadCtx, &http.Transport{}, listen, "web")
	return sleep(ctx, 2*time.Second)
}
