package viewstream

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
)

// caller returns the identity to check against a service's list of allowed callers.
func (sub *subscriber) caller() authz.Caller { return authz.Caller{Role: sub.Role, Name: sub.Name} }

// authorizeLocked reports whether service's list of allowed callers, if any, permits sub. A denied
// subscriber is notified, and gets no endpoint updates until the list permits it.
func (s *Server) authorizeLocked(sub *subscriber, t *topic, service string) bool {
	var err error
	if t.newest != nil {
		err = authz.Check(sub.caller(), service, t.newest.Callers)
	}
	h := sub.subscriptions[service]
	if err == nil {
		delete(t.denied, sub)
		h.deniedAt = 0
		return true
	}
	if h.listed {
		s.Acks.Leave(&h.progress, !h.version.IsZero())
		t.subscriptions.remove(h)
	}
	t.denied[sub] = struct{}{}
	if h.denied = true; h.deniedAt == 0 {
		h.deniedAt = s.Acks.Now()
	}
	sub.unsentRejections = append(sub.unsentRejections, &pb.ServiceRejection{Service: service, Reason: err.Error()})
	sub.wakeSender()
	s.cfg.OnDenied(err)
	return false
}

// reauthorizeLocked rechecks all of t's subscribers after the service's allowed callers change.
func (s *Server) reauthorizeLocked(t *topic) {
	service := t.newest.Name
	for h := range t.subscriptions.all() {
		s.authorizeLocked(h.sub, t, service)
	}
	for sub := range t.denied {
		h := sub.subscriptions[service]
		if h == nil || authz.Check(sub.caller(), service, t.newest.Callers) != nil {
			continue // already notified
		}
		s.allowLocked(sub, t, h)
	}
}

// deniedCountLocked counts subscribers that are denied access but may still use a cached view.
func (t *topic) deniedCountLocked(service string) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for sub := range t.denied {
		if h := sub.subscriptions[service]; h != nil && !h.progress.Applied().IsZero() {
			n++
		}
	}
	for h := range t.subscriptions.all() {
		n += int(h.deniedAtRelay)
	}
	return n
}

// allowLocked resumes a previously denied subscription.
func (s *Server) allowLocked(sub *subscriber, t *topic, h *subscription) {
	delete(t.denied, sub)
	h.denied, h.deniedAt, h.queued, h.urgent = false, 0, false, false
	s.Acks.Join(&h.progress, &sub.Subscriber, t.name, h.progress.Applied())
	t.subscriptions.add(h)
}
