package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const firstRunMethod = "Each is measured once, with an empty build cache and the modules already downloaded."

// benchFirstRun measures what a new user waits for: `make build`, and then the rest of `make demo`.
func benchFirstRun(ctx context.Context, b *bench) (*section, error) {
	if _, err := runCommand(ctx, b.source, "go", "mod", "download"); err != nil {
		return nil, err
	}
	if err := os.RemoveAll(filepath.Join(b.source, "bin", "fairlead")); err != nil { // otherwise it is not linked again
		return nil, err
	}
	run := func(target string) (elapsed, cpu time.Duration, err error) {
		start, cpuBefore := time.Now(), exitedChildrenCPU()
		_, err = runCommand(ctx, b.source, "env", "GOCACHE="+filepath.Join(b.dir, "cache"), "DEMO_EXIT=1", "make", target)
		return time.Since(start), exitedChildrenCPU() - cpuBefore, err
	}
	build, buildCPU, err := run("build")
	if err != nil {
		return nil, err
	}
	demo, _, err := run("demo")
	if err != nil {
		return nil, err
	}
	t := table{head: []string{"step", "measured"}}
	t.addRow("`make build`, elapsed", fmt.Sprintf("%.0f s", build.Seconds()))
	t.addRow("`make build`, CPU time", fmt.Sprintf("%.0f s", buildCPU.Seconds()))
	t.addRow("the rest of `make demo`, to the console's link", fmt.Sprintf("%.0f s", demo.Seconds()))
	return &section{tables: []table{t}, notes: []string{firstRunMethod}}, nil
}

// exitedChildrenCPU returns the CPU time of all descendants that have been waited for.
func exitedChildrenCPU() time.Duration {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage) // fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
