package lease

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

const (
	portCheckInterval = 2 * time.Second
	portCheckTimeout  = time.Second
	maxPortChecks     = 64 // concurrent
	refusalsToRemove  = 2  // consecutive
)

// expireLeases expires leases that were not renewed, and removes them after the grace period. It acts
// only on the once-per-second call, for which tick is true.
func (s *Source) expireLeases(tick bool) {
	if !tick {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now++
	balance := map[string]int{} // expired minus current leases, by service
	for _, l := range s.leases {
		if s.now-l.renewed > TTLTicks {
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
		switch age := s.now - l.renewed; {
		case l.pending:
		case l.Terminating && age > drainTicks, age > TTLTicks+grace:
			l.Gone = true
			s.update(l)
		case age > TTLTicks && !l.Expired:
			l.Expired = true
			s.update(l)
			s.cfg.Logger.Info("lease expired", "service", l.Service, "instance", l.ID, "address", l.Address)
		}
	}
}

// checkPorts periodically removes instances whose lease has expired and whose port refuses
// connections, until ctx ends. Expiry alone may mean that only the path to the control plane is
// broken, so expired instances can stay in rotation if too few others are healthy.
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

// recordPortCheck records an attempt to connect to an instance whose lease expired, and removes the
// instance after repeated refusals. Any success, including a prober's or client's, outweighs
// refusals, because a firewall can reject both the renewals and this check.
func (s *Source) recordPortCheck(l *lease, result error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.Expired || l.Gone {
		return
	}
	reached, refused := s.sink.PortEvidence(l.ID)
	refused = refused || errors.Is(result, syscall.ECONNREFUSED)
	if reached || result == nil || !refused {
		l.refusals = 0
		return
	}
	if l.refusals++; l.refusals < refusalsToRemove {
		return
	}
	l.Gone = true
	s.update(l)
	s.removed.Inc()
	s.cfg.Logger.Info("removed an instance: its lease expired and its port refuses connections",
		"service", l.Service, "instance", l.ID, "address", l.Address)
}
