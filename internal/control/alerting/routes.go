package alerting

import "slices"

// routes knows which receivers serve which owners.
type routes struct {
	forAll  []string // the receivers without owners
	byOwner map[string][]string
}

func newRoutes(outboxes map[string]*outbox) routes {
	r := routes{byOwner: map[string][]string{}}
	for name, o := range outboxes {
		if o.receiver.Type == typeHeartbeat {
			continue
		}
		if len(o.receiver.Owners) == 0 {
			r.forAll = append(r.forAll, name)
		}
		for _, owner := range o.receiver.Owners {
			r.byOwner[owner] = append(r.byOwner[owner], name)
		}
	}
	return r
}

// receiversOf returns the names of an owner's receivers. An owner that no receiver lists has those of the default owner.
func (r routes) receiversOf(owner string) []string {
	names, listed := r.byOwner[owner]
	if !listed {
		names = r.byOwner[DefaultOwner]
	}
	return slices.Concat(names, r.forAll)
}

// route returns the alerts of each receiver, and the number that need a person but have none.
func route(alerts map[string]Alert, outboxes map[string]*outbox) (routed map[string]map[string]Alert, unrouted int) {
	routed = map[string]map[string]Alert{}
	for name := range outboxes {
		routed[name] = map[string]Alert{}
	}
	routes := newRoutes(outboxes)
	for id, a := range alerts {
		names := routes.receiversOf(a.Owner)
		if len(names) == 0 && a.needsPerson() {
			unrouted++
		}
		for _, name := range names {
			if outboxes[name].receiver.wants(a) {
				routed[name][id] = a
			}
		}
	}
	return routed, unrouted
}
