// Package sourcetest is the conformance suite for implementations of source.Source.
package sourcetest

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Fixture is the source under test, with functions that manipulate the system that it watches.
type Fixture struct {
	Source source.Source
	// Set gives the service "web" exactly these addresses. Unchanged instances keep their IDs.
	Set func(addresses ...string)
	// Break makes the system unreadable or its listings incomplete, until the next Set.
	Break func()
	// Declared, if not nil, is what services declare after each call to Set or Break.
	Declared *source.Declarations
}

// Run tests a source in virtual time, with a new fixture for each case.
func Run(t *testing.T, newFixture func(*testing.T) Fixture) {
	all := []string{"10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"}
	for name, disturb := range map[string]func(Fixture, *Harness){
		"Idle":                 func(Fixture, *Harness) {},
		"Failure":              func(f Fixture, _ *Harness) { f.Break() },
		"NewTerm":              func(_ Fixture, h *Harness) { h.Restart() },
		"NewTermDuringFailure": func(f Fixture, h *Harness) { f.Break(); h.Restart() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				h := NewHarness(t, f.Source)
				declare := func() {
					if f.Declared != nil {
						h.Declare(*f.Declared)
					}
				}
				converge := func(want []string) {
					t.Helper()
					f.Set(want...)
					declare()
					h.Tick(2 * source.ConfirmTicks)
					h.Expect(want...)
				}
				converge(all[:1])
				converge(all)
				next := h.index.NextNumericID()
				disturb(f, h)
				declare()
				for range 120 {
					h.Tick(1)
					h.Expect(all...)
				}
				converge(all[1:])
				converge(nil)
				if h.index.NextNumericID() != next || h.index.Len() != 0 {
					t.Errorf("%d instances changed identity, %d were not deleted", h.index.NextNumericID()-next, h.index.Len())
				}
			})
		})
	}
}

// Harness runs a source as the leader would, and tracks the instances that it reports. It must be
// used inside synctest.Test.
type Harness struct {
	t        *testing.T
	source   source.Source
	stop     func()
	index    *registry.Index
	feed     *inventory.Feed
	declared atomic.Pointer[source.Declarations]
	shard    *shard
}

// shard owns all instances. It runs functions under a lock instead of on a goroutine of its own.
type shard struct {
	harness   *Harness
	mu        sync.Mutex
	eval      *evaluate.Evaluator
	inventory *inventory.Inventory
}

func (s *shard) Post(f func(*inventory.Inventory)) { s.Do(f) }

func (s *shard) Do(f func(*inventory.Inventory)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.inventory)
}

func (s *shard) Declarations() *source.Declarations   { return s.harness.declared.Load() }
func (s *shard) Route(string) routing.Route           { return routing.Route{} }
func (s *shard) Contract(string) eligibility.Contract { return eligibility.DefaultContract() }
func (s *shard) Put(x registry.Instance)              { s.eval.SetInstance(x, nil) }
func (s *shard) Unready(uint32)                       {}
func (s *shard) PublishNow()                          {}

func (s *shard) Remove(x registry.Instance) {
	s.eval.RemoveInstance(x.NumericID)
	s.harness.index.Remove(x.ID)
}

// Declare replaces what the services declare about their sources.
func (h *Harness) Declare(d source.Declarations) { h.declared.Store(&d) }

// NewHarness starts a simulated leader that runs s until the test ends.
func NewHarness(t *testing.T, s source.Source) *Harness {
	h := &Harness{t: t, source: s, stop: func() {}, index: registry.NewIndex(1, nil)}
	h.shard = &shard{harness: h, eval: evaluate.New(view.Version{}, view.Epoch{}, 1)}
	h.Declare(source.Declarations{})
	h.Restart()
	t.Cleanup(func() { h.stop() })
	return h
}

// Restart simulates a change of leader, keeping the registered instances.
func (h *Harness) Restart() {
	h.stop()
	s, counters := h.shard, new(evidence.Counters)
	s.inventory = inventory.New(inventory.Config{
		Owner: s, Eval: s.eval, Ingest: evidence.New(1, counters, nil), Deployments: noDeployments{}, Index: h.index, Log: slog.New(slog.DiscardHandler),
	})
	h.feed = inventory.NewFeed(inventory.FeedConfig{
		Sources: []source.Source{h.source}, Shards: []inventory.Shard{s}, Index: h.index, Deployments: noDeployments{},
		Discarded: &counters.Discarded, Declarations: h.declared.Load, Visit: s.Do,
		Persist: func(ctx context.Context, _ registry.Instance) error { return ctx.Err() },
	})
	for x := range s.eval.Health("web").Records {
		s.inventory.Restore(x, h.feed.ScopeOf(x))
	}
	ctx, cancel := context.WithCancel(h.t.Context())
	var group sync.WaitGroup
	h.stop = func() { cancel(); group.Wait() }
	h.feed.Start(ctx, &group)
}

// Tick runs the leader's once-per-second update n times, one second apart.
func (h *Harness) Tick(n int) {
	for range n {
		time.Sleep(time.Second)
		h.feed.Tick(h.shard.eval.Now() + 1)
		h.shard.Do(func(inv *inventory.Inventory) {
			inv.Tick()
			h.shard.eval.Advance(evidence.Tick{Number: h.shard.eval.Now() + 1})
		})
		_, differences := h.feed.Compare(true)
		for _, d := range differences {
			if d.Kind != inventory.UnconfirmedRemoval && d.Kind != inventory.Expired {
				h.t.Errorf("a change was not applied: %+v", d)
			}
		}
	}
}

// Expect fails the test unless the instances of "web" have exactly these sorted addresses.
func (h *Harness) Expect(want ...string) {
	h.t.Helper()
	h.shard.mu.Lock()
	defer h.shard.mu.Unlock()
	var got []string
	for x := range h.shard.eval.Health("web").Records {
		if !x.Gone {
			got = append(got, x.Address)
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		h.t.Fatalf("registered addresses = %v, want %v", got, want)
	}
}

// noDeployments is a stub deploy controller that has no services.
type noDeployments struct{}

func (noDeployments) HasService(string) bool        { return false }
func (noDeployments) StoppingSlots(string) []string { return nil }
func (noDeployments) CurrentSlots(string) []string  { return nil }
func (noDeployments) IsHostExcluded(string) bool    { return false }
