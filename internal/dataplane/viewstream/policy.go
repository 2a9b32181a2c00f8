package viewstream

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
)

// caller is the subscriber as policies name it.
func (sub *subscriber) caller() authz.Caller { return authz.Caller{Role: sub.Role, Name: sub.Name} }

// admittedLocked says whether a subscriber may hold a service's view, by the
// policy that its newest one carries; as long as there is none there is nothing
// to hold. One that may not is told so, and is let in when the policy does.
func (s *Server) admittedLocked(sub *subscriber, t *topic, service string) bool {
	var err error
	if t.newest != nil {
		err = authz.Check(sub.caller(), service, t.newest.Callers)
	}
	h := sub.holds[service]
	if err == nil {
		delete(t.barred, sub)
		h.since = 0
		return true
	}
	if h.listed {
		s.Acks.Leave(&h.progress, !h.version.Zero())
		t.holders.remove(h)
	}
	t.barred[sub] = struct{}{}
	if h.barred = true; h.since == 0 {
		h.since = s.Acks.Now()
	}
	sub.refused = append(sub.refused, &pb.RefusedRoute{Service: service, Reason: err.Error()})
	sub.stir()
	s.cfg.Refused(err)
	return false
}

// admitLocked asks anew who may hold a service's view, after its policy changed.
func (s *Server) admitLocked(t *topic) {
	service := t.newest.Name
	for h := range t.holders.all() {
		s.admittedLocked(h.sub, t, service)
	}
	for sub := range t.barred {
		h := sub.holds[service]
		if h == nil || authz.Check(sub.caller(), service, t.newest.Callers) != nil {
			continue // it was told before
		}
		s.letInLocked(sub, t, h)
	}
}

// refusedLocked are how many are connected that were refused, here and at relays.
func (t *topic) refusedLocked(of string) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for sub := range t.barred {
		if h := sub.holds[of]; h != nil && !h.progress.Applied().Zero() {
			n++
		}
	}
	for h := range t.holders.all() {
		n += int(h.refusedAtRelay)
	}
	return n
}

// letInLocked makes one that was barred a subscriber.
func (s *Server) letInLocked(sub *subscriber, t *topic, h *holding) {
	delete(t.barred, sub)
	h.barred, h.since, h.waits, h.hurries = false, 0, false, false
	s.Acks.Join(&h.progress, &sub.Subscriber, t.name, h.progress.Applied())
	t.holders.add(h)
}
