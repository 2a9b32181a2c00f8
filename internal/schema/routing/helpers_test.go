package routing_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// publisher simulates the control plane's route table.
type publisher struct {
	epoch   view.Epoch
	counter uint64
	routes  map[string]routing.Route // keyed by service
	floor   uint64
}

func newPublisher(incarnation string) *publisher {
	return &publisher{
		epoch:  view.Epoch{Incarnation: incarnation, Number: 1, Nonce: "n1"},
		routes: map[string]routing.Route{},
	}
}

func (w *publisher) set(r routing.Route) {
	w.counter++
	r.Sequence = w.counter
	w.routes[r.Service] = r
}

func (w *publisher) remove(service string) { w.set(routing.Route{Service: service, Deleted: true}) }

// collect drops a tombstone.
func (w *publisher) collect(service string) {
	w.counter++
	w.floor = w.counter
	delete(w.routes, service)
}

func (w *publisher) table() *routing.Table {
	var routes []routing.Route
	for _, r := range w.routes {
		routes = append(routes, r)
	}
	t := routing.NewTable(view.Version{Incarnation: w.epoch.Incarnation, Epoch: w.epoch.Number, Counter: w.counter}, w.epoch, routes)
	t.MinDeltaBase = w.floor
	return t
}

func route(service string, n int) routing.Route {
	revision := fmt.Sprintf("%s-%05d", service, n)
	return routing.Route{
		Service: service, Hosts: []string{service + ".localhost"},
		Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}},
	}
}

var authenticated = routing.ApplyOptions{Authenticated: true}

func mustApply(t *testing.T, h *routing.TableCache, d routing.Delta, r routing.ApplyOptions) (*routing.TableCache, routing.ApplyResult) {
	t.Helper()
	next, result, err := h.Apply(d, r)
	if err != nil {
		t.Fatalf("Apply(%s) = %v", d.To, err)
	}
	return next, result
}

func wantRejected(t *testing.T, h *routing.TableCache, d routing.Delta, r routing.ApplyOptions, want error) {
	t.Helper()
	next, _, err := h.Apply(d, r)
	if !errors.Is(err, want) {
		t.Fatalf("Apply(%s) = %v, want %v", d.To, err, want)
	}
	if next != h {
		t.Fatalf("a rejected table changed the cache")
	}
}

// wantServing checks that service routes to revision n.
func wantServing(t *testing.T, h *routing.TableCache, service string, n int) {
	t.Helper()
	r, ok := h.Serving().Route(service)
	if !ok || len(r.Splits) != 1 || r.Splits[0].Revision != fmt.Sprintf("%s-%05d", service, n) {
		t.Fatalf("service %s is served as %+v (%v), want revision %d", service, r, ok, n)
	}
}
