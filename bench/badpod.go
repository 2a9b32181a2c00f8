package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
)

const badPodMethod = "Each Envoy sends 50 requests/s to each service. A request fails if it gets an error or reaches the hung pod. " +
	"The API server and Envoy are real; the pods are HTTP servers that the test registers."

// maxHungPodPercent is the target for the share of a zone's requests that reach a hung pod after 15 s.
const maxHungPodPercent = 1

var badPodResult = regexp.MustCompile(`([\w-]+): ([\d.]+%) of the zone's requests failed in the first 15 s, and ([\d.]+)% in the next 30 s`)

// badPodCases describes the test's services.
var badPodCases = []struct {
	service, fault, controlPlane string
	hasTarget                    bool
}{
	{"hung", "hangs", "running", true},
	{"hung-no-control", "hangs", "stopped", true},
	{"failing", "fails 40% of requests", "running", false},
	{"failing-no-control", "fails 40% of requests", "stopped", false},
}

// benchBadPod measures how well a zone's only Envoy avoids a pod that passes its probes.
func benchBadPod(ctx context.Context, b *bench) (*section, error) {
	log, err := b.goTest(ctx, "./e2e", "cloud,slow", "TestKubernetes_OneEnvoyAvoidsABadPod")
	if err != nil {
		return nil, err
	}
	return badPodSection(log)
}

func badPodSection(log string) (*section, error) {
	found, err := findInLog(log, badPodResult)
	if err != nil {
		return nil, err
	}
	t := table{labels: 2, head: []string{
		"one of the zone's three pods", "control plane", "failed in the first 15 s", "failed in the next 30 s", "target", "met",
	}}
	for _, c := range badPodCases {
		i := slices.IndexFunc(found, func(groups []string) bool { return groups[0] == c.service })
		if i < 0 {
			return nil, fmt.Errorf("the test logged no result for %s:\n%s", c.service, lastLines(log))
		}
		early, late := found[i][1], found[i][2]
		percent, err := strconv.ParseFloat(late, 64)
		if err != nil {
			return nil, err
		}
		target, met := "", ""
		if c.hasTarget {
			target, met = fmt.Sprintf("< %d%%", maxHungPodPercent), formatMet(percent < maxHungPodPercent)
		}
		t.addRow(c.fault, c.controlPlane, early, late+"%", target, met)
	}
	return &section{tables: []table{t}, notes: []string{badPodMethod}}, nil
}
