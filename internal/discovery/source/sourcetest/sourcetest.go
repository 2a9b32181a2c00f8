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
				next := h.reg.NextNumericID()
				disturb(f, h)
				declare()
				for range 120 {
					h.Tick(1)
					h.Expect(all...)
				}
				converge(all[1:])
				converge(nil)
				if h.reg.NextNumericID() != next || h.reg.Len() != 0 {
					t.Errorf("%d instances changed identity, %d were not deleted", h.reg.NextNumericID()-next, h.reg.Len())
				}
			})
		})
	}
}

// Harness runs a source as the leader would, and tracks the instances that it reports. It must be
// used inside synctest.Test.
type Harness struct {
	t         *testing.T
	source    source.Source
	stop      func()
	reg       *registry.Registry
	eval      *evaluate.Evaluator
	inventory *inventory.Inventory
	declared  atomic.Pointer[source.Declarations]
	mu        sync.Mutex
}

// Declare replaces what the services declare about their sources.
func (h *Harness) Declare(d source.Declarations) { h.declared.Store(&d) }

// NewHarness starts a simulated leader that runs s until the test ends.
func NewHarness(t *testing.T, s source.Source) *Harness {
	h := &Harness{t: t, source: s, stop: func() {}, reg: registry.New(0)}
	h.Declare(source.Declarations{})
	h.Restart()
	t.Cleanup(func() { h.stop() })
	return h
}

// Restart simulates a change of leader, keeping the registered instances.
func (h *Harness) Restart() {
	h.stop()
	h.eval = evaluate.New(view.Version{}, view.Epoch{}, 1)
	h.inventory = inventory.New(inventory.Config{
		Lock: &h.mu, Sources: []source.Source{h.source}, Registry: h.reg, Eval: h.eval,
		Ingest: evidence.New(1, 1), Deployments: noDeployments{}, Log: slog.New(slog.DiscardHandler),
		Declarations: h.declared.Load,
		Route:        func(string) routing.Route { return routing.Route{} },
		Contract:     func(string) eligibility.Contract { return eligibility.DefaultContract() },
		Persist:      func(ctx context.Context, _ registry.Instance) error { return ctx.Err() },
		OnChange:     func(registry.Instance) {}, OnRemove: func(registry.Instance) {},
		OnUnready: func(uint32, time.Time) {}, Wake: func(bool) {},
	}, nil)
	for _, x := range h.reg.ByService("web") {
		h.inventory.Restore(x, 1)
	}
	ctx, cancel := context.WithCancel(h.t.Context())
	var group sync.WaitGroup
	h.stop = func() { cancel(); group.Wait() }
	h.inventory.Start(ctx, &group)
}

// Tick runs the leader's once-per-second update n times, one second apart.
func (h *Harness) Tick(n int) {
	for range n {
		time.Sleep(time.Second)
		h.inventory.Refresh(true)
		h.mu.Lock()
		h.inventory.Tick()
		h.eval.Advance(evidence.Tick{Number: h.eval.Now() + 1})
		if err := h.inventory.VerifyCache(); err != nil {
			h.t.Error(err)
		}
		h.mu.Unlock()
	}
}

// Expect fails the test unless the instances of "web" have exactly these sorted addresses.
func (h *Harness) Expect(want ...string) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	var got []string
	for _, x := range h.reg.ByService("web") {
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

func (noDeployments) GatewayListeners() routing.GatewayListeners { return routing.GatewayListeners{} }

func (noDeployments) ViewAttributes(_ string, a view.Attributes, _ routing.GatewayListeners) view.Attributes {
	return a
}

func (noDeployments) InstanceCounts(string, string) (desired, reached int, ok bool) {
	return 0, 0, false
}

func (noDeployments) HasService(string) bool        { return false }
func (noDeployments) StoppingSlots(string) []string { return nil }
func (noDeployments) CurrentSlots(string) []string  { return nil }
func (noDeployments) IsHostExcluded(string) bool    { return false }
