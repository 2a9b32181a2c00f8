package routetable_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// world is a plane's half: routes by service, numbered by one counter.
type world struct {
	epoch   view.Epoch
	counter uint64
	routes  map[string]routetable.Route // :: service name → route
	floor   uint64
}

func newWorld(incarnation string) *world {
	return &world{
		epoch:  view.Epoch{Incarnation: incarnation, Number: 1, Nonce: "n1"},
		routes: map[string]routetable.Route{},
	}
}

func (w *world) set(r routetable.Route) {
	w.counter++
	r.Sequence = w.counter
	w.routes[r.Service] = r
}

func (w *world) remove(service string) { w.set(routetable.Route{Service: service, Deleted: true}) }

// collect drops a tombstone.
func (w *world) collect(service string) {
	w.counter++
	w.floor = w.counter
	delete(w.routes, service)
}

func (w *world) table() *routetable.Table {
	var routes []routetable.Route
	for _, r := range w.routes {
		routes = append(routes, r)
	}
	t := routetable.NewTable(view.Version{Incarnation: w.epoch.Incarnation, Epoch: w.epoch.Number, Counter: w.counter}, w.epoch, routes)
	t.Floor = w.floor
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

func take(t *testing.T, h *routetable.Cache, d routetable.Delta, r routetable.ApplyOptions) (*routetable.Cache, routetable.ApplyResult) {
	t.Helper()
	next, taken, err := h.Apply(d, r)
	if err != nil {
		t.Fatalf("cannot take %s: %v", d.To, err)
	}
	return next, taken
}

func refuses(t *testing.T, h *routetable.Cache, d routetable.Delta, r routetable.ApplyOptions, want error) {
	t.Helper()
	next, _, err := h.Apply(d, r)
	if !errors.Is(err, want) {
		t.Fatalf("took %s: %v, want %v", d.To, err, want)
	}
	if next != h {
		t.Fatalf("a refused table changed what is held")
	}
}

// served fails unless service leads to the n-th revision.
func served(t *testing.T, h *routetable.Cache, service string, n int) {
	t.Helper()
	r, ok := h.Serving().Route(service)
	if !ok || len(r.Splits) != 1 || r.Splits[0].Revision != fmt.Sprintf("%s-%05d", service, n) {
		t.Fatalf("service %s is served as %+v (%v), want revision %d", service, r, ok, n)
	}
}
