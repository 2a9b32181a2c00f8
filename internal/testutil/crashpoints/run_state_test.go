//go:build integration

package crashpoints_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

type outcome string

const (
	unitFinished outcome = "finished" // the pairs that start with this single fault have run
	caseFailed   outcome = "failed"
	caseFixed    outcome = "fixed" // it failed earlier, and passed with other code
)

// entry is a line of the state file.
type entry struct {
	Case       string   `json:"case"`
	Outcome    outcome  `json:"outcome"`
	Shards     shardSet `json:"shards,omitempty"`
	Pairs      int      `json:"pairs,omitempty"`
	NotReached int      `json:"notReached,omitempty"` // pairs that passed without reaching both points
	Commit     string   `json:"commit"`
	Binary     string   `json:"binary"` // digest of the test binary, which also reflects uncommitted changes
}

// runState records the results of a run of all fault pairs in an append-only file, and prints the
// progress. It is safe for concurrent use.
type runState struct {
	file           *os.File
	out            io.Writer
	commit, binary string

	mu       sync.Mutex
	finished map[string][]entry  // by single fault
	failures map[string]entry    // by case
	planned  map[string]shardSet // by single fault; includes work that earlier runs finished

	started, printed time.Time
	workAtStart      int
}

func openRunState(path, commit string, out io.Writer) (*runState, error) {
	binary, err := binaryDigest()
	if err != nil {
		return nil, fmt.Errorf("cannot read the test binary: %w", err)
	}
	s := &runState{
		out: out, commit: commit, binary: binary,
		finished: map[string][]entry{}, failures: map[string]entry{}, planned: map[string]shardSet{},
	}
	if s.file, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644); err != nil {
		return nil, err
	}
	if err := s.load(); err != nil {
		s.close()
		return nil, fmt.Errorf("cannot load %s: %w", path, err)
	}
	return s, nil
}

var binaryDigest = sync.OnceValues(func() (string, error) {
	path, err := os.Executable()
	if err != nil {
		return "", err
	}
	data, err := os.ReadFile(path)
	return fmt.Sprintf("%.6x", sha256.Sum256(data)), err
})

// load reads the file, and removes a final line that was only partly written.
func (s *runState) load() error {
	data, err := io.ReadAll(s.file)
	if err != nil {
		return err
	}
	complete := data[:bytes.LastIndexByte(data, '\n')+1]
	for line := range bytes.Lines(complete) {
		var e entry
		if err := json.Unmarshal(line, &e); err != nil {
			return err
		}
		s.applyLocked(e)
	}
	if len(complete) == len(data) {
		return nil
	}
	return s.file.Truncate(int64(len(complete)))
}

func (s *runState) close() { s.file.Close() }

func (s *runState) record(e entry) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	e.Commit, e.Binary = s.commit, s.binary
	s.applyLocked(e)
	return json.NewEncoder(s.file).Encode(e)
}

func (s *runState) applyLocked(e entry) {
	switch e.Outcome {
	case unitFinished:
		s.finished[e.Case] = append(s.finished[e.Case], e)
	case caseFailed:
		s.failures[e.Case] = e
	case caseFixed:
		delete(s.failures, e.Case)
	}
}

// failuresOfOtherCode returns the cases that last failed with another binary. Other failures are not
// retried, because one that depends on goroutine scheduling could pass by chance.
func (s *runState) failuresOfOtherCode() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.failures)), func(id string) bool { return s.failures[id].Binary == s.binary })
}

// plan adds a single fault to this run, and reports whether any of the shards remain to be run for it.
func (s *runState) plan(single string, shards shardSet) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.planned[single] = shards
	return s.remainingLocked(single, shards) != 0
}

// remaining returns those of the shards that have not been run for a single fault.
func (s *runState) remaining(single string, shards shardSet) shardSet {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.remainingLocked(single, shards)
}

func (s *runState) remainingLocked(single string, shards shardSet) shardSet {
	for _, e := range s.finished[single] {
		shards &^= e.Shards
	}
	return shards
}

// tally summarizes the planned work, which is measured in shards of single faults.
type tally struct {
	work, remainingWork int
	pairs, notReached   int
	pairsOfOtherCode    map[string]int // by commit
}

func (s *runState) tallyLocked() tally {
	sum := tally{pairsOfOtherCode: map[string]int{}}
	for single, shards := range s.planned {
		sum.work += shards.len()
		sum.remainingWork += s.remainingLocked(single, shards).len()
		for _, e := range s.finished[single] {
			if e.Shards&shards == 0 {
				continue
			}
			sum.pairs += e.Pairs
			sum.notReached += e.NotReached
			if e.Binary != s.binary {
				sum.pairsOfOtherCode[e.Commit] += e.Pairs
			}
		}
	}
	return sum
}

// printPlan describes the run, and starts the clock for the estimate.
func (s *runState) printPlan() {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.tallyLocked()
	s.started, s.printed, s.workAtStart = time.Now(), time.Now(), sum.remainingWork
	fmt.Fprintf(s.out, "Running the pairs that start with %d single faults. Results are saved in %s, so you can interrupt and resume.\n", len(s.planned), s.file.Name())
	s.printOtherCode(sum)
	s.printProgressLocked(sum)
}

func (s *runState) printOtherCode(sum tally) {
	var counts []string
	for _, commit := range slices.Sorted(maps.Keys(sum.pairsOfOtherCode)) {
		counts = append(counts, fmt.Sprintf("%d pairs at %s", sum.pairsOfOtherCode[commit], commit))
	}
	if len(counts) > 0 {
		fmt.Fprintf(s.out, "Some results are from other code: %s. To run those again, delete %s.\n", strings.Join(counts, ", "), s.file.Name())
	}
}

func (s *runState) printProgressEvery(interval time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.printed) >= interval {
		s.printed = time.Now()
		s.printProgressLocked(s.tallyLocked())
	}
}

func (s *runState) printProgressLocked(sum tally) {
	line := fmt.Sprintf("%.1f%% done: %d pairs (%d did not reach both points), %d failed",
		100*float64(sum.work-sum.remainingWork)/float64(max(sum.work, 1)), sum.pairs, sum.notReached, len(s.failures))
	if done := s.workAtStart - sum.remainingWork; done > 0 && sum.remainingWork > 0 {
		left := time.Since(s.started) / time.Duration(done) * time.Duration(sum.remainingWork)
		line += fmt.Sprintf("; about %s left", left.Round(time.Second))
	}
	fmt.Fprintln(s.out, line)
}

// printSummary prints the totals and the failures, including those of earlier runs. It returns the
// number of failures.
func (s *runState) printSummary() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.tallyLocked()
	s.printOtherCode(sum)
	s.printProgressLocked(sum)
	for _, id := range slices.Sorted(maps.Keys(s.failures)) {
		fmt.Fprintf(s.out, "Failed at %s: %s\n", s.failures[id].Commit, reproduceCommand(id))
	}
	return len(s.failures)
}
