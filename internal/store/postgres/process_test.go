//go:build integration

package postgres

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
)

// Eight writers run in two processes, one of which is killed repeatedly.
func TestApply_ExactlyOnceDespiteKilledWriters(t *testing.T) {
	o := newOptions(t)
	var last atomic.Uint64
	var wg sync.WaitGroup
	watchers := make([]*mirrorWatcher, 3)
	stores := make([]*Store, len(watchers))
	for i := range watchers {
		watchers[i] = &mirrorWatcher{mirror: storetest.NewReplica(), seen: map[string]uint64{}}
		stores[i] = mustOpen(t, o)
		wg.Go(func() {
			if err := watchers[i].watchWithRestarts(testContext(t), stores[i], last.Load); err != nil {
				t.Errorf("watcher: %v", err)
			}
		})
	}
	steady := startChild(t, "write", "steady", o)
	acks := make(chan map[string]uint64)
	go func() { acks <- steady.acknowledged() }()
	acknowledged := runAndKillWriters(t, o)
	if err := steady.stdin.Close(); err != nil {
		t.Fatal(err)
	}
	maps.Copy(acknowledged, <-acks)
	if err := steady.Wait(); err != nil {
		t.Fatal(err)
	}
	list, sequence, err := stores[0].List(testContext(t), store.Query{})
	if err != nil {
		t.Fatal(err)
	}
	last.Store(sequence)
	// Wake blocked watchers so that they return.
	mustSucceed(t, applyAsync(testContext(t), stores[0], putRequest("wake")))
	wg.Wait()
	for _, f := range watchers {
		delete(f.mirror.Documents, putRequest("wake").Writes[0].Key)
		sameDocuments(t, f.mirror.Documents, list)
		for id, sequence := range acknowledged {
			if f.seen[id] != sequence {
				t.Errorf("%s was acknowledged at %d and seen at %d", id, sequence, f.seen[id])
			}
		}
	}
	t.Logf("%d acknowledged, %d seen", len(acknowledged), len(watchers[0].seen))
}

// runAndKillWriters kills children at random times and returns their acknowledged writes.
func runAndKillWriters(t *testing.T, o Options) map[string]uint64 {
	all := map[string]uint64{} // sequence numbers, keyed by Apply ID
	for i := range 8 {
		c := startChild(t, "write", fmt.Sprint("killed", i), o)
		for range 1 + rand.IntN(60) { // wait for some progress
			if !c.lines.Scan() {
				t.Fatalf("the child exited: %v", c.Wait())
			}
			var id string
			var sequence uint64
			if _, err := fmt.Sscanf(c.lines.Text(), "ack %s %d", &id, &sequence); err != nil {
				t.Fatal(err)
			}
			all[id] = sequence
		}
		time.Sleep(rand.N(5 * time.Millisecond)) // vary the point within a commit
		if err := c.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		maps.Copy(all, c.acknowledged())
		if c.Wait() == nil {
			t.Fatal("the child exited before it was killed")
		}
	}
	return all
}

func TestApply_CompareAndSwapAcrossProcesses(t *testing.T) {
	o := newOptions(t)
	one, two := startChild(t, "lead", "one", o), startChild(t, "lead", "two", o)
	acks := make(chan map[string]uint64)
	go func() { acks <- one.acknowledged() }()
	won := two.acknowledged()
	maps.Copy(won, <-acks)
	for _, c := range []*child{one, two} {
		if err := c.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	sequences := map[uint64]bool{}
	for _, sequence := range won {
		sequences[sequence] = true
	}
	list, _, err := mustOpen(t, o).List(testContext(t), store.Query{Kind: "lease"})
	if err != nil || len(list) != 1 || string(list[0].Body) != "200" || len(sequences) != 200 {
		t.Fatalf("got %d commits and %v, %v; want 200 increments", len(sequences), list, err)
	}
}
