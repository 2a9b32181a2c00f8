package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

// Targets for startup time and idle memory.
const (
	maxStartup = 1500 * time.Millisecond
	maxIdleKiB = 40 << 10
	idleFor    = 10 * time.Second
)

// benchUp measures the idle memory of `fairlead up`, and its startup time with an empty data
// directory. The first run, which loads the binary from disk, is included.
func benchUp(ctx context.Context, b *bench) (*section, error) {
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	var elapsed []float64
	for range b.runs {
		startedAt := time.Now()
		p, err := b.startCluster(ctx)
		if err != nil {
			return nil, err
		}
		elapsed = append(elapsed, float64(time.Since(startedAt))/float64(time.Millisecond))
		p.close()
	}
	s := newTargetTable()
	s.addResult("startup to first gateway response", formatMedianRange(elapsed, "%.0f ms"), "≤ "+formatMillis(maxStartup), median(elapsed) <= float64(maxStartup.Milliseconds()))
	if err := b.measureIdle(ctx, &s); err != nil {
		return nil, err
	}
	info, err := os.Stat(program)
	if err != nil {
		return nil, err
	}
	return &section{tables: []table{s}, notes: []string{fmt.Sprintf(
		"Memory is RssAnon of the `fairlead up` process after %s idle. The binary is %.1f MiB.", idleFor, float64(info.Size())/(1<<20))}}, nil
}

// measureIdle adds an idle cluster's memory use to t, before and after deploying one service.
func (b *bench) measureIdle(ctx context.Context, t *table) error {
	p, err := b.startCluster(ctx)
	if err != nil {
		return err
	}
	defer p.close()
	if err := p.recordMemory(ctx, t, "anonymous memory, idle, nothing deployed"); err != nil {
		return err
	}
	program, err := b.buildBackend(ctx)
	if err != nil {
		return err
	}
	if _, err := p.deploy(ctx, program, 1); err != nil {
		return err
	}
	return p.recordMemory(ctx, t, "anonymous memory, idle, one service deployed")
}

// recordMemory lets the cluster idle, then adds its memory use to t as a labeled row.
func (c *cluster) recordMemory(ctx context.Context, t *table, label string) error {
	if err := sleep(ctx, idleFor); err != nil {
		return err
	}
	kib, err := memoryKiB(c.pid(), "RssAnon")
	if err != nil {
		return err
	}
	t.addResult(label, fmt.Sprintf("%.1f MiB", float64(kib)/1024), fmt.Sprintf("≤ %d MiB", maxIdleKiB>>10), kib <= maxIdleKiB)
	return nil
}
