package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// figure is one number in a benchmark's tables.
type figure struct {
	name  string // the same in every run of the benchmark
	value float64
	unit  string // as it follows the number, such as " ms" or "%"
}

// figuresOf returns the numbers in the tables' measured columns, without their ranges.
func figuresOf(tables []table) (all []figure) {
	seen := map[string]int{}
	for _, t := range tables {
		labels := make([]string, cmp.Or(t.labels, 1))
		for _, row := range t.rows {
			for i := range labels {
				labels[i] = cmp.Or(row[i], labels[i], t.head[i]) // an empty label continues the one above
			}
			for column := len(labels); column < len(row); column++ {
				name := figureName(labels, t.head[column])
				if isTargetColumn(t.head[column]) {
					continue
				}
				if seen[name]++; seen[name] > 1 {
					name += fmt.Sprintf(", row %d", seen[name])
				}
				all = append(all, cellFigures(name, row[column])...)
			}
		}
	}
	return all
}

func figureName(labels []string, heading string) string {
	name := strings.Join(labels, ", ")
	if heading == "measured" {
		return name
	}
	return name + ": " + heading
}

func isTargetColumn(heading string) bool {
	return strings.HasPrefix(heading, "target") || heading == "estimated floor"
}

var (
	// cellRange matches the range that formatMedianRange adds.
	cellRange = regexp.MustCompile(` \([^()]+ to [^()]+\)`)
	cellWord  = regexp.MustCompile(`[^\s()]+`)
	units     = []string{"ns", "µs", "ms", "s", "B", "KiB", "MiB", "cores"}
)

// cellFigures returns the numbers in a cell. If there are several, their names end in their position.
func cellFigures(name, cell string) (all []figure) {
	words := cellWord.FindAllString(cellRange.ReplaceAllString(cell, ""), -1)
	for i := range words {
		words[i] = strings.ReplaceAll(strings.TrimRight(words[i], ";:"), ",", "")
	}
	for i, word := range words {
		f, ok := parseFigure(word)
		if !ok {
			continue
		}
		if i+1 < len(words) && slices.Contains(units, words[i+1]) {
			f.unit = " " + words[i+1]
		}
		f.name = name
		all = append(all, f)
	}
	for i := range all {
		if len(all) > 1 {
			all[i].name += fmt.Sprintf(" [%d]", i+1)
		}
	}
	return all
}

// parseFigure parses a number, a percentage, or a duration such as 2.59s, whose unit depends on its value.
func parseFigure(word string) (figure, bool) {
	number := strings.TrimSuffix(word, "%")
	if value, err := strconv.ParseFloat(number, 64); err == nil {
		return figure{value: value, unit: word[len(number):]}, true
	}
	d, err := time.ParseDuration(word)
	return figure{value: millis(d), unit: " ms"}, err == nil
}
