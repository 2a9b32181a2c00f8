package acks

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// Roles that are tracked differently from ordinary callers.
const (
	// RoleRelay sends no requests itself, and reports the progress of its own subscribers.
	RoleRelay = "relay"
	// RoleGateway sends requests only where route tables and hosts allow, so stopping an instance does
	// not wait for it to acknowledge a view.
	RoleGateway = "gateway"
)

// Subscriber is a consumer of views: a client's connection, or an exporter such as a DNS server.
type Subscriber struct {
	Role, Name string
	// Session is unique to the process, and stays the same when it reconnects.
	Session uint64
	// Delay is how much longer than routing.Grace a stop waits for this subscriber to acknowledge,
	// for example a DNS TTL or a load balancer's deregistration delay.
	Delay time.Duration

	wave *reconnectGroup // set by ExpectReconnect
}

// Identity returns "role/name".
func (s *Subscriber) Identity() string { return s.Role + "/" + s.Name }

// IsRelay reports whether the subscriber serves views to others.
func (s *Subscriber) IsRelay() bool { return s.Role == RoleRelay }

// Subscription tracks the view version that one subscriber has acknowledged for one service. The view
// server allocates it, must not copy it, and must serialize the calls that use it.
type Subscription struct {
	sub       *Subscriber
	service   *serviceState // nil unless joined
	index     int32         // in service.subscriptions
	reported  bool          // at a relay: the leader has been sent this session
	applied   view.Version
	ledgerPos slo.Number  // it has yet to acknowledge the view versions after this one
	relay     *relayState // nil unless the subscriber is a joined relay
}

// Applied returns the version that the subscriber is using, or zero if it has none.
func (s *Subscription) Applied() view.Version { return s.applied }

// Join starts s as sub's subscription to a service's views (versioned endpoint lists). cached is the
// version that sub already has, or zero, and sub must acknowledge views published from now on.
// Joining again only resets the version. s lasts until Leave, or until publishing ends.
func (t *Tracker) Join(s *Subscription, sub *Subscriber, service string, cached view.Version) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.applied = cached; s.service != nil {
		return
	}
	svc := t.ensureServiceLocked(service)
	*s = Subscription{sub: sub, service: svc, index: int32(len(svc.subscriptions)), applied: cached}
	svc.subscriptions = append(svc.subscriptions, s)
	svc.maxDelay = max(svc.maxDelay, sub.Delay)
	if svc.newest != nil {
		s.ledgerPos = slo.NumberOf(svc.newest.Version)
	}
	if sub.IsRelay() {
		s.relay = &relayState{connections: map[uint64]int{}}
		return
	}
	svc.callers++
	if !t.cfg.Relay && sub.Role != RoleGateway {
		if ledgerPos, returned := t.ensureSessionsLocked(service).connect(sub.Session, !cached.IsZero(), t.Now()); returned {
			s.ledgerPos = ledgerPos
		}
	}
}

// Ack records that the subscriber is using view version v and no earlier one. The caller must have
// checked that v was published.
func (t *Tracker) Ack(s *Subscription, v view.Version) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if svc := s.service; svc != nil {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		if n := slo.NumberOf(v); s.relay == nil && s.ledgerPos.Before(n) {
			svc.ledger.Acknowledge(s.ledgerPos, n, 1, t.Now())
			s.ledgerPos = n
		}
	}
	s.applied = v
}

// Leave ends a subscription. mayHaveView means that the subscriber may have cached endpoints. If so,
// and ExpectReconnect was called, the tracker waits for it until its reconnect deadline.
func (t *Tracker) Leave(s *Subscription, mayHaveView bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	svc := s.service
	if svc == nil {
		return
	}
	if s.relay != nil {
		s.disconnectRelayed(t.ensureSessionsLocked(svc.name), t.Now())
	} else {
		svc.callers--
		if missing := t.disconnectLocked(s, mayHaveView && s.sub.wave != nil); !missing {
			svc.ledger.Leave(s.ledgerPos)
		}
	}
	last := len(svc.subscriptions) - 1
	moved := svc.subscriptions[last]
	svc.subscriptions[s.index], moved.index = moved, s.index
	svc.subscriptions = slices.Delete(svc.subscriptions, last, last+1)
	s.service, s.relay = nil, nil
	if last == 0 && svc.newest == nil {
		delete(t.services, svc.name)
	}
}

// disconnectLocked records that a direct subscriber unsubscribed or, if lost, that its connection
// failed. It reports whether this tracker now waits for it to reconnect.
func (t *Tracker) disconnectLocked(s *Subscription, lost bool) bool {
	switch sub, svc := s.sub, s.service; {
	case sub.Role == RoleGateway:
	case !t.cfg.Relay:
		var a *disconnection
		if lost {
			a = &disconnection{name: "of " + sub.Identity(), applied: slo.NumberOf(s.applied), ledgerPos: s.ledgerPos, since: t.Now(), wave: sub.wave}
		}
		return t.ensureSessionsLocked(svc.name).disconnect(sub.Session, a)
	case s.reported && lost:
		svc.lost = append(svc.lost, sub.Session)
	case s.reported:
		svc.closed = append(svc.closed, sub.Session)
	}
	return false
}
