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
}

// benchConsole opens the web console of the largest region of -sizes, in its steady state.
func benchConsole(ctx context.Context, b *bench) (s *section, _ error) {
	spec := b.regionSizes[len(b.regionSizes)-1]
	result, err := b.runRegion(ctx, spec, func(r *regionRun, ctx context.Context) (err error) {
		s, err = r.measureConsole(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	s.flags = "-sizes " + spec.String()
	s.notes = append(s.notes, fmt.Sprintf("The region has %s. Chromium shares the CPUs with it and with its load generator.", result.size))
	return s, nil
}

func (r *regionRun) measureConsole(ctx context.Context) (*section, error) {
	r.setLoad(steadyChanges)
	if err := sleep(ctx, r.period(45*time.Second)); err != nil { // warm up
		return nil, err
	}
	link, err := r.cluster.CLI(ctx, "cluster", "console", "--print-url")
	if err != nil {
		return nil, err
	}
	browser := exec.CommandContext(ctx, "browser-node", "console.js", strings.TrimSpace(link), strconv.Itoa(r.runs))
	browser.Stderr = os.Stderr
	// Creating the pipes fails only without free file descriptors, and Start then fails too.
	stdin, _ := browser.StdinPipe()
	stdout, _ := browser.StdoutPipe()
	if err := browser.Start(); err != nil {
		return nil, err
	}
	defer browser.Wait()
	defer stdin.Close()
	var got consoleResult
	if err := json.NewDecoder(stdout).Decode(&got); err != nil {
		return nil, fmt.Errorf("console.js: %w", err)
	}
	leader, err := r.cluster.Leader(ctx)
	if err != nil {
		return nil, err
	}
	cores, err := r.consoleCores(ctx, leader, r.period(3*time.Minute))
	if err != nil {
		return nil, err
	}
	row := func(name, result, target string, met bool) []string {
		if !met {
			result = "**" + result + " (missed)**"
		}
		return []string{name, result, target}
	}
	page := func(name string, times []float64) []string {
		slices.Sort(times)
		middle := times[len(times)/2]
		return row(name, fmt.Sprintf("%.0f ms (%.0f to %.0f)", middle, times[0], times[len(times)-1]), "1 s", middle <= 1000)
	}
	return &section{tables: []table{{head: []string{"Measure", "Result", "Target"}, rows: [][]string{
		page(fmt.Sprintf("Overview of %d services", got.Services), got.Overview),
		page(fmt.Sprintf("Service of %d instances", got.Instances), got.Service),
		row("Assets, compressed", fmt.Sprintf("%d KiB", got.AssetBytes>>10), "500 KiB", got.AssetBytes <= 500<<10),
		row("Ten open consoles", fmt.Sprintf("%.1f%% of a core", 100*cores), "5%", cores <= 0.05),
	}}}, notes: []string{
		"A page's time runs from its navigation in a new tab until the first frame with all of its data. The median and the range are shown.",
		"Five of the open consoles show the overview, and five the largest service. Their cost is the console's handlers in the leader's CPU profile. It excludes background garbage collection.",
	}}, nil
}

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
