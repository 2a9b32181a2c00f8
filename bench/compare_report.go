package main

import (
	"slices"
	"strconv"
)

// minRoundsForVerdict is the fewest rounds from which a difference is reported. With three, noise alone separates
// the ranges of one figure in ten. With five, it separates fewer than one in a hundred.
const minRoundsForVerdict = 3

// roundFigures holds one round's figures for the base, and then for the working tree.
type roundFigures [2][]figure

// figureSeries collects one figure over all rounds. A round can lack it, as when its cell says "never".
type figureSeries struct {
	unit   string
	values [2][]float64 // in the order of roundFigures
	ratios []float64    // of the rounds that have both values
}

// ratioTable has a row for each figure, in the order of the benchmark's own tables.
func ratioTable(baseName, treeName string, rounds []roundFigures) table {
	var names []string
	all := map[string]*figureSeries{}
	for _, round := range rounds {
		for side, figures := range round {
			for _, f := range figures {
				if all[f.name] == nil {
					all[f.name], names = &figureSeries{unit: f.unit}, append(names, f.name)
				}
				all[f.name].values[side] = append(all[f.name].values[side], f.value)
			}
		}
		for _, base := range round[0] {
			if i := slices.IndexFunc(round[1], func(f figure) bool { return f.name == base.name }); i >= 0 {
				all[base.name].ratios = append(all[base.name].ratios, ratioOf(round[1][i].value, base.value))
			}
		}
	}
	t := table{head: []string{"figure", baseName, treeName, "ratio", "always"}}
	for _, name := range names {
		s := all[name]
		t.addRow(name, s.formatMedian(0, len(rounds)), s.formatMedian(1, len(rounds)), s.formatRatio(), s.verdict())
	}
	return t
}

// ratioOf is value / base, except that two zeros are equal.
func ratioOf(value, base float64) float64 {
	if value == base {
		return 1
	}
	return value / base
}

func (s *figureSeries) formatMedian(side, rounds int) string {
	values := s.values[side]
	if len(values) == 0 {
		return "none"
	}
	text := strconv.FormatFloat(median(values), 'f', -1, 64) + s.unit
	if len(values) < rounds {
		text += ", in " + strconv.Itoa(len(values)) + " of the rounds"
	}
	return text
}

func (s *figureSeries) formatRatio() string {
	if len(s.ratios) == 0 {
		return ""
	}
	return formatMedianRange(s.ratios, "%.2f")
}

// verdict says on which side of all the base's values the working tree's are, if on one.
func (s *figureSeries) verdict() string {
	base, tree := s.values[0], s.values[1]
	switch {
	case len(s.ratios) < minRoundsForVerdict:
		return ""
	case slices.Min(tree) > slices.Max(base):
		return "**higher**"
	case slices.Max(tree) < slices.Min(base):
		return "**lower**"
	}
	return ""
}
