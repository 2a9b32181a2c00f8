package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// maxRevocation is the target for closing a revoked token's streams.
const maxRevocation = 2 * time.Second

// benchRevoke revokes tokens that are following a service's logs.
func benchRevoke(ctx context.Context, b *bench) (*section, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	c, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer c.close()
	// The line shows when a stream is connected.
	if _, err := c.runCLI(ctx, "deploy", "bench", "--", "sh", "-c", "echo started; exec "+backend); err != nil {
		return nil, err
	}
	n, streams := 30, 10
	if b.quick {
		n = 3
	}
	var elapsed []time.Duration
	for i := range n {
		d, err := revokeStreams(ctx, c, fmt.Sprintf("user-%d", i), streams)
		if err != nil {
			return nil, err
		}
		elapsed = append(elapsed, d)
	}
	t := newTargetTable()
	slowest := slices.Max(elapsed)
	t.addRow(fmt.Sprintf("revocation to the last of %d closed streams, median of %d", streams, n), formatMillis(median(elapsed)), "", "")
	t.addResult("revocation to the last closed stream, maximum", formatMillis(slowest), "≤ "+formatMillis(maxRevocation), slowest <= maxRevocation)
	return &section{tables: []table{t}, notes: []string{
		"Measured from the start of `fairlead auth token revoke` until every `fairlead logs -f` with that token has exited. There is one replica, and the store is SQLite.",
	}}, nil
}

// revokeStreams creates a user, opens its streams and returns how long revoking takes to close them.
func revokeStreams(ctx context.Context, c *cluster, user string, streams int) (time.Duration, error) {
	token, err := c.runCLI(ctx, "auth", "add-user", user, "--role", "viewer", "--quiet")
	if err != nil {
		return 0, err
	}
	token = strings.TrimSpace(token)
	var followers []*process
	for range streams {
		p, err := startProcess([]string{"FAIRLEAD_API=https://" + c.api, "FAIRLEAD_TOKEN=" + token}, c.program, "logs", "-f", "bench")
		if err != nil {
			return 0, err
		}
		defer p.stop()
		if err := p.await(ctx, "the first log line", func() bool { return strings.Contains(p.out.String(), "started") }); err != nil {
			return 0, err
		}
		followers = append(followers, p)
	}
	startedAt := time.Now()
	if _, err := c.runCLI(ctx, "auth", "token", "revoke", user, token); err != nil {
		return 0, err
	}
	for _, p := range followers {
		select {
		case <-p.done:
		case <-time.After(30 * time.Second):
		}
		if !strings.Contains(p.out.String(), "was revoked") {
			return 0, fmt.Errorf("a stream was not closed by the revocation:\n%s", p.out.String())
		}
	}
	return time.Since(startedAt), nil
}
