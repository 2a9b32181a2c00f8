//go:build integration

package crashpoints_test

import (
	"cmp"
	"math/bits"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// shardCount is the number of parts into which the fault pairs are divided, by the hash of their IDs.
const shardCount = 40

// shardSet has a bit for each shard.
type shardSet uint64

func (s shardSet) len() int { return bits.OnesCount64(uint64(s)) }

// filter removes the cases that belong to other shards, in place.
func (s shardSet) filter(cases []testCase) []testCase {
	return slices.DeleteFunc(cases, func(c testCase) bool { return s&(1<<(hash(c.id())%shardCount)) == 0 })
}

func selectShards(t *testing.T) shardSet {
	from, to, isRange := strings.Cut(*shardRange, "-")
	if !isRange {
		to = from
	}
	first, err1 := strconv.Atoi(from)
	last, err2 := strconv.Atoi(to)
	if err1 != nil || err2 != nil || first > last || last >= shardCount {
		t.Fatalf("invalid shards %q: use a number from 0 to %d, or a range such as 10-19", *shardRange, shardCount-1)
	}
	return 1<<(last+1) - 1<<first
}

func selectOperations(t *testing.T, ops []operation) []operation {
	pattern, err := regexp.Compile(*selected)
	if err != nil {
		t.Fatalf("invalid -operation: %v", err)
	}
	if !slices.ContainsFunc(allOperations(), func(o operation) bool { return pattern.MatchString(o.name) }) {
		t.Fatalf("no operation matches %q", *selected)
	}
	return slices.DeleteFunc(ops, func(o operation) bool { return !pattern.MatchString(o.name) })
}

// runAllPairs runs the fault pairs of ops in the given shards, except those that the file at path
// records as finished. The unit of work is a single fault with the pairs that start with it.
func runAllPairs(t *testing.T, path string, ops []operation, shards shardSet) {
	state, err := openRunState(path, *commit, os.Stdout)
	if err != nil {
		t.Fatal(err)
	}
	defer state.close()
	record := func(e entry) {
		if err := state.record(e); err != nil {
			t.Error(err)
		}
	}
	for _, id := range state.failuresOfOtherCode() {
		if _, passed := runSubtest(t, parseCase(t, id)); passed {
			record(entry{Case: id, Outcome: caseFixed})
		} else {
			record(entry{Case: id, Outcome: caseFailed})
		}
	}

	var singles []testCase
	for _, o := range ops {
		singles = append(singles, singleFaults(t, o)...)
	}
	// In this order, an unfinished run covers all operations evenly, and predicts the remaining time.
	slices.SortFunc(singles, func(a, b testCase) int { return cmp.Compare(hash(a.id()), hash(b.id())) })
	todo := make(chan testCase, len(singles))
	for _, single := range singles {
		if state.plan(single.id(), shards) {
			todo <- single
		}
	}
	close(todo)
	state.printPlan()

	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for single := range todo {
				runUnit(t, single, state.remaining(single.id(), shards), record)
				state.printProgressEvery(30 * time.Second)
			}
		})
	}
	workers.Wait()
	if failures := state.printSummary(); failures > 0 {
		t.Fail()
	}
}

// runUnit runs a single fault, and the pairs in the given shards that start with it.
func runUnit(t *testing.T, single testCase, shards shardSet, record func(entry)) {
	res, passed := runSubtest(t, single)
	if !passed {
		record(entry{Case: single.id(), Outcome: caseFailed})
		return
	}
	finished := entry{Case: single.id(), Outcome: unitFinished, Shards: shards}
	for _, pair := range shards.filter(withSecondFault(single, res.seen)) {
		res, passed := runSubtest(t, pair)
		if finished.Pairs++; !passed {
			record(entry{Case: pair.id(), Outcome: caseFailed})
		} else if res.hit < 2 {
			finished.NotReached++
		}
	}
	record(finished)
}

func TestRunState_ResumesAfterInterruptedWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	var out strings.Builder
	open := func(entries ...entry) *runState {
		s, err := openRunState(path, "v1", &out)
		for _, e := range entries {
			if err == nil {
				err = s.record(e)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.close)
		return s
	}
	s := open(entry{Case: "a", Outcome: unitFinished, Shards: 0b0011, Pairs: 5}, entry{Case: "a | x", Outcome: caseFailed}, entry{Case: "a | y", Outcome: caseFailed})
	if _, err := s.file.WriteString(`{"case":"b","outcome":"fini`); err != nil {
		t.Fatal(err)
	}
	open(entry{Case: "a", Outcome: unitFinished, Shards: 0b0100, Pairs: 2}, entry{Case: "a | y", Outcome: caseFixed})

	s = open()
	if a, b := s.remaining("a", 0b1110), s.remaining("b", 0b1110); a != 0b1000 || b != 0b1110 {
		t.Errorf("remaining shards = %04b and %04b, want 1000 and 1110", a, b)
	}
	if retry := s.failuresOfOtherCode(); len(retry) != 0 || s.printSummary() != 1 || !strings.Contains(out.String(), reproduceCommand("a | x")) {
		t.Errorf("retries %q and printed:\n%s\nwant one failure that is not retried", retry, &out)
	}
	s.binary, s.commit = "other", "v2"
	s.plan("a", 0b0001)
	out.Reset()
	s.printPlan()
	if retry := s.failuresOfOtherCode(); !slices.Equal(retry, []string{"a | x"}) || !strings.Contains(out.String(), "v1") {
		t.Errorf("retries %q and printed:\n%s\nwant the failure to be retried, and the earlier commit", retry, &out)
	}
}

func TestSample_DependsOnSeedButNotOnOrder(t *testing.T) {
	var points []crashpoints.Point
	for i := range 100 {
		points = append(points, crashpoints.Point{Call: "get", Occurrence: i, Faults: []crashpoints.Fault{crashpoints.Late}})
	}
	ids := func(seed uint64) (out []string) {
		for _, c := range sample(withFaultAt(testCase{}, points), 10, seed) {
			out = append(out, c.id())
		}
		return out
	}
	first := ids(1)
	slices.Reverse(points)
	if len(first) != 10 || !slices.Equal(first, ids(1)) || slices.Equal(first, ids(2)) {
		t.Errorf("seed 1 chose %q and then %q; seed 2 chose %q", first, ids(1), ids(2))
	}
}
