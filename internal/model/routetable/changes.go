package routetable

import "github.com/fairlead-platform/fairlead/view"

// Changes lists the current state of the services whose routes may have changed in the store.
type Changes struct {
	// Sequence is the number of the last store commit that changed any route.
	Sequence uint64
	// Full is set if Routes lists every route.
	Full   bool
	Routes []Route
	// Unrouted lists services that have no route.
	Unrouted []string
}

// Add records that a service has the route r or, if routed is false, none.
func (c *Changes) Add(service string, r Route, routed bool) {
	if routed {
		c.Routes = append(c.Routes, r)
	} else {
		c.Unrouted = append(c.Unrouted, service)
	}
}

// With returns the table that the leader of epoch e publishes after c. It shares unchanged data with
// t, which may be nil and is not modified.
func (t *Table) With(e view.Epoch, c Changes) *Table {
	b := newEditor(t)
	if c.Full {
		b = newEditor(nil)
	}
	for _, r := range c.Routes {
		b.put(&entry{route: r, digest: DigestOf(r)})
	}
	for _, service := range c.Unrouted {
		b.drop(service)
	}
	return b.build(view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: c.Sequence}, e)
}
