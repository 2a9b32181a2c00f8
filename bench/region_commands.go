package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

// regionCommands has the commands that read a region. svc-000 is its largest service.
var regionCommands = []string{
	"--version", "get", "get svc-000 -o yaml", "get --all -o yaml", "get hosts", "get gateways", "get overrides", "get sources",
	"status svc-000", "instances svc-000", "explain svc-000", "resolve svc-000", "events svc-000", "rollout history svc-000",
	"top svc-000 --once", "alerts list", "volume list", "secret list", "deploy svc-000 --env A=1 --dry-run",
	"discovery history svc-000", "discovery flaps svc-000", "discovery clients svc-000", "discovery routes svc-000",
	"discovery propagation svc-000", "discovery diff", "cluster info", "cluster doctor", "cluster audit list",
	"cluster ca status", "region failover status",
}

// timedAction is how long a command or a restart took.
type timedAction struct {
	name string
	took time.Duration
}

// measureCommands times each command as a user runs it, in the region's steady state.
func (r *regionRun) measureCommands(ctx context.Context) error {
	r.setLoad(steadyChanges)
	leader, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	defer r.profile(ctx, "commands", map[string]*clustertest.Process{"leader": leader}, 20*time.Second)()
	for _, command := range regionCommands {
		var times []time.Duration
		for range r.runs {
			start := time.Now()
			if _, err := r.cluster.CLI(ctx, strings.Fields(command)...); err != nil && !isDiagnosis(command, err) {
				return err
			}
			times = append(times, time.Since(start))
		}
		r.addTiming("`"+command+"`", median(times))
	}
	return nil
}

// isDiagnosis reports whether a command has failed only to say that it found a problem, such as a crashed instance.
func isDiagnosis(command string, err error) bool {
	exit, exited := errors.AsType[*exec.ExitError](err)
	return exited && exit.ExitCode() == 1 && slices.Contains([]string{"cluster doctor", "discovery diff", "explain svc-000"}, command)
}

// measureRestarts times each server other than the leader, from SIGKILL until it is ready again.
func (r *regionRun) measureRestarts(ctx context.Context) error {
	r.settle(ctx)
	leader, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	for _, role := range []string{"standby", "relay", "gateway"} {
		p, start := r.servers(leader)[role], time.Now()
		if p.Kill(); p.Start(ctx) != nil || p.AwaitReady(ctx) != nil {
			return fmt.Errorf("the %s did not restart:\n%s", role, p.LogTail(20))
		}
		r.addTiming("restart of the "+role, time.Since(start))
	}
	return r.sim.AwaitConverged(ctx)
}

func (r *regionRun) addTiming(name string, took time.Duration) {
	r.result.timings = append(r.result.timings, timedAction{name, took})
	r.logf("%s: %s", name, formatMillis(took))
}

// regionTimings lists the commands and restarts at each size.
func regionTimings(sizes []*regionResult) table {
	t := table{head: []string{"command"}}
	for _, r := range sizes {
		t.head = append(t.head, fmt.Sprintf("%d instances", r.size.Instances))
	}
	for i, x := range sizes[len(sizes)-1].timings {
		row := []string{x.name}
		for _, r := range sizes {
			if i < len(r.timings) {
				row = append(row, formatMillis(r.timings[i].took))
			} else {
				row = append(row, "not measured")
			}
		}
		t.addRow(row...)
	}
	return t
}
