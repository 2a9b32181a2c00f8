package main

import (
	"context"
	"fmt"
	"os"
)

// comparedByDefault lists the benchmarks that -base runs if none is named. They cover requests and deploys, and
// each takes about a minute at most.
var comparedByDefault = []string{"network", "gateway", "image", "rollback", "wake", "up", "reconcile", "pick", "commits"}

// linkedParts names the product code that a benchmark runs in its own process. That code is the working tree's
// for both subjects, so a comparison cannot show a change in it.
var linkedParts = map[string]string{
	"agent":        "the view stream server",
	"blackhole":    "the Go resolver",
	"brownout":     "the Go resolver",
	"consul":       "the view stream server",
	"fault":        "the simulated hosts and clients",
	"kubesync":     "the provider, in the rows for it alone",
	"kubewithdraw": "the Go resolver",
	"region":       "the simulated hosts and clients",
	"regionpeer":   "the simulated hosts and clients",
	"regions":      "the Go resolver",
	"routehealth":  "the Go resolver",
	"xds":          "the view stream server",
}

// whollyLinked is the benchmark that runs nothing but such code.
const whollyLinked = "canary"

// compare runs a benchmark on base and on b's own subject in each of b.runs rounds, and reports the ratios. The
// subjects take turns to go first, so that a drift in the machine's speed favors neither.
func (b *bench) compare(ctx context.Context, one benchmark, base *subject) (*section, error) {
	subjects := [2]*subject{base, b.subject}
	var rounds []roundFigures
	var loads []float64
	for round := range b.runs {
		var figures roundFigures
		for turn := range subjects {
			side := (round + turn) % 2
			load, err := loadAverage()
			if err != nil {
				return nil, err
			}
			fmt.Printf("round %d of %d: %s\n", round+1, b.runs, subjects[side].name)
			pass := *b
			pass.subject, pass.runs = subjects[side], 1
			s, err := pass.measure(ctx, one)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", subjects[side].name, err)
			}
			figures[side], loads = figuresOf(s.tables), append(loads, load)
		}
		rounds = append(rounds, figures)
	}
	s := &section{tables: []table{ratioTable(base.name, b.subject.name, rounds)}}
	s.notes = append(s.notes, fmt.Sprintf("Figures are medians of %d rounds. The ratio divides the %s's figure by %s's in the same round. "+
		"The last column is filled in if there are at least %d rounds, and the two subjects' ranges do not overlap. The load average was %s.",
		b.runs, b.subject.name, base.name, minRoundsForVerdict, formatMedianRange(loads, "%.1f")))
	if part, ok := linkedParts[one.name]; ok {
		s.notes = append(s.notes, "Both subjects ran with the working tree's code for "+part+".")
	}
	return s, nil
}

// loadAverage returns the machine's load average over the last minute.
func loadAverage() (load float64, _ error) {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscan(string(text), &load)
	return load, err
}
