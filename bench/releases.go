package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"time"
)

// realRelease is a canary of examples/faulty, whose baseline responds in 50 ms and fails 0.1% of its requests.
type realRelease struct {
	name   string
	env    string
	within int // canary requests in which it must be rolled back; zero if it must pass
}

var releases = []realRelease{
	{"identical", "VERSION=2", 0},
	{"5% errors", "ERROR_PERCENT=5", 1000},
	{"total failure", "ERROR_PERCENT=100", 50},
	{"doubled latency", "LATENCY=100ms", 1000},
}

// benchReleases checks samples of the canary simulation against real processes.
func benchReleases(ctx context.Context, b *bench) (*section, error) {
	const rate = 40
	runs := 3
	if b.quick {
		runs = 1
	}
	program, err := b.build(ctx, "..", "./examples/faulty")
	if err != nil {
		return nil, err
	}
	c, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer c.close()
	results, errs := make([]rolloutResult, len(releases)*runs), make([]error, len(releases)*runs)
	var all sync.WaitGroup
	for i := range results {
		all.Go(func() { results[i], errs[i] = releases[i/runs].run(ctx, c, fmt.Sprint("s", i), program, rate) })
	}
	all.Wait()
	t := table{head: []string{"release", "result", "canary requests", "target", "met"}}
	for i, result := range results {
		if errs[i] != nil {
			return nil, errs[i]
		}
		r, got := releases[i/runs], result.Rollout
		target, met := "passes", got.Phase == "Watching"
		if r.within > 0 {
			target, met = fmt.Sprint("≤ ", r.within), got.Phase == "RolledBack" && got.RevisionSample.Requests <= r.within
		}
		outcome, requests := got.Phase+" ("+got.ReasonCode+")", fmt.Sprint(got.RevisionSample.Requests)
		if got.Phase == "Watching" {
			outcome, requests = "promoted", ""
		}
		t.addRow(r.name, outcome, requests, target, formatMet(met))
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"Each row is a service of two instances with %d requests/s through the gateway, deployed with `--canary 10,50`. All run at once. "+
			"The baseline responds in 50 ms and fails 0.1%% of its requests.", rate)}}, nil
}

// rolloutResult is part of the output of `fairlead status -o json`.
type rolloutResult struct {
	Rollout struct {
		Phase, ReasonCode string
		RevisionSample    struct {
			Requests int `json:",string"`
		}
	}
}

func (r realRelease) run(ctx context.Context, c *cluster, service, program string, rate float64) (result rolloutResult, err error) {
	if _, err := c.runCLI(ctx, "deploy", service, "--instances", "2", "--env", "ERROR_PERCENT=0.1", "--env", "LATENCY=50ms", "--", program); err != nil {
		return result, err
	}
	var requests sync.WaitGroup
	defer requests.Wait()
	load, stop := context.WithCancel(ctx)
	defer stop()
	client := &brownoutClient{address: c.gateway, host: service + ".localhost", transport: &http.Transport{MaxIdleConnsPerHost: 16}}
	requests.Go(func() {
		for sleep(load, time.Duration(rand.ExpFloat64()/rate*float64(time.Second))) == nil {
			requests.Go(func() { _, _ = client.get(load, 0) }) // the gateway counts the failures
		}
	})
	if _, err := c.runCLI(ctx, "deploy", service, "--env", r.env, "--canary", "10,50", "--no-wait"); err != nil {
		return result, err
	}
	for deadline := time.Now().Add(15 * time.Minute); time.Now().Before(deadline); {
		if err := sleep(ctx, 10*time.Second); err != nil {
			return result, err
		}
		out, err := c.runCLI(ctx, "status", service, "-o", "json")
		if err == nil {
			err = json.NewDecoder(strings.NewReader(out)).Decode(&result)
		}
		if phase := result.Rollout.Phase; err != nil || phase == "Watching" || phase == "RolledBack" {
			return result, err
		}
	}
	return result, nil
}
