package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const resultsPreface = "# Results\n\n" +
	"`make bench BENCH=-write` generates this page, except for its summary. Each section has the latest run of one benchmark,\n" +
	"with its command, commit and method. Figures are medians, and ratios compare measurements of the same round.\n" +
	"Across machines or days, compare ratios rather than absolute figures. To compare two commits, run `make bench BASE=COMMIT`."

// summaryHeading is the heading of the only section that is written by hand.
const summaryHeading = "Summary"

// resultsPage holds the text under each heading of RESULTS.md. A benchmark's key is its name.
type resultsPage map[string]string

func parseResults(text string) resultsPage {
	page := resultsPage{}
	for _, part := range strings.Split(text, "\n## ")[1:] {
		heading, body, _ := strings.Cut(part, "\n")
		name, _, _ := strings.Cut(heading, ":")
		page[name] = strings.TrimSpace(body)
	}
	return page
}

// markdown renders the summary and a section for each benchmark. It drops any other section.
func (p resultsPage) markdown(all []benchmark) string {
	text := resultsPreface + "\n"
	if summary, ok := p[summaryHeading]; ok {
		text += fmt.Sprintf("\n## %s\n\n%s\n", summaryHeading, summary)
	}
	for _, one := range all {
		body, ok := p[one.name]
		if !ok {
			body = fmt.Sprintf("Not measured yet. Run `make bench BENCH='-write %s'`.", one.name)
		}
		text += fmt.Sprintf("\n## %s: %s\n\n%s\n", one.name, one.description, body)
	}
	return text
}

// writeSection replaces a benchmark's section of the results file, and saves its plots. origin says how, where
// and at which commit it ran.
func writeSection(file, name, origin string, s *section) error {
	old, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for name, content := range s.files {
		if err := os.WriteFile(filepath.Join(filepath.Dir(file), name), content, 0o644); err != nil {
			return err
		}
	}
	page := parseResults(string(old))
	page[name] = strings.TrimSpace(origin + "\n" + s.markdown())
	return os.WriteFile(file, []byte(page.markdown(benchmarks)), 0o644)
}
