package engine

import "time"

// confirmTimeout is how long a new leader waits for hosts to confirm the instances in the store.
// After that the stored instances are published, since an unreachable host may still run them.
const confirmTimeout = 5 * time.Second

// deferFirstView reports whether the term's first view of a service must wait. The store can be
// older than the views that clients have cached, so its instances may have stopped long ago.
func (t *term) deferFirstView(name string) bool {
	if t.eval.View(name) != nil {
		return false
	}
	if !t.services.get(name).routed {
		return t.leader.HasService(name) // the controller has no route yet, or withholds it
	}
	if time.Since(t.publisher.startedAt) >= confirmTimeout {
		return false
	}
	if t.leader.Evicted(name) && len(t.reg.ByService(name)) == 0 {
		return true // a host may yet report replacements that the store lacks
	}
	return t.inventory.Unconfirmed(name)
}
