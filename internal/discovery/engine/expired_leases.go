package engine

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

const (
	portCheckInterval = 2 * time.Second
	portCheckTimeout  = time.Second
	maxPortChecks     = 64 // concurrent
	refusalsToRemove  = 2  // consecutive
)

// checkExpiredLeases removes instances whose lease has expired and whose port refuses connections.
// Expiry alone may mean that only the path to the control plane is broken, so the fraction guard
// may keep such instances in rotation. The checks run outside the tick, until ctx ends.
func (t *term) checkExpiredLeases(ctx context.Context) {
	if t.p.cfg.CheckPort == nil {
		return
	}
	limit := make(chan struct{}, maxPortChecks)
	for ctx.Err() == nil {
		var checks sync.WaitGroup
		for _, x := range t.expiredLeases() {
			limit <- struct{}{}
			checks.Go(func() {
				defer func() { <-limit }()
				attempt, cancel := context.WithTimeout(ctx, portCheckTimeout)
				defer cancel()
				if err := t.p.cfg.CheckPort(attempt, x.Address); ctx.Err() == nil {
					t.recordPortCheck(x.ID, err)
				}
			})
		}
		checks.Wait()
		pause(ctx, portCheckInterval)
	}
}

// expiredLeases returns the instances to check, and forgets those since renewed or removed.
func (t *term) expiredLeases() (rows []registry.Instance) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id := range t.leaseRefusals {
		if x, expired := t.expiredLease(id); expired {
			rows = append(rows, x)
		} else {
			delete(t.leaseRefusals, id)
		}
	}
	return rows
}

func (t *term) expiredLease(id string) (x registry.Instance, expired bool) {
	x, known := t.reg.Get(id)
	return x, known && x.Missing > 0 && !x.Gone
}

// recordPortCheck combines a check's result with the evidence from probers and clients. Any
// success outweighs refusals, because a firewall can reject both the renewals and the check.
func (t *term) recordPortCheck(id string, result error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	x, expired := t.expiredLease(id)
	if !expired {
		return
	}
	answers, refuses := t.eval.PortEvidence(x.Handle)
	answers = answers || result == nil
	refuses = refuses || errors.Is(result, syscall.ECONNREFUSED)
	if answers || !refuses {
		t.leaseRefusals[id] = 0
		return
	}
	t.leaseRefusals[id]++
	if t.leaseRefusals[id] < refusalsToRemove {
		return
	}
	x.Gone = true
	delete(t.renewed, id)
	t.reg.Put(x)
	t.enter(x)
	t.eval.ConfirmRemoval(x.Service)
	t.leasesRemoved++
	t.log.Info("removed an instance: its lease expired and its port refuses connections",
		"service", x.Service, "instance", id, "address", x.Address)
}
