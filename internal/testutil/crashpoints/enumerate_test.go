//go:build integration

package crashpoints_test

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

var (
	only       = flag.String("case", "", "run only the case with this ID, as printed by a failure")
	sampleSize = flag.Int("sample", 0, "after the single faults, run this many random fault pairs for each operation")
	sampleSeed = flag.Uint64("seed", uint64(rand.Uint32()), "seed for -sample (random unless set)")
	statePath  = flag.String("state", "", "run all fault pairs, recording progress in this file and resuming from it")
	commit     = flag.String("commit", "unknown", "name of the code under test, for the -state file")
	selected   = flag.String("operation", "", "run only the operations that match this regular expression")
	shardRange = flag.String("shards", "0-39", "run only the fault pairs in this shard or range of shards")
)

// sqliteSampleRate is the share of cases, as one in N, that are repeated on SQLite.
const sqliteSampleRate = 50

func TestMain(m *testing.M) {
	flag.Parse()
	debug.SetGCPercent(800) // cases allocate quickly, and little memory stays live
	if *sampleSize > 0 {
		fmt.Printf("Sampling %d fault pairs for each operation with seed %d.\n", *sampleSize, *sampleSeed)
	}
	m.Run()
}

// TestCrashpoints injects every fault at every controller call of every operation. With -sample or
// -state, it also injects a second fault at the calls that follow the first.
func TestCrashpoints(t *testing.T) {
	switch {
	case *only != "":
		runCase(t, parseCase(t, *only))
	case *statePath != "":
		runAllPairs(t, *statePath, selectOperations(t, allOperations()), selectShards(t))
	default:
		runSinglesAndSample(t, operations())
	}
}

// TestCrashpoints_Jobs injects every fault at every store and host call of every job scenario.
func TestCrashpoints_Jobs(t *testing.T) { runSinglesAndSample(t, jobOperations()) }

func runSinglesAndSample(t *testing.T, ops []operation) {
	shards := selectShards(t)
	for _, o := range selectOperations(t, ops) {
		t.Run(o.name, func(t *testing.T) {
			t.Parallel()
			var pairs []testCase
			singles, missed := singleFaults(t, o), 0
			for _, single := range singles {
				res, ok := runSubtest(t, single)
				if ok && res.hit == 0 && o.job == nil && !mayVary(single.points[0].Call) {
					missed++
				}
				if ok && *sampleSize > 0 {
					pairs = append(pairs, shards.filter(withSecondFault(single, res.seen))...)
				}
			}
			// Rollouts are evaluated concurrently with the service's worker, so a few writes depend on which
			// of the two is scheduled first.
			if 5*missed > len(singles) {
				t.Errorf("%d of %d faults were not injected: the operation is not deterministic", missed, len(singles))
			}
			if *sampleSize == 0 {
				return
			}
			chosen, injected := sample(pairs, *sampleSize, *sampleSeed), 0
			for _, pair := range chosen {
				if res, _ := runSubtest(t, pair); res.hit == 2 {
					injected++
				}
			}
			fmt.Printf("%s: ran %d single faults and %d of the %d pairs in shards %s; %d passed with both faults injected.\n",
				o.name, len(singles), len(chosen), len(pairs), *shardRange, injected)
		})
	}
}

// sample returns up to n of the cases. Whether a case is preferred to another depends only on the seed
// and their IDs, so a call that occurs in only some runs barely changes the result.
func sample(cases []testCase, n int, seed uint64) []testCase {
	type ranked struct {
		testCase
		rank uint64
	}
	all := make([]ranked, len(cases))
	for i, c := range cases {
		all[i] = ranked{c, rand.NewPCG(seed, uint64(hash(c.id()))).Uint64()}
	}
	slices.SortFunc(all, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	out := make([]testCase, min(n, len(all)))
	for i := range out {
		out[i] = all[i].testCase
	}
	return out
}

// singleFaults runs an operation without faults, and returns a case for each fault at each of its calls.
func singleFaults(t *testing.T, o operation) []testCase {
	baseline := run(t, testCase{op: o}, inMemory)
	if len(baseline.seen) < 3 {
		t.Fatalf("only %d points were seen", len(baseline.seen))
	}
	return withFaultAt(testCase{op: o}, baseline.seen)
}

// withSecondFault returns the pairs that start with a single fault. seen lists the calls of its run.
func withSecondFault(single testCase, seen []crashpoints.Point) []testCase {
	first := single.points[0].Name()
	i := slices.IndexFunc(seen, func(p crashpoints.Point) bool { return p.Name() == first })
	if i < 0 {
		return nil
	}
	return withFaultAt(single, seen[i+1:])
}

// withFaultAt returns the cases that add one fault at one of the points to c.
func withFaultAt(c testCase, points []crashpoints.Point) (out []testCase) {
	for _, point := range points {
		at := append(slices.Clip(c.points), point)
		for _, f := range point.Faults {
			if c.op.exclusive && f == crashpoints.Reordered {
				continue // reordering an assign after its stop unavoidably overlaps two instances
			}
			out = append(out, testCase{c.op, at, append(slices.Clip(c.faults), f)})
		}
	}
	return out
}

// runSubtest runs a case as a subtest. If it fails, it prints the command that reproduces the failure
// at once, because the output of tests appears only when they end.
func runSubtest(t *testing.T, c testCase) (res result, passed bool) {
	if !t.Run(c.id(), func(t *testing.T) { res = runCase(t, c); passed = !t.Failed() }) {
		fmt.Println("Failed:", reproduceCommand(c.id()))
	}
	return res, passed
}

func reproduceCommand(id string) string {
	return fmt.Sprintf("go test -tags integration ./internal/testutil/crashpoints -run '^TestCrashpoints$' -case '%s'", id)
}

// runCase runs a case in memory, and some cases also on SQLite.
func runCase(t *testing.T, c testCase) result {
	// A panic ends the process. With GODEBUG=tracebacklabels=1, its stack trace names the case.
	pprof.SetGoroutineLabels(pprof.WithLabels(t.Context(), pprof.Labels("case", c.id())))
	res := run(t, c, inMemory)
	if c.op.job != nil {
		return res
	}
	if res.hit < len(c.points) {
		t.Logf("only %d of %d faults were injected", res.hit, len(c.points))
	}
	if hash("again "+c.id())%sqliteSampleRate == 0 {
		run(t, c, onDisk)
	}
	return res
}

// mayVary reports whether the number of such calls depends on batching, as it does for reports and
// the discovery engine's writes.
func mayVary(call string) bool {
	return strings.HasPrefix(call, "report ") || strings.Contains(call, history.KindTransition.Name+" ") ||
		strings.Contains(call, history.KindInstance.Name+" ") || strings.Contains(call, engine.KindTombstone.Name+" ")
}

func onDisk(t *testing.T) store.Store {
	parent := "/dev/shm"
	if _, err := os.Stat(parent); err != nil {
		parent = os.TempDir()
	}
	dir, err := os.MkdirTemp(parent, "crashpoints")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	s, err := sqlite.Open(sqlite.Options{Path: filepath.Join(dir, "store.db")})
	if err != nil {
		t.Fatal(err)
	}
	return s
}
