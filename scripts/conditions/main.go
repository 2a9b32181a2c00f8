// Conditions writes the tables of alerts and of service health into docs/reference, from their declarations. Each
// table goes between the lines "<!-- generated: NAME -->" and "<!-- end -->". Run it with `make generate`.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
)

const referenceDir = "docs/reference"

func main() {
	log.SetFlags(0)
	pages, err := render(referenceDir)
	if err != nil {
		log.Fatal(err)
	}
	for name, text := range pages {
		if err := os.WriteFile(filepath.Join(referenceDir, name), []byte(text), 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

// render returns the pages of dir that have generated tables, with current ones, by file name.
func render(dir string) (map[string]string, error) {
	pages := map[string]string{}
	for _, name := range []string{"alerts.md", "diagnostics.md", "monitoring.md", "runbook.md"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		pages[name] = string(text)
	}
	for _, t := range tables(pages["runbook.md"]) {
		text, err := t.replaceIn(pages[t.page])
		if err != nil {
			return nil, err
		}
		pages[t.page] = text
	}
	return pages, nil
}

type table struct {
	page, name string
	header     []string
	rows       [][]string
}

func (t *table) add(cells ...string) { t.rows = append(t.rows, cells) }

func (t *table) markdown() string {
	line := func(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }
	var text strings.Builder
	text.WriteString(line(t.header) + strings.Repeat("|---", len(t.header)) + "|\n")
	for _, row := range t.rows {
		text.WriteString(line(row))
	}
	return text.String()
}

func (t *table) replaceIn(page string) (string, error) {
	start, end := "<!-- generated: "+t.name+" -->", "<!-- end -->"
	before, rest, _ := strings.Cut(page, start)
	old, after, found := strings.Cut(rest, end)
	if !found || strings.Contains(old, "<!--") {
		return "", fmt.Errorf("cannot write a table: %s needs the lines %s and %s", t.page, start, end)
	}
	return before + start + "\n\n" + t.markdown() + "\n" + end + after, nil
}
