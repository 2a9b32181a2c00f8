package lease

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	portCheckInterval = 2 * time.Second
	portCheckTimeout  = time.Second
	maxPortChecks     = 64 // concurrent
	refusalsToRemove  = 2  // consecutive
)

// expireLeases expires leases that were not renewed, and removes them after a grace period. Leases
// age in ticks.
func (s *Source) expireLeases() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sink == nil { // the term ended during the tick
		return
	}
	s.tick++
	s.dropDisplaced()
	s.endUnlisted()
	s.extendLeases()
	balance := map[string]int{} // expired minus current leases, by service
	for _, l := range s.leases {
		if s.tick-l.renewedTick > TTLTicks {
			balance[l.Service]++
		} else {
			balance[l.Service]--
		}
	}
	for _, l := range s.leases {
		grace := int64(GraceTicks)
		if balance[l.Service] > 0 {
			grace = massGraceTicks
		}
		switch age := s.tick - l.renewedTick; {
		case l.pending:
		case l.Terminating && age > drainTicks, age > TTLTicks+grace:
			l.Gone = true
			s.reportToSink(l)
		case age > TTLTicks && !l.Expired:
			l.Expired = true
			s.reportToSink(l)
			s.cfg.Logger.Info("lease expired", "service", l.Service, "instance", l.ID, "address", l.Address)
		}
	}
}

// extendLeases keeps the leases of silent agents from expiring, because the program may have outlived its
// agent. An extension ends for good when the instance stops serving, because another machine may be the next
// to answer at its address. It also ends if the agent renews only its other leases.
func (s *Source) extendLeases() {
	active, extended := map[string]bool{}, 0 // by registrant
	var due []*lease
	for _, l := range s.leases {
		switch age := s.tick - l.renewedTick; {
		case !l.byAgent || l.pending || l.Terminating || l.Expired:
		case age > TTLTicks:
			due = append(due, l)
		case age <= TTLTicks/2:
			active[l.Scope] = true
		}
	}
	for _, l := range due {
		if active[l.Scope] {
			l.ignoredTicks++
		}
		if l.extendedTicks >= maxExtensionTicks || l.ignoredTicks > TTLTicks || s.cfg.Revoked(l.Scope) || !s.sink.Serves(l.ID) {
			continue
		}
		if l.extendedTicks == 0 {
			s.cfg.Logger.Warn("an agent has stopped renewing a lease; keeping the instance while it serves, for up to 24 hours",
				"service", l.Service, "instance", l.ID, "address", l.Address, "registrant", l.Scope)
		}
		l.renewedTick, l.extendedTicks, extended = s.tick-TTLTicks, l.extendedTicks+1, extended+1
	}
	s.extended.Set(float64(extended))
}

// dropDisplaced ends the leases whose address now belongs to a deployed instance or a pod. Otherwise a
// registrant could free a port and keep renewing, and its service would lead to whatever runs there next.
func (s *Source) dropDisplaced() {
	if len(s.leases) == 0 {
		return
	}
	addresses := make(map[string]bool, len(s.leases))
	for _, l := range s.leases {
		addresses[l.Address] = true
	}
	taken := s.sink.Deployed(addresses)
	for _, l := range s.leases {
		if taken[l.Address] && !l.pending {
			l.Gone, l.refusals = true, refusalsToRemove // so that the removal needs no confirmation
			s.reportToSink(l)
			s.cfg.Logger.Warn("removed an instance: a deployed instance or a pod now has its address",
				"service", l.Service, "instance", l.ID, "address", l.Address)
		}
	}
}

// checkPorts periodically dials instances with expired leases, until ctx ends. It removes those that
// refuse connections. Expiry alone may only mean that an instance cannot reach the control plane.
func (s *Source) checkPorts(ctx context.Context) {
	limit := make(chan struct{}, maxPortChecks)
	for s.cfg.CheckPort != nil && ctx.Err() == nil {
		s.mu.Lock()
		expired := slices.DeleteFunc(slices.Collect(maps.Values(s.leases)),
			func(l *lease) bool { return !l.Expired })
		s.mu.Unlock()
		var checks sync.WaitGroup
		for _, l := range expired {
			limit <- struct{}{}
			checks.Go(func() {
				defer func() { <-limit }()
				attempt, cancel := context.WithTimeout(ctx, portCheckTimeout)
				defer cancel()
				if err := s.cfg.CheckPort(attempt, l.Address); ctx.Err() == nil {
					s.recordPortCheck(l, err)
				}
			})
		}
		checks.Wait()
		retry.Sleep(ctx, portCheckInterval)
	}
}

// recordPortCheck records the result of dialing an instance whose lease expired. It removes the
// instance after repeated refusals.
func (s *Source) recordPortCheck(l *lease, dialErr error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.Expired || l.Gone {
		return
	}
	reached, refused := s.sink.PortEvidence(l.ID)
	refused = refused || errors.Is(dialErr, syscall.ECONNREFUSED)
	// Any success outweighs refusals, because a firewall can reject both renewals and this check.
	if reached || dialErr == nil || !refused {
		l.refusals = 0
		return
	}
	if l.refusals++; l.refusals < refusalsToRemove {
		return
	}
	l.Gone = true
	s.reportToSink(l)
	s.removedTotal.Inc()
	s.cfg.Logger.Info("removed an instance: its lease expired and its port refuses connections",
		"service", l.Service, "instance", l.ID, "address", l.Address)
}
