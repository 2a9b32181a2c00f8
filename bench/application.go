package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
)

// Targets for an application that is built on the user's machine.
const (
	maxChangeKiB      = 1024
	maxChangeOverhead = 2 * time.Second
	maxExecTime       = 300 * time.Millisecond
)

// timedBuilder runs the builder beside its own directory, and records how long a build takes.
const timedBuilder = `#!/bin/bash
start=$(date +%s%N)
"${0%/*/*}/buildah" "$@" || exit
[ "$1" != build ] || echo "$(($(date +%s%N) - start))ns" >"$0.time"
`

var (
	uploadedSize = regexp.MustCompile(`Uploaded ([\d.]+) (B|KiB|MiB)`)
	programStep  = regexp.MustCompile(`(?m)^(?:release|ready) +ok +([\d.]+) (m?s)`)
)

// benchApplication deploys one-line changes to Wagtail, and opens a shell in it. It needs root.
func benchApplication(ctx context.Context, b *bench) (*section, error) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	app, builder := filepath.Join(b.dir, "wagtail"), filepath.Join(b.dir, "timed", "buildah")
	if _, err := runCommand(ctx, "..", "scripts/stage-app.sh", "e2e/testdata/wagtail", b.dir, server.Listener.Addr().String()); err != nil {
		return nil, err
	}
	if err := os.Mkdir(filepath.Dir(builder), 0o755); err != nil {
		return nil, err
	}
	if err := os.WriteFile(builder, []byte(timedBuilder), 0o755); err != nil {
		return nil, err
	}
	c, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer c.close()
	run := func(args ...string) (string, error) {
		env := append(c.env(), "FAIRLEAD_BUILDER="+builder, "XDG_CACHE_HOME="+filepath.Join(b.dir, "cache"))
		return runCommand(ctx, app, "sh", slices.Concat([]string{"-c", `exec env "$@" 2>&1`, "sh"}, env, []string{c.program}, args)...)
	}
	started := time.Now()
	if _, err := run("apply", "-f", "compose.yaml"); err != nil {
		return nil, err
	}
	firstDeploy := time.Since(started)
	defer func() { _, _ = run("delete", "--app", "cms") }()

	var sizes []float64
	change := func() (time.Duration, error) {
		if err := os.WriteFile(filepath.Join(app, "version.py"), fmt.Appendln(nil, "VERSION =", len(sizes)), 0o644); err != nil {
			return 0, err
		}
		started := time.Now()
		out, err := run("deploy", "cms-web", "--build", ".", "--only")
		if err != nil {
			return 0, err
		}
		elapsed := time.Since(started)
		own, kib, err := applicationCosts(out, builder+".time")
		sizes = append(sizes, kib)
		return elapsed - own, err
	}
	shell := func(command ...string) func() (time.Duration, error) {
		return func() (time.Duration, error) {
			started := time.Now()
			_, err := run(append(command, "--", "sh", "-c", "exit")...)
			return time.Since(started), err
		}
	}
	t, err := compareTimings(b.runs, []timing{
		{"`exec` of a shell with a terminal, until it has exited", maxExecTime, shell("exec", "cms-web", "--tty")},
		{"`run` of the same shell", 0, shell("run", "cms-web", "--tty")},
	})
	if err != nil {
		return nil, err
	}
	// Stopping earlier revisions would disturb the shells, so the changes come last.
	changes, err := compareTimings(b.runs, []timing{{"one-line change, beyond its build, release command and readiness", maxChangeOverhead, change}})
	if err != nil {
		return nil, err
	}
	t.rows = append(t.rows, changes.rows...)
	t.addResult("upload for that change", formatMedianRange(sizes[1:], "%.0f KiB"), "< 1 MiB", median(sizes[1:]) < maxChangeKiB)
	t.addRow("first `apply`, with no image built or cached", fmt.Sprintf("%.0f s (one run)", firstDeploy.Seconds()), "", "")
	return &section{tables: []table{t}, notes: []string{
		"Wagtail, Celery, PostgreSQL and Redis from one Compose file under `fairlead up`, built by Buildah. The change is " +
			"deployed to the web service alone. The CLI and the registry of the base images are on the same machine.",
	}}, nil
}

// applicationCosts returns the time that a deploy spent in the build, the release command and waiting for
// readiness, and the KiB that it uploaded.
func applicationCosts(output, buildTimeFile string) (own time.Duration, kib float64, _ error) {
	text, _ := os.ReadFile(buildTimeFile)
	own, err := time.ParseDuration(strings.TrimSpace(string(text)))
	steps, size := programStep.FindAllStringSubmatch(output, -1), uploadedSize.FindStringSubmatch(output)
	if err != nil || len(steps) != 2 || size == nil {
		return 0, 0, fmt.Errorf("cannot find the build time, both steps and the upload in: %s", output)
	}
	for _, step := range steps {
		d, _ := time.ParseDuration(step[1] + step[2]) // the pattern matches only durations
		own += d
	}
	kib, _ = strconv.ParseFloat(size[1], 64)
	return own, kib * map[string]float64{"B": 1.0 / 1024, "KiB": 1, "MiB": 1024}[size[2]], nil
}
