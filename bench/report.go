package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"unicode/utf8"
)

// section is the report of one benchmark.
type section struct {
	name, description, command string
	flags                      string // further flags that the command needs
	tables                     []table
	notes                      []string
	files                      map[string][]byte // plots that the notes refer to, by file name
	first                      bool              // a new section goes before the others
}

// table is a table of results. Every row has as many cells as head.
type table struct {
	head []string
	rows [][]string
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

const resultsPreface = `# Results

Run ` + "`make bench`" + ` to print these tables for your machine. Figures are medians, and ratios compare
measurements of the same round. Across machines, compare ratios rather than absolute figures.
`

// writeSection replaces or appends s in the results file, preserving the other sections.
func writeSection(file string, s *section, m machine, gitCommit string) error {
	old, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parts := strings.Split(string(old), "\n## ")
	parts[0] = resultsPreface
	text := fmt.Sprintf("%s: %s\n\n`%s` at %s; %s.\n%s", s.name, s.description, s.command, gitCommit, m, s.markdown())
	place := slices.IndexFunc(parts[1:], func(p string) bool { return strings.HasPrefix(p, s.name+":") })
	switch {
	case place >= 0:
		parts[1+place] = text
	case s.first:
		parts = slices.Insert(parts, 1, text)
	default:
		parts = append(parts, text)
	}
	for name, content := range s.files {
		if err := os.WriteFile(name, content, 0o644); err != nil {
			return err
		}
	}
	for i, p := range parts {
		parts[i] = strings.TrimSpace(p)
	}
	return os.WriteFile(file, []byte(strings.Join(parts, "\n\n## ")+"\n"), 0o644)
}
