//go:build integration

package crashpoints_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/sqlite"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// Sampling rates, as one in N, for fault pairs and for repeating a case on SQLite.
const (
	pairSampleRate   = 400
	sqliteSampleRate = 50
)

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

// shard returns a filter for the cases selected by FAIRLEAD_SHARD=i/n, where i starts at 0.
func shard(t *testing.T) func(id string) bool {
	s := os.Getenv("FAIRLEAD_SHARD")
	if s == "" {
		return func(string) bool { return true }
	}
	var i, n uint32
	if _, err := fmt.Sscanf(s, "%d/%d", &i, &n); err != nil || n == 0 || i >= n {
		t.Fatalf("FAIRLEAD_SHARD=%q is not i/n", s)
	}
	return func(id string) bool { return hash(id)%n == i }
}

// TestCrashpoints injects every fault at every controller call of every operation. With -pairs, it
// also injects a second fault at the calls that follow the first.
func TestCrashpoints(t *testing.T) {
	if *only != "" {
		run(t, parseCase(t, *only), inMemory)
		return
	}
	inShard, started := shard(t), time.Now()
	var cases atomic.Int64
	t.Cleanup(func() {
		took := time.Since(started)
		t.Logf("%d cases in %s: %.0f per minute", cases.Load(), took.Round(time.Second), float64(cases.Load())/took.Minutes())
	})
	for _, o := range operations() {
		t.Run(o.name, func(t *testing.T) {
			t.Parallel()
			baseline := run(t, testCase{op: o}, inMemory)
			if len(baseline.seen) < 3 {
				t.Fatalf("only %d points were seen", len(baseline.seen))
			}
			for _, point := range baseline.seen {
				for _, f := range point.Faults {
					if o.exclusive && f == crashpoints.Reordered {
						continue // reordering an assign after its stop unavoidably overlaps two instances
					}
					p := testCase{o, []crashpoints.Point{point}, []crashpoints.Fault{f}}
					runWithPairs(t, p, inShard, &cases)
				}
			}
		})
	}
}

// mayVary reports whether the number of such calls depends on batching, as it does for reports and
// the discovery engine's writes.
func mayVary(call string) bool {
	return strings.HasPrefix(call, "report ") || strings.Contains(call, history.KindTransition+" ") || strings.Contains(call, history.KindInstance+" ")
}

// runWithPairs runs a single-fault case and the fault pairs that start with it.
func runWithPairs(t *testing.T, p testCase, inShard func(string) bool, cases *atomic.Int64) {
	if *pairs != "all" && !inShard(p.id()) {
		return
	}
	var res result
	ok := t.Run(p.id(), func(t *testing.T) {
		cases.Add(1)
		res = run(t, p, inMemory)
		if res.hit == 0 && !mayVary(p.points[0].Call) {
			t.Errorf("the point was not reached: the operation is not deterministic")
		}
		if hash(p.id())%sqliteSampleRate == 0 {
			run(t, p, onDisk)
		}
	})
	if !ok || *pairs == "none" {
		return
	}
	after := false
	for _, second := range res.seen {
		if second.Name() == p.points[0].Name() {
			after = true
			continue
		}
		if !after {
			continue
		}
		for _, f := range second.Faults {
			if p.op.exclusive && f == crashpoints.Reordered {
				continue
			}
			both := testCase{p.op, []crashpoints.Point{p.points[0], second}, []crashpoints.Fault{p.faults[0], f}}
			if !inShard(both.id()) || *pairs == "sample" && hash(both.id())%pairSampleRate != 0 {
				continue
			}
			t.Run(both.id(), func(t *testing.T) {
				cases.Add(1)
				run(t, both, inMemory)
				if hash("again "+both.id())%sqliteSampleRate == 0 {
					run(t, both, onDisk)
				}
			})
		}
	}
}

// TestCrashpoints_Jobs injects every fault at every store and host call of every scenario.
func TestCrashpoints_Jobs(t *testing.T) {
	for _, s := range jobScenarios() {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			for _, point := range runJobScenario(t, s, nil) {
				for _, fault := range point.Faults {
					t.Run(point.Name()+" = "+string(fault), func(t *testing.T) {
						runJobScenario(t, s, crashpoints.Plan{point.Name(): fault})
					})
				}
			}
		})
	}
}
