package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

// consoleResult is the output of console.js. Times are in milliseconds.
type consoleResult struct {
	AssetBytes, Services, Instances int
	Overview, Service               []float64
	cores                           float64 // of the leader, for ten open consoles
}

// measureConsole opens the web console in the region's steady state. Its failure does not end the run, which
// needs no browser otherwise.
func (r *regionRun) measureConsole(ctx context.Context) error {
	r.setLoad(steadyChanges)
	if err := r.browseConsole(ctx, &r.result.console); err != nil {
		r.logf("cannot measure the console: %v", err)
	}
	r.logf("console: %+v", r.result.console)
	return ctx.Err()
}

func (r *regionRun) browseConsole(ctx context.Context, got *consoleResult) error {
	link, err := r.cluster.CLI(ctx, "cluster", "console", "--print-url")
	if err != nil {
		return err
	}
	leader, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	browser := exec.CommandContext(ctx, "browser-node", "console.js", strings.TrimSpace(link), strconv.Itoa(r.runs))
	browser.Stderr = os.Stderr
	// Creating the pipes fails only without free file descriptors, and Start then fails too.
	stdin, _ := browser.StdinPipe()
	stdout, _ := browser.StdoutPipe()
	if err := browser.Start(); err != nil {
		return err
	}
	defer browser.Wait()
	defer stdin.Close()
	if err := json.NewDecoder(stdout).Decode(got); err != nil {
		return fmt.Errorf("console.js: %w", err)
	}
	got.cores, err = r.consoleCores(ctx, leader, r.period(90*time.Second))
	return err
}

// addTo adds the rows of a table of targets. busyMark is that of the steady state.
func (c consoleResult) addTo(t *table, busyMark string) {
	page := func(label string, times []float64) {
		result, met := "not measured", false
		if slices.Sort(times); len(times) > 0 {
			middle := times[len(times)/2]
			result, met = fmt.Sprintf("%.0f ms (%.0f to %.0f)%s", middle, times[0], times[len(times)-1], busyMark), middle <= 1000
		}
		t.addResult("console: "+label, result, "≤ 1 s", met)
	}
	page(fmt.Sprintf("overview of %d services", c.Services), c.Overview)
	page(fmt.Sprintf("service of %d instances", c.Instances), c.Service)
	t.addResult("console: assets, compressed", fmt.Sprintf("%d KiB", c.AssetBytes>>10), "≤ 500 KiB", c.AssetBytes > 0 && c.AssetBytes <= 500<<10)
	t.addResult("console: leader's CPU for ten open ones", fmt.Sprintf("%.3f cores", c.cores), "≤ 0.050 cores", c.cores > 0 && c.cores <= 0.05)
}

const consoleNote = "A console page's time runs from its navigation in a new tab of Chromium, which shares the CPUs, until the first frame " +
	"with all of its data. The median and the range are shown. Five of the open consoles show the overview, and five the largest service. " +
	"Their cost is the console's handlers in the leader's CPU profile. It excludes background garbage collection and the shards' work."

// consoleCores profiles the leader, because the consoles cost less than its own load varies.
func (r *regionRun) consoleCores(ctx context.Context, leader *clustertest.Process, d time.Duration) (float64, error) {
	profile, err := leader.Get(ctx, fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", d.Seconds()))
	if err != nil {
		return 0, err
	}
	r.saveFile("console.pprof", profile)
	file := r.dir + "/console.pprof"
	if err := os.WriteFile(file, profile, 0o644); err != nil {
		return 0, err
	}
	const handler = "console.(*Server).ServeHTTP"
	top, err := exec.CommandContext(ctx, "go", "tool", "pprof", "-top", "-cum", "-unit=ms", "-nodefraction=0", file).Output()
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(top)) {
		if fields := strings.Fields(line); strings.Contains(line, handler) { // flat, flat%, sum%, cum, cum%, name
			used, err := time.ParseDuration(fields[3])
			return used.Seconds() / d.Seconds(), err
		}
	}
	return 0, fmt.Errorf("the leader's profile has no samples in %s", handler)
}
