package main

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// Targets for a run of a million tasks.
const (
	maxRunAcceptance = time.Second
	maxRunGrowthKiB  = 50 << 10
)

// benchLargeRun starts a run of a million tasks in a new cluster, and lets it execute for a while.
func benchLargeRun(ctx context.Context, b *bench) (*section, error) {
	window := 10 * b.sampleDuration
	var accepted, grown []float64
	for range b.runs {
		took, kib, err := b.measureLargeRun(ctx, window)
		if err != nil {
			return nil, err
		}
		accepted, grown = append(accepted, millis(took)), append(grown, float64(kib)/1024)
	}
	t := newTargetTable()
	t.addResult("time to accept the run", formatMedianRange(accepted, "%.0f ms"),
		"≤ "+formatMillis(maxRunAcceptance), slices.Max(accepted) <= millis(maxRunAcceptance))
	t.addResult("peak growth of anonymous memory", formatMedianRange(grown, "%.1f MiB"),
		fmt.Sprintf("≤ %d MiB", maxRunGrowthKiB>>10), slices.Max(grown) <= maxRunGrowthKiB>>10)
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf("The time is that of the command `fairlead job run`. "+
		"Memory is RssAnon of `fairlead control`, with the host in another process, during the run's first %s at the default parallelism.", window)}}, nil
}

var someTasksSucceeded = regexp.MustCompile(`"succeeded": [1-9]`)

func (b *bench) measureLargeRun(ctx context.Context, window time.Duration) (accepted time.Duration, grownKiB int64, _ error) {
	c, err := b.startFleet(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer c.close()
	if _, err := c.runCLI(ctx, "job", "deploy", "large", "--tasks", "1000000", "--", "true"); err != nil {
		return 0, 0, err
	}
	before, err := memoryKiB(c.pid(), "RssAnon")
	if err != nil {
		return 0, 0, err
	}
	start := time.Now()
	if _, err := c.runCLI(ctx, b.withFlag(flagJobNoWait, "job", "run", "large")...); err != nil {
		return 0, 0, err
	}
	for accepted = time.Since(start); time.Since(start) < window; {
		now, err := memoryKiB(c.pid(), "RssAnon")
		if err = cmp.Or(err, sleep(ctx, 50*time.Millisecond)); err != nil {
			return 0, 0, err
		}
		grownKiB = max(grownKiB, now-before)
	}
	status, err := c.runCLI(ctx, "status", "large", "-o", "json")
	if err != nil || !someTasksSucceeded.MatchString(status) {
		return 0, 0, cmp.Or(err, fmt.Errorf("no task succeeded within %s:\n%s", window, status))
	}
	_, err = c.runCLI(ctx, "delete", "large")
	return accepted, grownKiB, err
}
