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

// sampled of the pairs are tried, one in so many; and one case in so many is
// tried again over SQLite.
const (
	pairsSampled = 400
	onSQLite     = 50
)

func onDisk(t *testing.T) store.Store {
	folder := "/dev/shm"
	if _, err := os.Stat(folder); err != nil {
		folder = os.TempDir()
	}
	dir, err := os.MkdirTemp(folder, "crashpoints")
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

// shard says whether a case is of this shard: FAIRLEAD_SHARD=i/n, i from 0.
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

// TestCrashpoints tries every operation with every fault at every call of the
// controller, and pairs of faults, the second in what follows the first.
func TestCrashpoints(t *testing.T) {
	if *only != "" {
		run(t, parse(t, *only), inMemory)
		return
	}
	mine, began := shard(t), time.Now()
	var cases atomic.Int64
	t.Cleanup(func() {
		took := time.Since(began)
		t.Logf("%d cases in %s: %.0f per minute", cases.Load(), took.Round(time.Second), float64(cases.Load())/took.Minutes())
	})
	for _, o := range operations() {
		t.Run(o.name, func(t *testing.T) {
			t.Parallel()
			calm := run(t, plan{op: o}, inMemory)
			if len(calm.seen) < 3 {
				t.Fatalf("only %d points were seen", len(calm.seen))
			}
			for _, point := range calm.seen {
				for _, f := range point.Faults {
					if o.exclusive && f == crashpoints.Reordered {
						continue // a host that starts what it was told to stop runs two at once
					}
					p := plan{o, []crashpoints.Point{point}, []crashpoints.Fault{f}}
					single(t, p, mine, &cases)
				}
			}
		})
	}
}

// mayVary says that the call is one of those of which there are more or fewer
// by how many changes are seen as one: a report, and what the discovery plane
// makes of them in a second.
func mayVary(call string) bool {
	return strings.HasPrefix(call, "report ") || strings.Contains(call, history.KindTransition+" ") || strings.Contains(call, history.KindInstance+" ")
}

// single runs a case of one fault, and the pairs that begin with it.
func single(t *testing.T, p plan, mine func(string) bool, cases *atomic.Int64) {
	if *pairs != "all" && !mine(p.id()) {
		return
	}
	var res result
	ok := t.Run(p.id(), func(t *testing.T) {
		cases.Add(1)
		res = run(t, p, inMemory)
		if res.hit == 0 && !mayVary(p.points[0].Call) {
			t.Errorf("the point was not reached: the operation does not always do the same")
		}
		if hash(p.id())%onSQLite == 0 {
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
			both := plan{p.op, []crashpoints.Point{p.points[0], second}, []crashpoints.Fault{p.faults[0], f}}
			if !mine(both.id()) || *pairs == "sample" && hash(both.id())%pairsSampled != 0 {
				continue
			}
			t.Run(both.id(), func(t *testing.T) {
				cases.Add(1)
				run(t, both, inMemory)
				if hash("again "+both.id())%onSQLite == 0 {
					run(t, both, onDisk)
				}
			})
		}
	}
}
