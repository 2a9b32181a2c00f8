// Package sourcetest is the conformance suite for implementations of source.Source.
package sourcetest

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// Fixture is a source together with control over the system that it watches.
type Fixture struct {
	Source source.Source
	// Set makes the addresses the only instances of the service "web". Instances that remain keep
	// their identity.
	Set func(addresses ...string)
	// Break makes the system unreadable or its listings incomplete, until the next Set.
	Break func()
}

// Run tests a source in virtual time, with a new fixture for each case.
func Run(t *testing.T, newFixture func(*testing.T) Fixture) {
	all := []string{"10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"}
	for name, disturb := range map[string]func(Fixture, *Leader){
		"Idle":                 func(Fixture, *Leader) {},
		"Failure":              func(f Fixture, _ *Leader) { f.Break() },
		"NewTerm":              func(_ Fixture, l *Leader) { l.Restart() },
		"NewTermDuringFailure": func(f Fixture, l *Leader) { f.Break(); l.Restart() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				l := NewLeader(t, f.Source)
				converge := func(want []string) {
					t.Helper()
					f.Set(want...)
					l.Tick(2 * source.ConfirmTicks)
					l.Expect(want...)
				}
				converge(all[:1])
				converge(all)
				next := l.reg.Next()
				disturb(f, l)
				for range 120 {
					l.Tick(1)
					l.Expect(all...)
				}
				converge(all[1:])
				converge(nil)
				if l.reg.Next() != next || l.reg.Len() != 0 {
					t.Errorf("%d instances changed identity, %d were not deleted", l.reg.Next()-next, l.reg.Len())
				}
			})
		})
	}
}

// Leader runs a source against a real inventory. It must be used inside synctest.Test.
type Leader struct {
	t         *testing.T
	source    source.Source
	stop      func()
	reg       *registry.Registry
	eval      *evaluate.Evaluator
	inventory *inventory.Inventory
	mu        sync.Mutex
}

// NewLeader starts a simulated leader that runs s until the test ends.
func NewLeader(t *testing.T, s source.Source) *Leader {
	l := &Leader{t: t, source: s, stop: func() {}, reg: registry.New(0)}
	l.Restart()
	t.Cleanup(func() { l.stop() })
	return l
}

// Restart simulates a change of leader, keeping the registered instances.
func (l *Leader) Restart() {
	l.stop()
	l.eval = evaluate.New(view.Version{}, view.Epoch{}, 1)
	l.inventory = inventory.New(inventory.Config{
		Lock: &l.mu, Sources: []source.Source{l.source}, Registry: l.reg, Eval: l.eval,
		Ingest: evidence.New(1, 1), Deployments: noDeployments{}, Log: slog.New(slog.DiscardHandler),
		Route:    func(string) routetable.Route { return routetable.Route{} },
		Contract: func(string) eligibility.Contract { return eligibility.Default() },
		Persist:  func(ctx context.Context, _ registry.Instance) error { return ctx.Err() },
		OnChange: func(registry.Instance) {}, OnRemove: func(registry.Instance) {},
		OnUnready: func(uint32, time.Time) {}, Wake: func() {},
	}, nil)
	for _, x := range l.reg.ByService("web") {
		l.inventory.Restore(x, 1)
	}
	ctx, cancel := context.WithCancel(l.t.Context())
	var group sync.WaitGroup
	l.stop = func() { cancel(); group.Wait() }
	l.inventory.Start(ctx, &group)
}

// Tick runs the leader's once-per-second update n times, one second apart.
func (l *Leader) Tick(n int) {
	for range n {
		time.Sleep(time.Second)
		l.inventory.Refresh(true)
		l.mu.Lock()
		l.inventory.Tick()
		l.eval.Advance(evidence.Tick{Number: l.eval.Now() + 1})
		if err := l.inventory.Verify(); err != nil {
			l.t.Error(err)
		}
		l.mu.Unlock()
	}
}

// Expect fails the test unless the instances of "web" have exactly these sorted addresses.
func (l *Leader) Expect(want ...string) {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	var got []string
	for _, x := range l.reg.ByService("web") {
		if !x.Gone {
			got = append(got, x.Address)
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		l.t.Fatalf("registered addresses = %v, want %v", got, want)
	}
}

type noDeployments struct{}

func (noDeployments) HasService(string) bool        { return false }
func (noDeployments) StoppingSlots(string) []string { return nil }
func (noDeployments) Excluded(string) bool          { return false }
