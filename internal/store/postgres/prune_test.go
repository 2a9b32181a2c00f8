//go:build integration

package postgres

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// clock is a manually advanced clock.
type clock struct{ milliseconds atomic.Int64 }

func newClock() *clock {
	c := &clock{}
	c.advance(60 * 365 * 24 * time.Hour)
	return c
}

func (c *clock) now() time.Time          { return time.UnixMilli(c.milliseconds.Load()) }
func (c *clock) advance(d time.Duration) { c.milliseconds.Add(d.Milliseconds()) }

func TestPrune_BoundsRowsAndKeepsApplyIDs(t *testing.T) {
	o := newOptions(t)
	clock := newClock()
	o.MaxLogRows, o.Now = 50, clock.now
	s := mustOpen(t, o)
	first := mustSucceed(t, applyAsync(testContext(t), s, putRequest("a000")))
	for i := 1; i < 200; i++ {
		mustSucceed(t, applyAsync(testContext(t), s, putRequest(fmt.Sprintf("a%03d", i))))
	}
	conn := rawConn(t, o.URL)
	counted := func() int { return count(t, conn, "SELECT count(*) FROM "+o.Schema+".changes") }
	if n := counted(); n != 200 {
		t.Fatalf("%d changes before pruning, want 200", n)
	}
	clock.advance(2 * time.Minute) // within the retention period
	last := mustSucceed(t, applyAsync(testContext(t), s, putRequest("last")))
	next := mustSucceed(t, applyAsync(testContext(t), s, putRequest("next"))) // queued behind the first pruning batch
	eventually(t, "the log is pruned to its limit and log_rows matches", func() bool {
		return count(t, conn, `SELECT count(*) FROM `+o.Schema+`.changes c, `+o.Schema+`.head h WHERE h.log_rows IN (50, 51)
			AND h.log_rows = (SELECT count(*) FROM `+o.Schema+`.changes)`) > 0
	})
	if _, err := s.Watch(testContext(t), first.Sequence); !errors.Is(err, store.ErrTooOld) {
		t.Fatalf("got %v, want too old", err)
	}
	w := mustWatch(t, mustOpen(t, o), last.Sequence-1)
	if one, two := nextID(t, w), nextID(t, w); one != "last" || two != "next" || next.Sequence <= last.Sequence {
		t.Fatalf("got %s, %s", one, two)
	}
	if r := mustSucceed(t, applyAsync(testContext(t), s, putRequest("a000"))); !r.Repeated || r.Sequence != first.Sequence {
		t.Fatalf("got %+v", r)
	}
}

func TestPrune_DeletesExpiredCommitsInBatches(t *testing.T) {
	o := newOptions(t)
	clock := newClock()
	o.Now = clock.now
	writer := mustOpen(t, o)
	mustSucceed(t, applyAsync(testContext(t), writer, putRequest("old")))
	conn := rawConn(t, o.URL)
	// Add a backlog of two and a half batches.
	rawExec(t, conn, `INSERT INTO `+o.Schema+`.commits SELECT n, 'old-' || n, '', $1 FROM generate_series(100, 100 + $2::integer) n`, clock.now(), pruneLimit*5/2)
	rawExec(t, conn, `SELECT setval('`+o.Schema+`.numbers', 100000)`)
	if err := writer.Close(); err != nil {
		t.Fatal(err)
	}
	clock.advance(time.Hour + 2*time.Minute)
	other := mustOpen(t, o)
	mustSucceed(t, applyAsync(testContext(t), other, putRequest("new")))
	eventually(t, "expired commits are pruned", func() bool { return count(t, conn, "SELECT count(*) FROM "+o.Schema+".commits") == 1 })
	if n := count(t, conn, "SELECT count(*) FROM "+o.Schema+".documents"); n != 2 {
		t.Fatalf("%d documents", n)
	}
	if r := mustSucceed(t, applyAsync(testContext(t), other, store.Transaction{ID: "old", Writes: putRequest("again").Writes})); r.Repeated {
		t.Fatal("an expired Apply ID was not pruned")
	}
}

func TestWatch_CatchesUpInBatches(t *testing.T) {
	o := newOptions(t)
	s := mustOpen(t, o)
	const n = 3 * maxReadCommits
	for i := range n {
		mustSucceed(t, applyAsync(testContext(t), s, putRequest(fmt.Sprintf("a%03d", i))))
	}
	w := mustWatch(t, mustOpen(t, o), 0) // has none of these commits in memory
	for i := range n {
		if id := nextID(t, w); id != fmt.Sprintf("a%03d", i) {
			t.Fatalf("got %s, want a%03d", id, i)
		}
	}
}
