package main

import (
	"context"
	"fmt"
	"regexp"
)

// goTest runs one of the subject's tests, and returns its log. It fails if the test does.
func (b *bench) goTest(ctx context.Context, pkg, tags, test string, flags ...string) (string, error) {
	args := []string{"test", "-vet=off", "-count=1", "-timeout=3h", "-v", "-tags", tags, "-run", "^" + test + "$", pkg}
	return runCommand(ctx, b.source, "go", append(args, flags...)...)
}

// findInLog returns the groups of each match in a test's log. It fails if there is none.
func findInLog(log string, pattern *regexp.Regexp) (groups [][]string, _ error) {
	for _, match := range pattern.FindAllStringSubmatch(log, -1) {
		groups = append(groups, match[1:])
	}
	if len(groups) == 0 {
		return nil, fmt.Errorf("the test logged nothing that matches %q:\n%s", pattern, lastLines(log))
	}
	return groups, nil
}
