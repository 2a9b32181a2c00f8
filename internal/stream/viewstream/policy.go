package viewstream

import (
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

// caller returns the identity to check against a service's list of allowed callers.
func (sub *subscriber) caller() authz.Caller { return authz.Caller{Role: sub.Role, Name: sub.Name} }

// isHost reports whether sub is a host's agent. That keeps views in case its workloads need them, so only
// the workloads that it reports count as callers.
func (sub *subscriber) isHost() bool { return sub.Role == authz.RoleHost }

// authorizeLocked reports whether service's list of allowed callers, if any, permits sub. A denied
// subscriber gets no endpoint updates until the list permits it.
func (s *Server) authorizeLocked(sub *subscriber, t *topic, service string) bool {
	h := sub.subscriptions[service]
	if t.newest == nil {
		s.rejectUnknownLocked(h)
	} else if !s.checkLocked(h) {
		if h.listed {
			s.Acks.Leave(&h.progress, !h.version.IsZero())
			t.subscriptions.remove(h)
		}
		t.denied[sub] = struct{}{}
		if h.denied = true; h.deniedAt == 0 {
			h.deniedAt = s.Acks.Now()
		}
		return false
	}
	delete(t.denied, sub)
	h.deniedAt = 0
	return true
}

// checkLocked reports whether the newest view allows a subscription, and notifies the subscriber if not.
// Under default deny, a subscriber that may be guessing the name gets the same response as for a name
// that does not exist: none, unless rejectUnknownLocked would send one.
func (s *Server) checkLocked(h *subscription) bool {
	caller, v := h.sub.caller(), h.topic.newest
	err := authz.Check(caller, v.Name, v.Callers)
	// An agent that is allowed reports its workloads instead.
	if use, ok := authz.Unlisted(caller, false, v.Name, v.Callers); ok && (err != nil || caller.Role != authz.RoleAgent) {
		s.cfg.OnUnlisted(use)
	}
	if err == nil {
		h.rejection = ""
		return true
	}
	if !h.denied {
		s.cfg.OnDenied(err)
	}
	concealed := authz.IsConcealed(v.Callers)
	if !concealed || h.rejection != "" || h.hasReceivedViewLocked() || h.claimsCache && s.cfg.AllowedCallers != nil {
		h.rejectLocked(err, concealed)
	}
	return false
}

// rejectUnknownLocked rejects a subscriber that claims a cached view of a service that has none, if
// default deny would reject it for an existing service.
func (s *Server) rejectUnknownLocked(h *subscription) {
	if !h.claimsCache || s.cfg.AllowedCallers == nil {
		return
	}
	if list, _ := s.cfg.AllowedCallers(h.topic.name); authz.IsConcealed(list) {
		if err := authz.Check(h.sub.caller(), h.topic.name, list); err != nil {
			h.rejectLocked(err, true)
		}
	}
}

// hasReceivedViewLocked reports whether the subscriber provably has a view of the service.
func (s *subscription) hasReceivedViewLocked() bool {
	return s.sent != nil || s.topic.history.Has(s.version, s.digest)
}

// rejectLocked notifies the subscriber of a denial, unless it has already been notified.
func (s *subscription) rejectLocked(err error, concealed bool) {
	if s.rejection == err.Error() {
		return
	}
	s.rejection = err.Error()
	s.sub.unsentRejections = append(s.sub.unsentRejections, &pb.ServiceRejection{Service: s.topic.name, Reason: s.rejection, Concealed: concealed})
	s.sub.wakeSender()
}

// reauthorizeLocked rechecks all of t's subscribers after the service's allowed callers change.
func (s *Server) reauthorizeLocked(t *topic) {
	service := t.newest.Name
	for _, h := range slices.Backward(t.subscriptions.items) {
		s.authorizeLocked(h.sub, t, service)
	}
	for sub := range t.denied {
		if h := sub.subscriptions[service]; h != nil && s.checkLocked(h) {
			s.allowLocked(sub, t, h)
		}
	}
}

// handleUnlisted records the uses that an agent or relay reports for its clients. Only a relay may
// report callers with another identity than its own, and a host those of workloads.
func (s *Server) handleUnlisted(sub *subscriber, uses []*pb.ServiceUse) {
	if len(uses) == 0 {
		return
	}
	s.index.mu.RLock()
	defer s.index.mu.RUnlock()
	for _, m := range uses {
		caller, t := authz.ParseCaller(m.GetCaller()), s.index.topics[m.GetService()]
		own := caller.Role == sub.Role && caller.Name == sub.Name || sub.isHost() && caller.Role == authz.RoleService
		if !sub.IsRelay() && !own || t == nil {
			continue
		}
		list := authz.Report.Publish(nil) // a relay without the view leaves the decision to the leader
		if v := t.newestView(); v != nil {
			list = v.Callers
		} else if s.cfg.AllowedCallers != nil { // a new leader has not published the view yet
			list, _ = s.cfg.AllowedCallers(t.name)
		}
		if use, ok := authz.Unlisted(caller, m.GetAnonymous(), t.name, list); ok {
			s.cfg.OnUnlisted(use)
		}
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
	return n + t.subscriptions.deniedAtRelays
}

// allowLocked resumes a previously denied subscription.
func (s *Server) allowLocked(sub *subscriber, t *topic, h *subscription) {
	delete(t.denied, sub)
	h.denied, h.deniedAt, h.queued, h.urgent = false, 0, false, false
	s.Acks.Join(&h.progress, &sub.Subscriber, t.name, h.progress.Applied())
	t.subscriptions.add(h)
}

// ClaimedServices returns the services for which a subscriber says that it has a cached view, and is still waiting to
// learn whether it may keep that view. The server has not told it, because it has no view of the service yet or has denied
// the subscription. To make such subscribers drop the view, call [Server.RejectClaims].
func (s *Server) ClaimedServices() (services []string) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	for name, t := range s.index.topics {
		if len(t.unansweredClaimsLocked()) > 0 {
			services = append(services, name)
		}
	}
	return services
}

// RejectClaims rejects those claims if default deny applies to list, and list does not allow them. It treats a
// concealed service and a name without a view alike.
func (s *Server) RejectClaims(service string, list []string) {
	s.index.mu.Lock()
	defer s.index.mu.Unlock()
	if t := s.index.topics[service]; t != nil && authz.IsConcealed(list) {
		for _, h := range t.unansweredClaimsLocked() {
			if err := authz.Check(h.sub.caller(), service, list); err != nil {
				h.rejectLocked(err, true)
			}
		}
	}
}

func (t *topic) unansweredClaimsLocked() (claims []*subscription) {
	if t.newest == nil {
		claims = slices.Clone(t.subscriptions.items)
	}
	for sub := range t.denied {
		claims = append(claims, sub.subscriptions[t.name])
	}
	return slices.DeleteFunc(claims, func(h *subscription) bool {
		return h == nil || !h.claimsCache || h.rejection != "" || h.sub.caller().Exempt()
	})
}
