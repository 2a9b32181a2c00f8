package main

import (
	"context"
	"fmt"
	"regexp"
)

const soakMethod = "64 clients send requests through two gateways while the control plane, gateways, hosts and instances are killed in turn. " +
	"Revisions alternate between a process, a container on an assigned port and a container on a fixed port, and three in five share a request " +
	"group. The test fails if a response is lost, duplicated or from the wrong revision, or if memory, files or goroutines grow beyond their " +
	"limits. Those limits omit the files of the health history, which are kept for years by design.\n\n" +
	"The control plane's heap grows until three things reach their bounds: the rollback watches, each of which ends after five minutes without " +
	"use; the cache of recent commits, at 512 commits or 1 MiB of bodies; and the revisions' request history, at 30 minutes and 32 idle " +
	"revisions. Three readings do not show where it levels off."

// soakRun is a number of consecutive deploys, and their --min-ready.
type soakRun struct {
	deploys  int
	minReady string
}

var (
	soakTotals = regexp.MustCompile(`(\d+) deploys, (\d+) kills, (\d+) responses to .* (\d+) requests in flight`)
	soakHeap   = regexp.MustCompile(`\| control heap \| (\d+) \| (\d+) \| (\d+) \|`)
)

// benchSoak runs the soak test at the length of `make soak`.
func benchSoak(ctx context.Context, b *bench) (*section, error) {
	runs := []soakRun{{1000, "200ms"}, {100, "3s"}}
	if b.quick {
		runs = []soakRun{{15, "200ms"}}
	}
	var logs []string
	for _, r := range runs {
		log, err := b.goTest(ctx, "./e2e", "slow,privileged", "TestSoak_NoLostRequestsOrLeaks", fmt.Sprintf("-soak=%dx%s", r.deploys, r.minReady))
		if err != nil {
			return nil, err
		}
		logs = append(logs, log)
	}
	return soakSection(runs, logs)
}

// soakSection reports runs that have passed, and therefore had no wrong response.
func soakSection(runs []soakRun, logs []string) (*section, error) {
	t := table{head: []string{"`--min-ready`", "deploys", "kills", "responses", "lost", "duplicated", "wrong revision", "in flight at a killed process"}}
	for i, r := range runs {
		found, err := findInLog(logs[i], soakTotals)
		if err != nil {
			return nil, err
		}
		totals := found[0]
		t.addRow(r.minReady, totals[0], totals[1], totals[2], "0", "0", "0", totals[3])
	}
	found, err := findInLog(logs[0], soakHeap)
	if err != nil {
		return nil, err
	}
	row := []string{fmt.Sprintf("%d deploys", runs[0].deploys)}
	for _, kib := range found[0] {
		row = append(row, fmt.Sprintf("%.1f MiB", float64(mustAtoi(kib))/1024))
	}
	heap := table{head: []string{"control plane's heap", "after the warm-up", "after the last kill", "at the end"}, rows: [][]string{row}}
	return &section{tables: []table{t, heap}, notes: []string{soakMethod}}, nil
}
