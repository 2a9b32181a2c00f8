package routetable_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// publisher simulates the control plane's route table.
type publisher struct {
	epoch   view.Epoch
	counter uint64
	routes  map[string]routetable.Route // keyed by service
	floor   uint64
}

func newPublisher(incarnation string) *publisher {
	return &publisher{
		epoch:  view.Epoch{Incarnation: incarnation, Number: 1, Nonce: "n1"},
		routes: map[string]routetable.Route{},
	}
}

func (w *publisher) set(r routetable.Route) {
	w.counter++
	r.Sequence = w.counter
	w.routes[r.Service] = r
}

func (w *publisher) remove(service string) { w.set(routetable.Route{Service: service, Deleted: true}) }

// collect drops a tombstone.
func (w *publisher) collect(service string) {
	w.counter++
	w.floor = w.counter
	delete(w.routes, service)
}

func (w *publisher) table() *routetable.Table {
	var routes []routetable.Route
	for _, r := range w.routes {
		routes = append(routes, r)
	}
	t := routetable.NewTable(view.Version{Incarnation: w.epoch.Incarnation, Epoch: w.epoch.Number, Counter: w.counter}, w.epoch, routes)
	t.MinDeltaBase = w.floor
	return t
}

func route(service string, n int) routetable.Route {
	revision := fmt.Sprintf("%s-%05d", service, n)
	return routetable.Route{
		Service: service, Hosts: []string{service + ".localhost"},
		Splits: []routetable.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}},
	}
}

var authenticated = routetable.ApplyOptions{Authenticated: true}

func mustApply(t *testing.T, h *routetable.Cache, d routetable.Delta, r routetable.ApplyOptions) (*routetable.Cache, routetable.ApplyResult) {
	t.Helper()
	next, result, err := h.Apply(d, r)
	if err != nil {
		t.Fatalf("Apply(%s) = %v", d.To, err)
	}
	return next, result
}

func wantRejected(t *testing.T, h *routetable.Cache, d routetable.Delta, r routetable.ApplyOptions, want error) {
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
func wantServing(t *testing.T, h *routetable.Cache, service string, n int) {
	t.Helper()
	r, ok := h.Serving().Route(service)
	if !ok || len(r.Splits) != 1 || r.Splits[0].Revision != fmt.Sprintf("%s-%05d", service, n) {
		t.Fatalf("service %s is served as %+v (%v), want revision %d", service, r, ok, n)
	}
}
