package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// The benchmark times this many deploys. Each must wait minReady (the default --min-ready) for its
// instance to stay healthy, and should take at most maxDeployOverhead longer than that.
const (
	minReady          = 3 * time.Second
	maxDeployOverhead = 300 * time.Millisecond
	deploys           = 11
)

// benchDeploy measures the wall-clock time of successive `fairlead deploy` commands.
func benchDeploy(ctx context.Context, b *bench) (*section, error) {
	program, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	p, err := b.up(ctx)
	if err != nil {
		return nil, err
	}
	defer p.close()
	var overhead []float64
	elapsed := stepTimes{}
	for n := range deploys {
		startedAt := time.Now()
		if _, err := p.deploy(ctx, program, n); err != nil {
			return nil, err
		}
		overhead = append(overhead, float64(time.Since(startedAt)-minReady)/float64(time.Millisecond))
		if err := elapsed.read(ctx, p, n+1); err != nil {
			return nil, err
		}
	}
	t := newTargetTable()
	t.addResult("deploy time excluding the 3 s readiness period, median of 11", fmt.Sprintf("%.0f ms", median(overhead)), "≤ "+formatMillis(maxDeployOverhead), median(overhead) <= float64(maxDeployOverhead.Milliseconds()))
	t.addResult("slowest deploy", fmt.Sprintf("%.0f ms", slices.Max(overhead)), "≤ "+formatMillis(maxDeployOverhead), slices.Max(overhead) <= float64(maxDeployOverhead.Milliseconds()))
	return &section{tables: []table{t, elapsed.table()}, notes: []string{
		"Wall-clock time of the command. The first deploy uploads the executable (2 MB) and creates the service; the others create a revision.",
	}}, nil
}
