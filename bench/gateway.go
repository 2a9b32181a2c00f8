package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"
)

// gatewayTarget is what the gateway's results must be, divided by a peer's. Zero means that there is no target.
type gatewayTarget struct{ minRate, maxP99 float64 }

// gatewayTargets is keyed by protocol and peer.
var gatewayTargets = map[[2]string]gatewayTarget{
	{"http1", "envoy"}: {minRate: 2}, {"http2", "envoy"}: {minRate: 1.3}, {"grpc", "envoy"}: {minRate: 1.3},
	{"download", "haproxy"}: {minRate: 1}, {"upload", "haproxy"}: {minRate: 1}, {"paced", "envoy"}: {maxP99: 1},
}

// A sample is retried if unrelated processes used more than maxNoise of the machine's CPU.
const (
	maxNoise    = 0.10
	maxAttempts = 4
)

const profileDuration = 10 * time.Second

// gatewayLoads lists the loads of each protocol, the heaviest last.
var gatewayLoads = map[string][]load{
	"http1":    {{"http1", 1, 1, 0}, {"http1", 32, 1, 0}, {"http1", 256, 1, 0}},
	"http2":    {{"http2", 4, 8, 0}, {"http2", 16, 16, 0}},
	"grpc":     {{"grpc", 4, 8, 0}, {"grpc", 16, 16, 0}},
	"download": {{"download", 8, 1, 100_000}, {"download", 4, 1, 10_000_000}},
	"upload":   {{"upload", 8, 1, 100_000}, {"upload", 4, 1, 10_000_000}},
	"paced":    {{"paced", 50, 1, 0}},
}

// proxyComparison holds the proxies that the gateway benchmark compares, and their measurements.
type proxyComparison struct {
	bench    *bench
	proxies  []*proxy
	loads    []load
	samples  map[series][]sample      // one per round
	idle     map[string]float64       // bytes for each idle connection, by proxy
	recovery map[string]time.Duration // see measureRecovery; by proxy, for those that limit the backend
	retries  int                      // remaining for the whole benchmark
}

// series identifies the samples of one proxy under one load.
type series struct {
	proxy string
	load  load
}

// sample is one load run against one proxy.
type sample struct {
	loadResult
	cpu   time.Duration // used by the proxy
	noise float64       // fraction of the machine's CPU time used by unrelated processes
}

func benchGateway(ctx context.Context, b *bench) (*section, error) {
	bed, err := b.newTestbed(ctx)
	if err != nil {
		return nil, err
	}
	defer bed.close()
	c := &proxyComparison{bench: b, samples: map[series][]sample{}, idle: map[string]float64{}, recovery: map[string]time.Duration{}}
	for _, protocol := range b.protocols {
		c.loads = append(c.loads, gatewayLoads[protocol]...)
	}
	for _, name := range b.proxies {
		p, err := bed.startProxy(ctx, name)
		if err != nil {
			return nil, fmt.Errorf("cannot start %s: %w", name, err)
		}
		if err := c.measureProtection(ctx, p); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		if err := c.warmUp(ctx, p); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		c.proxies = append(c.proxies, p)
	}
	if err := c.runRounds(ctx); err != nil {
		return nil, err
	}
	return c.report(), nil
}

// warmUp applies the heaviest load of each protocol to p. Profiles are also taken here, so that their
// overhead does not affect the samples.
func (c *proxyComparison) warmUp(ctx context.Context, p *proxy) error {
	for _, protocol := range c.bench.protocols {
		var g errgroup.Group
		loads, d := gatewayLoads[protocol], time.Second
		if c.bench.profileDir != "" && p.ops != "" {
			d = profileDuration
			file := filepath.Join(c.bench.profileDir, protocol+".pprof")
			g.Go(func() error { return saveCPUProfile(p.ops, file) })
		}
		g.Go(func() error {
			_, err := loads[len(loads)-1].run(ctx, c.bench.dir, p, d)
			return err
		})
		if err := g.Wait(); err != nil {
			return err
		}
	}
	return nil
}

func saveCPUProfile(address, file string) error {
	url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", address, profileDuration.Seconds())
	resp, err := http.Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("cannot fetch a CPU profile: %s", resp.Status)
	}
	profile, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return os.WriteFile(file, profile, 0o644)
}

// runRounds samples every proxy under every load in each round, rotating their order.
func (c *proxyComparison) runRounds(ctx context.Context) error {
	c.retries = c.bench.runs * len(c.loads) * len(c.proxies) / 4 // at most a quarter more time
	for round := range c.bench.runs {
		fmt.Printf("round %d of %d\n", round+1, c.bench.runs)
		for _, l := range c.loads {
			for i := range c.proxies {
				p := c.proxies[(i+round)%len(c.proxies)]
				if err := c.recordSample(ctx, p, l); err != nil {
					return fmt.Errorf("%s, %s: %w", p.name, l, err)
				}
			}
		}
	}
	return nil
}

// recordSample measures p under load. It repeats the run if unrelated processes used too much CPU,
// and records the least disturbed one.
func (c *proxyComparison) recordSample(ctx context.Context, p *proxy, l load) error {
	best, err := c.measure(ctx, p, l)
	if err != nil {
		return err
	}
	for try := 1; try < maxAttempts && best.noise > maxNoise && c.retries > 0; try++ {
		c.retries--
		s, err := c.measure(ctx, p, l)
		if err != nil {
			return err
		}
		if s.noise < best.noise {
			best = s
		}
	}
	key := series{p.name, l}
	c.samples[key] = append(c.samples[key], best)
	return nil
}

func (c *proxyComparison) measure(ctx context.Context, p *proxy, l load) (sample, error) {
	before, err := readProcessTable()
	if err != nil {
		return sample{}, err
	}
	r, err := l.run(ctx, c.bench.dir, p, c.bench.sampleDuration)
	if err != nil {
		return sample{}, err
	}
	if r.errors >= r.requests {
		return sample{}, fmt.Errorf("%d errors in %d requests", r.errors, r.requests)
	}
	after, err := readProcessTable()
	if err != nil {
		return sample{}, err
	}
	ours := after.treeCPU(os.Getpid()) - before.treeCPU(os.Getpid())
	unrelated := max(0, after.machineCPU-before.machineCPU-ours)
	return sample{
		loadResult: r,
		cpu:        after.cpu(p.pid()) - before.cpu(p.pid()),
		noise:      unrelated.Seconds() / after.at.Sub(before.at).Seconds() / float64(runtime.NumCPU()),
	}, nil
}
