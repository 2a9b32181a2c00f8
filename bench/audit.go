package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

const (
	maxAuditOverhead = 0.10
	auditBaseline    = "31a60825" // the last commit without users and an audit log
)

// mutationTarget is a control plane, and a client that is connected to it over TLS.
type mutationTarget struct {
	*fleet
	http          *http.Client
	authorization string // empty to act as the operator
}

// Do implements connect.HTTPClient.
func (t *mutationTarget) Do(r *http.Request) (*http.Response, error) {
	if t.authorization != "" {
		r.Header.Set("Authorization", t.authorization)
	}
	return t.http.Do(r)
}

// auditedMutations make one commit each and start no further work, so they show the largest overhead.
var auditedMutations = []struct {
	name string
	call func(ctx context.Context, t *mutationTarget, i int) error
}{
	{"SetSecret", func(ctx context.Context, t *mutationTarget, i int) error {
		client := fairleadv1connect.NewSecretAPIServiceClient(t, "https://"+t.api)
		_, err := client.SetSecret(ctx, &pb.SetSecretRequest{Name: fmt.Sprint("bench-", i%20), Values: map[string][]byte{"key": fmt.Append(nil, i)}})
		return err
	}},
	{"PublishTasks", func(ctx context.Context, t *mutationTarget, i int) error {
		client := fairleadv1connect.NewQueueAPIServiceClient(t, "https://"+t.api)
		_, err := client.PublishTasks(ctx, &pb.PublishTasksRequest{Queue: "bench-queue", Payloads: []string{strconv.Itoa(i)}})
		return err
	}},
}

// benchAudit compares the latency and commits of mutations with those of a binary that has neither
// users nor an audit log.
func benchAudit(ctx context.Context, b *bench) (*section, error) {
	baseline, err := b.buildAuditBaseline(ctx)
	if err != nil {
		return nil, err
	}
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	var targets [2]*mutationTarget // the baseline, then the binary under test
	for i, path := range []string{baseline, program} {
		if targets[i], err = b.startMutationTarget(ctx, path, path == program); err != nil {
			return nil, err
		}
		defer targets[i].stop()
	}
	n := 3000
	if b.quick {
		n = 500
	}
	t := newTargetTable()
	for _, m := range auditedMutations {
		var latencies [2][]time.Duration
		var commits [2]int
		var cpu [2]time.Duration
		const warmUp = 20
		for i := -warmUp; i < n; i++ {
			for j := range targets {
				k := (i + j) & 1 // alternates the order
				if i == 0 {
					cpu[k], _ = processCPU(targets[k].pid()) // an error recurs below
					if commits[k], err = targets[k].commits(ctx); err != nil {
						return nil, err
					}
				}
				start := time.Now()
				if err := m.call(ctx, targets[k], i+warmUp); err != nil {
					return nil, err
				}
				latencies[k] = append(latencies[k], time.Since(start))
			}
		}
		for k, target := range targets {
			total, err := target.commits(ctx)
			if err != nil {
				return nil, err
			}
			used, err := processCPU(target.pid())
			if err != nil {
				return nil, err
			}
			commits[k], cpu[k] = total-commits[k], (used-cpu[k])/time.Duration(n)
		}
		before, after := percentile(latencies[0][warmUp:], 0.5), percentile(latencies[1][warmUp:], 0.5)
		overhead := float64(after)/float64(before) - 1
		t.addResult(m.name+", median latency", fmt.Sprintf("%.2f ms against %.2f ms (%+.1f%%)", millis(after), millis(before), 100*overhead), "≤ +10%", overhead <= maxAuditOverhead)
		t.addRow(m.name+", server CPU per call, with sealing", fmt.Sprintf("%.2f ms against %.2f ms", millis(cpu[1]), millis(cpu[0])), "", "")
		sealing := 2 * (n/1000 + 1)
		t.addResult(fmt.Sprintf("%s, commits for %d calls", m.name, n), fmt.Sprintf("%d against %d", commits[1], commits[0]), "none added to a call", commits[1] <= commits[0]+sealing)
	}
	return &section{tables: []table{t}, notes: []string{
		"One client alternates between two control planes on SQLite, over TLS: as a deployer with a scope and a token, and with the baseline's operator certificate. The baseline is built from commit " + auditBaseline + ". Sealing adds two background commits per 1,000 records.",
	}}, nil
}

// buildAuditBaseline builds the baseline from the repository's history, and returns its path.
func (b *bench) buildAuditBaseline(ctx context.Context) (string, error) {
	dir := filepath.Join(b.tools, "audit-baseline")
	baseline, err := checkOut(ctx, "..", auditBaseline, dir)
	if err != nil {
		return "", err
	}
	return baseline.buildFromSource(ctx, ".", "./cmd/fairlead")
}

func (b *bench) startMutationTarget(ctx context.Context, program string, asUser bool) (_ *mutationTarget, err error) {
	free, err := freeAddresses(2)
	if err != nil {
		return nil, err
	}
	t := &mutationTarget{fleet: &fleet{cluster: &cluster{program: program, api: free[0], ops: free[1]}}}
	if t.data, err = os.MkdirTemp(b.dir, "data"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil && t.process != nil {
			t.stop()
		}
	}()
	if err := t.startControl(ctx); err != nil {
		return nil, err
	}
	config, err := identity.OperatorTLS(t.data)
	if err != nil {
		return nil, err
	}
	createQueue := []string{"queue", "create", "bench-queue"} // the baseline's command
	if asUser {
		createQueue = []string{"set", "queue/bench-queue"}
		token, err := t.runCLI(ctx, "auth", "add-user", "bench-user", "--role", "deployer", "--service", "bench-*", "--quiet")
		if err != nil {
			return nil, err
		}
		t.authorization = "Bearer " + strings.TrimSpace(token)
	}
	t.http = &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	_, err = t.runCLI(ctx, createQueue...)
	return t, err
}

// commits returns the number of commits that the store has made.
func (t *mutationTarget) commits(ctx context.Context) (int, error) {
	out, err := runCommand(ctx, t.data, "sqlite3", "-readonly", filepath.Join(t.data, "control", "store.db"), "SELECT sequence FROM head")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(out))
}
