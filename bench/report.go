package main

import (
	"strings"
	"unicode/utf8"
)

// section is the report of one benchmark.
type section struct {
	flags  string // further flags that the command needs
	tables []table
	notes  []string
	files  map[string][]byte // plots that the notes refer to, by file name
}

// table is a table of results. Every row has as many cells as head.
type table struct {
	head   []string
	rows   [][]string
	labels int // how many columns name a row, if more than the first
}

func (t *table) addRow(cells ...string) { t.rows = append(t.rows, cells) }

// newTargetTable returns a table for comparing measurements with targets.
func newTargetTable() table { return table{head: []string{"metric", "measured", "target", "met"}} }

func (t *table) addResult(label, measured, target string, met bool) {
	t.addRow(label, measured, target, formatMet(met))
}

func formatMet(met bool) string {
	if met {
		return "yes"
	}
	return "**no**"
}

// markdown renders the section as Markdown.
func (s *section) markdown() string {
	var b strings.Builder
	for _, t := range s.tables {
		b.WriteByte('\n')
		t.render(&b)
	}
	for _, n := range s.notes {
		b.WriteString("\n" + n + "\n")
	}
	return b.String()
}

func (t *table) render(b *strings.Builder) {
	width := make([]int, len(t.head))
	for _, row := range append([][]string{t.head}, t.rows...) {
		for i, cell := range row {
			width[i] = max(width[i], utf8.RuneCountInString(cell))
		}
	}
	line := func(cells []string) {
		for i, cell := range cells {
			b.WriteString("| " + cell + strings.Repeat(" ", width[i]-utf8.RuneCountInString(cell)) + " ")
		}
		b.WriteString("|\n")
	}
	line(t.head)
	rule := make([]string, len(width))
	for i, w := range width {
		rule[i] = strings.Repeat("-", w)
	}
	line(rule)
	for _, row := range t.rows {
		line(row)
	}
}
