package main

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed mutants.txt
var mutantsText string

// mutant is a source change that removes one safety rule.
type mutant struct {
	rule  string
	pkg   string // the test's directory, relative to the repository root
	test  string // TestName or TestName/subtest
	want  string // a regular expression that the test's output must match, if any
	hunks []hunk
}

// hunk replaces consecutive lines of a file. Lines are stored without indentation.
type hunk struct {
	file               string
	oldLines, newLines []string
}

// parse reads the format described at the top of mutants.txt.
func parse(text string) ([]*mutant, error) {
	var (
		all []*mutant
		m   *mutant
		h   *hunk
	)
	for i, line := range strings.Split(text, "\n") {
		prefix, value, _ := strings.Cut(line, " ")
		value = strings.TrimSpace(value)
		switch {
		case line == "" || prefix == "#":
		case prefix == "rule:":
			m, h = &mutant{rule: value}, nil
			all = append(all, m)
		case prefix == "test:" && m != nil:
			m.pkg, m.test, _ = strings.Cut(value, " ")
		case prefix == "want:" && m != nil:
			m.want = value
		case prefix == "file:" && m != nil:
			m.hunks = append(m.hunks, hunk{file: value})
			h = &m.hunks[len(m.hunks)-1]
		case prefix == "-" && h != nil:
			h.oldLines = append(h.oldLines, value)
		case prefix == "+" && h != nil:
			h.newLines = append(h.newLines, value)
		case prefix == "" && h != nil:
			h.oldLines, h.newLines = append(h.oldLines, value), append(h.newLines, value)
		default:
			return nil, fmt.Errorf("mutants.txt:%d: unexpected line %q", i+1, line)
		}
	}
	for _, m := range all {
		if m.test == "" || len(m.hunks) == 0 {
			return nil, fmt.Errorf("mutants.txt: rule %q needs a test and a file", m.rule)
		}
	}
	return all, nil
}

// apply returns the mutated contents of each changed file, keyed by path.
func (m *mutant) apply() (map[string]string, error) {
	files := map[string]string{}
	for _, h := range m.hunks {
		if _, ok := files[h.file]; !ok {
			b, err := os.ReadFile(h.file)
			if err != nil {
				return nil, err
			}
			files[h.file] = string(b)
		}
		mutated, err := h.apply(files[h.file])
		if err != nil {
			return nil, err
		}
		files[h.file] = mutated
	}
	return files, nil
}

func (h hunk) apply(source string) (string, error) {
	lines := strings.Split(source, "\n")
	equal := func(line, want string) bool { return strings.TrimSpace(line) == want }
	start, matches := 0, 0
	for i := range len(lines) - len(h.oldLines) + 1 {
		if slices.EqualFunc(lines[i:i+len(h.oldLines)], h.oldLines, equal) {
			start = i
			matches++
		}
	}
	if matches != 1 {
		return "", fmt.Errorf("%s has %d matches, want 1, for:\n%s", h.file, matches, strings.Join(h.oldLines, "\n"))
	}
	return strings.Join(slices.Replace(lines, start, start+len(h.oldLines), h.newLines...), "\n"), nil
}

// testSource returns the contents of the file that declares the mutant's top-level test.
func (m *mutant) testSource() (string, error) {
	name, _, _ := strings.Cut(m.test, "/")
	files, err := filepath.Glob(filepath.Join(m.pkg, "*_test.go"))
	if err != nil {
		return "", err
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			return "", err
		}
		if source := string(b); strings.Contains(source, "\nfunc "+name+"(") {
			return source, nil
		}
	}
	return "", fmt.Errorf("cannot find %s in %s", name, m.pkg)
}
