package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"
)

// Targets for a host with many instances.
const (
	maxStopCPU     = 4 * time.Second
	maxIdlePercent = 3 // of one core
	maxShimMiB     = 4
)

// densityBench measures the cost of supervising many instances.
type densityBench struct {
	backend             string // path of the executable
	instances, services int    // how many to stop, and how many to leave idle
	settle, window      time.Duration
	results             table
}

func benchDensity(ctx context.Context, b *bench) (*section, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	d := &densityBench{
		backend: backend, results: newTargetTable(),
		instances: 400, services: 150, settle: 75 * time.Second, window: time.Minute,
	}
	if b.quick {
		d.instances, d.services, d.settle, d.window = 20, 10, 5*time.Second, 5*time.Second
	}
	for _, measure := range []func(context.Context, *cluster) error{d.measureStop, d.measureIdle} {
		c, err := b.startCluster(ctx)
		if err != nil {
			return nil, err
		}
		err = measure(ctx, c)
		c.close()
		if err != nil {
			return nil, err
		}
	}
	return &section{tables: []table{d.results}, notes: []string{fmt.Sprintf(
		"Stopping is `fairlead delete` of one service. Its CPU time covers `fairlead up`, the shims and "+
			"the instances themselves. Idle CPU covers `fairlead up` and the shims for %s, starting %s "+
			"after the last deploy. Private memory is Private_Clean plus Private_Dirty.",
		d.window, d.settle)}}, nil
}

func (d *densityBench) measureStop(ctx context.Context, c *cluster) error {
	_, err := c.runCLI(ctx, "deploy", "bench", "--instances", fmt.Sprint(d.instances), "--", d.backend)
	if err != nil {
		return err
	}
	if err := sleep(ctx, minReady); err != nil { // let the work that follows a deploy finish
		return err
	}
	before, err := c.awaitShims(ctx, d.instances)
	if err != nil {
		return err
	}
	if _, err := c.runCLI(ctx, "delete", "bench"); err != nil {
		return err
	}
	after, err := c.awaitShims(ctx, 0)
	if err != nil {
		return err
	}
	total := after.treeCPU(c.pid()) - before.treeCPU(c.pid())
	own := after.cpu(c.pid()) - before.cpu(c.pid())
	d.results.addResult(fmt.Sprintf("CPU time to stop %d instances", d.instances),
		fmt.Sprintf("%.2f s (`up` %.2f s), in %.1f s",
			total.Seconds(), own.Seconds(), after.at.Sub(before.at).Seconds()),
		fmt.Sprintf("≤ %.0f s", maxStopCPU.Seconds()), total <= maxStopCPU)
	return nil
}

func (d *densityBench) measureIdle(ctx context.Context, c *cluster) error {
	if err := d.deployServices(ctx, c); err != nil {
		return err
	}
	if err := sleep(ctx, d.settle); err != nil {
		return err
	}
	before, err := c.awaitShims(ctx, d.services)
	if err != nil {
		return err
	}
	if err := sleep(ctx, d.window); err != nil {
		return err
	}
	after, err := c.awaitShims(ctx, d.services)
	if err != nil {
		return err
	}
	percent := func(pids ...int) float64 {
		return 100 * float64(after.cpu(pids...)-before.cpu(pids...)) / float64(after.at.Sub(before.at))
	}
	shims := after.shims(c.pid())
	total := percent(c.pid()) + percent(shims...)
	d.results.addResult(fmt.Sprintf("CPU use of %d idle services", d.services),
		fmt.Sprintf("%.2f%% (shims %.2f%%)", total, percent(shims...)),
		fmt.Sprintf("≤ %d%% of a core", maxIdlePercent), total <= maxIdlePercent)
	return d.measureMemory(shims)
}

func (d *densityBench) deployServices(ctx context.Context, c *cluster) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(16) // a deploy mostly waits for readiness
	for i := range d.services {
		g.Go(func() error {
			_, err := c.runCLI(ctx, "deploy", fmt.Sprint("idle-", i), "--", d.backend)
			return err
		})
	}
	return g.Wait()
}

func (d *densityBench) measureMemory(shims []int) error {
	var mib []float64
	for _, pid := range shims {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return err
		}
		memory, err := p.ProcSMapsRollup()
		if err != nil {
			return err
		}
		mib = append(mib, float64(memory.PrivateClean+memory.PrivateDirty)/(1<<20))
	}
	d.results.addResult("private memory of a shim", formatMedianRange(mib, "%.1f MiB"),
		fmt.Sprintf("≤ %d MiB", maxShimMiB), slices.Max(mib) <= maxShimMiB)
	return nil
}

// awaitShims waits up to a minute until the cluster has exactly n shims, and returns a new snapshot.
func (c *cluster) awaitShims(ctx context.Context, n int) (*processTable, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		t, err := readProcessTable()
		if err != nil {
			return nil, err
		}
		running := len(t.shims(c.pid()))
		if running == n {
			return readProcessTable() // t may lack the CPU time of shims that exited while it was read
		}
		if err := sleep(ctx, 200*time.Millisecond); err != nil {
			return nil, fmt.Errorf("%d shims are running, want %d: %w", running, n, err)
		}
	}
}
