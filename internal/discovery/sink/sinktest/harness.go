package sinktest

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// Service is the name of the service whose views a Leader publishes.
const Service = "web"

// Leader publishes views and tracks acknowledgements, as the control plane's leader does.
type Leader struct {
	Watch   *viewwatch.Watch
	Acks    *acks.Tracker
	Feed    *sink.Feed
	counter uint64
}

var epoch = view.Epoch{Incarnation: "test", Number: 1}

// NewLeader returns a Leader that has published no view.
func NewLeader() *Leader {
	l := &Leader{Watch: &viewwatch.Watch{}}
	l.Acks = acks.New(l.Watch, acks.Config{})
	l.Feed = sink.NewFeed(l.Watch)
	l.Watch.BeginTerm(epoch)
	return l
}

// View returns a view with a healthy endpoint at each address. The addresses are also the IDs.
func View(addresses ...string) *view.Service {
	v := &view.Service{Name: Service}
	for _, a := range slices.Sorted(slices.Values(addresses)) {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: a, Address: a, Weight: view.FullWeight, Verdict: view.Eligible})
	}
	return v
}

// Publish gives v the next version and publishes it.
func (l *Leader) Publish(v *view.Service) {
	l.counter++
	v.Epoch, v.Version = epoch, view.Version{Incarnation: epoch.Incarnation, Epoch: epoch.Number, Counter: l.counter}
	l.Watch.Publish(v, viewdiff.Removes)
}

// MayStop reports whether a planned stop of the instance would go ahead.
func (l *Leader) MayStop(id string) bool { return l.Acks.StaleCallers(Service, []string{id}).Empty() }

// Start runs a reconciler until stop is called or the test ends. It fills in the missing fields of cfg.
func (l *Leader) Start(t *testing.T, driver sink.Driver, cfg sink.Config) (r *sink.Reconciler, stop func()) {
	cfg.Name, cfg.Service, cfg.Feed, cfg.Acks = "lb", Service, l.Feed, l.Acks
	cfg.Open = func(context.Context) (sink.Driver, error) { return driver, nil }
	if cfg.CheckLeader == nil {
		cfg.CheckLeader = func(context.Context) error { return nil }
	}
	r = sink.New(cfg)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return r, stop
}

// Eventually waits until check returns "", and otherwise fails the test with its last result.
func Eventually(t *testing.T, check func() string) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(20 * time.Millisecond) {
		problem := check()
		if problem == "" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal(problem)
		}
	}
}

// Ledger implements [sink.Ledger] in memory.
type Ledger struct {
	Addresses []netip.AddrPort
	Err       error // returned by Save
}

func (l *Ledger) Load(context.Context) ([]netip.AddrPort, error) { return l.Addresses, nil }

func (l *Ledger) Save(_ context.Context, addresses []netip.AddrPort) error {
	if l.Err == nil {
		l.Addresses = addresses
	}
	return l.Err
}
