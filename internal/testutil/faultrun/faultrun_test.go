package faultrun

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

func read(start, end time.Duration, value string) operation {
	return operation{value: value, start: start, end: end}
}

func write(start, end time.Duration, expected, value string, result outcome) operation {
	return operation{write: true, expected: expected, value: value, outcome: result, start: start, end: end}
}

func TestHistory(t *testing.T) {
	const zero = initialValue
	for _, tc := range []struct {
		name    string
		history history
		illegal bool
		lost    int
	}{
		{"one of two concurrent writes wins", history{write(1, 4, zero, "a", conflicted), write(2, 3, zero, "b", succeeded), read(5, 6, "b")}, false, 0},
		{"a concurrent read returns the old value", history{write(1, 4, zero, "a", succeeded), read(2, 3, zero), read(5, 6, "a")}, false, 0},
		{"an indeterminate write has no effect", history{write(1, 2, zero, "a", indeterminate), write(3, 4, zero, "b", succeeded), read(5, 6, "b")}, false, 0},
		{"an indeterminate write takes effect late", history{write(1, 2, zero, "a", indeterminate), read(3, 4, zero), write(5, 6, zero, "b", conflicted), read(7, 8, "a")}, false, 0},
		{"an indeterminate write is undone", history{write(1, 2, zero, "a", indeterminate), read(3, 4, "a"), read(5, 6, zero)}, true, 0},
		{"an indeterminate write ignores its condition", history{write(1, 2, zero, "a", succeeded), write(3, 4, zero, "b", indeterminate), read(5, 6, "b")}, true, 1},
		{"a value is read before its write", history{read(1, 2, "a"), write(3, 4, zero, "a", indeterminate), read(5, 6, "a")}, true, 0},
		{"a read is stale", history{write(1, 2, zero, "a", succeeded), read(3, 4, zero), read(5, 6, "a")}, true, 0},
		{"an acknowledged write is undone", history{write(1, 2, zero, "a", succeeded), read(3, 4, zero)}, true, 1},
		{"both concurrent writes win", history{write(1, 4, zero, "a", succeeded), write(2, 3, zero, "b", succeeded), read(5, 6, "b")}, true, 1},
		{"a conflict has no cause", history{write(1, 2, zero, "a", conflicted), read(3, 4, zero)}, true, 0},
		{"a conflicting write takes effect", history{write(1, 2, zero, "a", conflicted), read(3, 4, "a")}, true, 0},
		{"a rejected write takes effect", history{write(1, 2, zero, "a", rejected), read(3, 4, "a")}, true, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if err := tc.history.checkLinearizable(filepath.Join(t.TempDir(), "history.html")); (err != nil) != tc.illegal {
				t.Errorf("checkLinearizable() = %v, want an error: %t", err, tc.illegal)
			}
			if lost := tc.history.lostWrites(); len(lost) != tc.lost {
				t.Errorf("lostWrites() = %v, want %d", lost, tc.lost)
			}
		})
	}
}

// flakyRegister drops every third write or its response. If forgetful is set, it also loses one write
// that it has acknowledged.
type flakyRegister struct {
	forgetful bool

	mu      sync.Mutex
	current versioned
	writes  int
}

func (r *flakyRegister) read(context.Context) (versioned, error) {
	time.Sleep(time.Millisecond)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current, nil
}

func (r *flakyRegister) write(_ context.Context, version uint64, value string) outcome {
	time.Sleep(time.Millisecond)
	r.mu.Lock()
	defer r.mu.Unlock()
	if version != r.current.version {
		return conflicted
	}
	r.writes++
	if r.writes%6 != 0 && (!r.forgetful || r.writes != 10) {
		r.current = versioned{value, version + 1}
	}
	if r.writes%3 == 0 {
		return indeterminate
	}
	return succeeded
}

func TestRecorder_DetectsOnlyRealLoss(t *testing.T) {
	for _, forgetful := range []bool{false, true} {
		reg := &flakyRegister{forgetful: forgetful, current: versioned{initialValue, 1}}
		r := &recorder{clients: []register{reg, reg, reg}, period: time.Second}
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			r.run(ctx)
			if err := r.finish(t.Context()); err != nil {
				t.Fatal(err)
			}
		})
		if r.history.countWrites(conflicted) == 0 || r.history.countWrites(indeterminate) == 0 {
			t.Error("the history lacks conflicts or indeterminate writes")
		}
		for _, c := range checkHistory("flaky", r.history, filepath.Join(t.TempDir(), "history.html")) {
			if failed := len(c.Problems) > 0; failed != forgetful {
				t.Errorf("forgetful = %t: %+v", forgetful, c)
			}
		}
	}
}

