package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"
)

// cluster is a `fairlead up` process with its own data directory.
type cluster struct {
	*process
	program, data                 string // paths of the fairlead binary and the data directory
	api, gateway, ops, hostListen string // listen addresses; ops serves metrics and readiness
}

// startCluster runs `fairlead up` with additional flags and waits until its gateway responds.
func (b *bench) startCluster(ctx context.Context, flags ...string) (*cluster, error) {
	return b.startClusterWith(ctx, nil, flags...)
}

// startClusterWith is like startCluster, but puts prefix before the command.
func (b *bench) startClusterWith(ctx context.Context, prefix []string, flags ...string) (*cluster, error) {
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	free, err := freeAddresses(4)
	if err != nil {
		return nil, err
	}
	p := &cluster{program: program, api: free[0], gateway: free[1], ops: free[2], hostListen: free[3]}
	if p.data, err = os.MkdirTemp(b.dir, "data"); err != nil {
		return nil, err
	}
	args := b.withFlag(flagNoIsolate,
		"up", "--data", p.data, "--api", p.api, "--gateway", p.gateway, "--ops", p.ops, "--pprof", "--host-listen", p.hostListen)
	args = slices.Concat(prefix, []string{program}, args, flags)
	p.process, err = startProcess(p.env(), args[0], args[1:]...)
	if err != nil {
		return nil, err
	}
	if err := p.awaitServing(ctx); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (c *cluster) env() []string {
	return []string{"FAIRLEAD_DATA=" + c.data, "FAIRLEAD_TOKEN=", "NO_COLOR=1"}
}

func (c *cluster) awaitServing(ctx context.Context) error {
	err := c.await(ctx, "the startup banner", func() bool { return strings.Contains(c.out.String(), "fairlead is up") })
	if err != nil {
		return err
	}
	return c.await(ctx, "the gateway to respond", func() bool {
		resp, err := http.Get("http://" + c.gateway + "/")
		if err != nil {
			return false
		}
		resp.Body.Close()
		return true
	})
}

func (c *cluster) close() {
	c.stop()
	os.RemoveAll(c.data) // best effort; the parent is removed on exit
}

// runCLI runs a CLI command against the cluster and returns its output.
func (c *cluster) runCLI(ctx context.Context, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	return runCommand(ctx, c.data, "env", append(append(c.env(), c.program), args...)...)
}

// deploy deploys the executable at backendPath as service "bench" and returns the command's output.
// Changing variant forces a new revision.
func (c *cluster) deploy(ctx context.Context, backendPath string, variant int) (string, error) {
	return c.runCLI(ctx, "deploy", "bench", "--env", fmt.Sprintf("N=%d", variant), "--concurrency", "1024", "--", backendPath)
}

// buildBackend builds the HTTP backend, statically linked, and returns its path.
func (b *bench) buildBackend(ctx context.Context) (string, error) {
	return b.build(ctx, ".", "./backend", "-tags=netgo")
}
