// Command mutants removes each safety rule listed in mutants.txt and checks that the rule's test
// fails. Run it from the repository root, on a tree whose tests pass. It uses a build overlay and
// does not modify the source.
package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// mutantOutcome is the outcome of running a test against deliberately broken source.
type mutantOutcome string

const (
	killed       mutantOutcome = "killed"   // the test failed
	survived     mutantOutcome = "SURVIVED" // the test passed
	inconclusive mutantOutcome = "ERROR"    // the test did not build, run or finish
)

func main() {
	only := flag.String("only", "", "run only mutants whose rule, test or file matches this `regexp`")
	parallel := flag.Int("p", 2, "number of mutants to run in parallel")
	flag.Parse()
	log.SetFlags(0)

	filter, err := regexp.Compile(*only)
	if err != nil {
		log.Fatalf("invalid -only: %v", err)
	}
	mutants, err := parse(mutantsText)
	if err != nil {
		log.Fatal(err)
	}
	mutants = slices.DeleteFunc(mutants, func(m *mutant) bool { return !m.matches(filter) })
	if len(mutants) == 0 {
		log.Fatalf("no mutant matches %q", *only)
	}

	start := time.Now()
	counts := runAll(mutants, max(*parallel, 1))
	fmt.Printf("%d killed, %d survived, %d errors in %s\n",
		counts[killed], counts[survived], counts[inconclusive], time.Since(start).Round(time.Second))
	if counts[killed] != len(mutants) {
		os.Exit(1)
	}
}

// isScenario reports whether the test is a scenario, which needs root and up to ten minutes.
func (m *mutant) isScenario() bool { return m.test == "TestScenario" }

func (m *mutant) matches(filter *regexp.Regexp) bool {
	if m.isScenario() && filter.String() == "" {
		return false
	}
	return filter.MatchString(m.rule) || filter.MatchString(m.test) ||
		slices.ContainsFunc(m.hunks, func(h hunk) bool { return filter.MatchString(h.file) })
}

// runAll prints each result as it arrives and returns the totals.
func runAll(mutants []*mutant, parallel int) map[mutantOutcome]int {
	var (
		wg sync.WaitGroup
		mu sync.Mutex
	)
	counts := map[mutantOutcome]int{}
	limit := make(chan struct{}, parallel)
	for _, m := range mutants {
		limit <- struct{}{}
		wg.Go(func() {
			defer func() { <-limit }()
			output, err := m.runTest()
			res := classify(m.test, output)
			if res == killed && !regexp.MustCompile(m.want).MatchString(output) {
				res = inconclusive
			}
			mu.Lock()
			defer mu.Unlock()
			counts[res]++
			fmt.Printf("%-8s %s (%s)\n", res, m.rule, m.test)
			if res == inconclusive || m.isScenario() {
				fmt.Print(output)
				if err != nil {
					fmt.Println(err)
				}
			}
		})
	}
	wg.Wait()
	return counts
}

// runTest runs the test against the mutated source and returns the output of go test -v.
func (m *mutant) runTest() (string, error) {
	source, err := m.testSource()
	if err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	overlay, err := m.writeOverlay(dir)
	if err != nil {
		return "", fmt.Errorf("cannot write the overlay: %w", err)
	}
	cmd := exec.Command("go", "test", "-v", "-count=1", "-failfast", "-timeout=3m", "-tags=integration,slow",
		// Compilation dominates the run time, so skip optimization and debug information.
		"-vet=off", "-trimpath", "-gcflags=github.com/fairlead-platform/fairlead/...=-N -l -dwarf=false",
		"-run", "^"+strings.ReplaceAll(regexp.QuoteMeta(m.test), "/", "$/^")+"$", "./"+m.pkg)
	if strings.Contains(source, `"pgregory.net/rapid"`) {
		cmd.Args = append(cmd.Args, "-rapid.nofailfile", "-rapid.shrinktime=0s")
	}
	if m.isScenario() {
		cmd = exec.Command("go", "test", "-v", "-count=1", "-timeout=0", "-tags=cloud,xds", "-vet=off",
			"-run", "^"+m.test+"$", "./"+m.pkg, "-duration=10m", "-seed="+cmp.Or(os.Getenv("SEED"), "0"))
	}
	// GOFLAGS also applies the overlay to the programs that a test builds.
	cmd.Env = append(os.Environ(), "GOGC=400", "GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay)
	output, err := cmd.CombinedOutput()
	return string(output), err
}

// writeOverlay writes the mutated files to dir and returns the path to pass to go test -overlay.
func (m *mutant) writeOverlay(dir string) (string, error) {
	files, err := m.apply()
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for file, source := range files {
		path := filepath.Join(dir, fmt.Sprintf("mutant%d.go", len(replace)))
		if err := os.WriteFile(path, []byte(source), 0o600); err != nil {
			return "", err
		}
		original, err := filepath.Abs(file) // a test runs its builds in its own directory
		if err != nil {
			return "", err
		}
		replace[original] = path
	}
	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, b, 0o600)
}

// classify interprets the output of go test -v. A mutant is killed only if the named test started
// and then failed or panicked.
func classify(test, output string) mutantOutcome {
	has := func(s string) bool { return strings.Contains(output, s) }
	switch {
	case !has("=== RUN   " + test + "\n"), has("panic: test timed out"):
		return inconclusive
	case has("--- PASS: " + test + " ("):
		return survived
	case has("--- FAIL: " + test + " ("), has("\npanic: "):
		return killed
	default:
		return inconclusive
	}
}