func TestReport_EveryRuleCanFail(t *testing.T) {
	violate := func(kind regionsim.ViolationKind) func(*observations) {
		return func(o *observations) {
			o.violations = map[regionsim.ViolationKind]regionsim.Violation{kind: {Count: 1}}
		}
	}
	logLine := func(line string) func(*observations) {
		file := filepath.Join(t.TempDir(), "log")
		if err := os.WriteFile(file, []byte("control is up\n"+line+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return func(o *observations) { o.crashes = clustertest.FindCrashes(file) }
	}
	usual := Usage{Heap: 100 * mebibyte, Goroutines: 1000}
	for _, tc := range []struct {
		name   string
		change func(*observations)
		want   []string
	}{
		{"nothing", func(*observations) {}, nil},
		{"lost write", func(o *observations) { o.histories["api"][1].value = initialValue }, []string{ruleDurable, ruleLinearizable}},
		{"no final read", func(o *observations) { o.histories["api"] = nil }, []string{ruleDurable, ruleLinearizable}},
		{"older version", violate(regionsim.VersionDecreased), []string{ruleVersions}},
		{"empty view", violate(regionsim.ServiceEmptied), []string{ruleNotEmptied}},
		{"false withdrawal", violate(regionsim.FalseWithdrawal), []string{ruleWithdrawals}},
		{"wrong digest", violate(regionsim.DigestMismatch), []string{ruleViewContents}},
		{"heap spike", func(o *observations) { o.memory["leader"][8].Heap *= 10 }, nil},
		{"heap leak", func(o *observations) {
			for i := range o.memory["standby"] {
				o.memory["standby"][i].Heap += float64(i) * 10 * mebibyte
			}
		}, []string{ruleMemory}},
		{"goroutine leak", func(o *observations) {
			for i := range o.memory["relays"] {
				o.memory["relays"][i].Goroutines += float64(i) * 100
			}
		}, []string{ruleMemory}},
		{"no samples", func(o *observations) { delete(o.memory, "gateway") }, []string{ruleMemory}},
		{"warning", logLine(`level=WARN msg="cannot reach the store"`), nil},
		{"panic", logLine("panic: runtime error"), []string{ruleNoCrash}},
		{"race", logLine("WARNING: DATA RACE"), []string{ruleNoCrash}},
		{"divergence", func(o *observations) { o.addRecoveryError(errors.New("timed out")) }, []string{ruleConverges}},
	} {
		o := &observations{
			histories: map[string]history{"api": {write(1, 2, initialValue, "a", succeeded), read(3, 4, "a")}},
			memory:    memorySamples{},
		}
		for _, role := range roles {
			o.memory[role] = slices.Repeat([]Usage{usual}, 9)
		}
		tc.change(o)
		report := o.report(t.TempDir())
		var failed []string
		for _, c := range report.Checks {
			if len(c.Problems) > 0 {
				failed = append(failed, strings.TrimSuffix(c.Rule, " (api)"))
			}
		}
		if !slices.Equal(failed, tc.want) || (report.Err() == nil) != (tc.want == nil) {
			t.Errorf("%s: failed rules = %q, want %q; error: %v", tc.name, failed, tc.want, report.Err())
		}
	}
}

func TestNewSchedule(t *testing.T) {
	const duration = 30 * time.Minute
	for seed := range uint64(50) {
		schedule := NewSchedule(seed, duration)
		if !slices.Equal(schedule, NewSchedule(seed, duration)) || slices.Equal(schedule, NewSchedule(seed+1, duration)) {
			t.Fatalf("seed %d does not determine the schedule", seed)
		}
		if short := NewSchedule(seed, 0); len(short) != len(Kinds) {
			t.Errorf("seed %d: the shortest schedule is %v, want one fault of each kind", seed, short)
		}
		repaired, overlaps := map[string]time.Duration{}, 0
		for i, f := range schedule {
			component := kindSpecs[f.Kind].component
			isKill := f.Kind == KillLeader || f.Kind == KillRelay
			if f.At < repaired[component] || f.At+f.Length > duration || isKill && f.At > duration*2/3 || i > 0 && f.At < schedule[i-1].At {
				t.Errorf("seed %d: fault %d is misplaced: %v", seed, i, f)
			}
			repaired[component] = f.At + f.Length
			if i > 0 && f.At < schedule[i-1].At+schedule[i-1].Length {
				overlaps++
			}
		}
		if overlaps == 0 {
			t.Errorf("seed %d: no faults overlap", seed)
		}
	}
}
