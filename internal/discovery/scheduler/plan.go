package scheduler

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// plan is a change to the set of probers.
type plan struct {
	probers        []Node // the reachable ones, sorted
	version        uint64
	changedRecords []ProberRecord
	deletedRecords []string      // prober names
	writes         []store.Write // for both
}

// Run reassigns the targets whenever the probers change, until ctx ends. A set of probers is used only
// after it is stored.
func (sc *Scheduler) Run(ctx context.Context) {
	sc.restartGrace()
	for {
		select {
		case <-ctx.Done():
			return
		case <-sc.wake:
		}
		for ctx.Err() == nil && !sc.updateAssignments(ctx) {
			retry.Sleep(ctx, time.Second)
		}
	}
}

// restartGrace starts ReconnectGrace again, because probers cannot connect while a leader loads its state.
func (sc *Scheduler) restartGrace() {
	sc.lock()
	defer sc.mu.Unlock()
	for _, m := range sc.probers {
		if !m.unreachable && m.stream == nil {
			m.deadline = time.Now().Add(ReconnectGrace)
		}
	}
}

const (
	maxProbersPerCommit = 500
	targetsPerLock      = 500 // limits how long a reassignment holds Scheduler.mu at a time
)

// updateAssignments stores the set of probers, and then assigns the targets to them.
func (sc *Scheduler) updateAssignments(ctx context.Context) (ok bool) {
	p := sc.newPlan()
	if p == nil {
		return true
	}
	for part := range slices.Chunk(p.writes, maxProbersPerCommit) {
		if err := sc.cfg.Commit(ctx, part); err != nil {
			if ctx.Err() == nil {
				sc.cfg.Log.Warn("cannot store the probe assignment; keeping the previous one", "error", err)
			}
			sc.abandonPlan(p)
			return false
		}
	}
	targets := sc.applyPlan(p)
	slices.SortFunc(targets, compareTargets) // oldest first, so that they keep their probers
	for part := range slices.Chunk(targets, targetsPerLock) {
		sc.reassign(part)
	}
	return true
}

// abandonPlan makes the next plan write p's records again, because they may or may not be stored.
func (sc *Scheduler) abandonPlan(p *plan) {
	sc.lock()
	defer sc.mu.Unlock()
	sc.probersChanged = true
	for _, r := range p.changedRecords {
		if m := sc.probers[r.Name]; m != nil {
			m.stored = false
		}
	}
}

// reachableProbers returns the probers that can have targets, sorted by name.
func (sc *Scheduler) reachableProbers() (out []Node) {
	for _, m := range sc.sortedProbers() {
		if !m.unreachable {
			out = append(out, Node{m.Name, m.Zone})
		}
	}
	return out
}

// newPlan lists the prober records that must change. It returns nil if nothing changed.
func (sc *Scheduler) newPlan() *plan {
	sc.lock()
	defer sc.mu.Unlock()
	if !sc.probersChanged {
		return nil
	}
	sc.probersChanged = false
	p := &plan{probers: sc.reachableProbers(), version: sc.version + 1, deletedRecords: slices.Sorted(maps.Keys(sc.pendingDeletes))}
	for _, name := range p.deletedRecords {
		p.writes = append(p.writes, records.Removal(KindProber, name))
	}
	for _, m := range sc.sortedProbers() {
		if m.NumericID == 0 {
			m.NumericID = sc.maxProberID + 1
			sc.addProber(m)
		}
		r := m.ProberRecord
		if len(p.probers) > 0 { // if no prober is reachable, they keep their targets
			r.Inactive = m.unreachable
		}
		if !m.stored || r != m.ProberRecord {
			r.Version = p.version
			p.changedRecords = append(p.changedRecords, r)
			p.writes = append(p.writes, records.Replacement(KindProber, r.Name, r))
		}
	}
	return p
}

// applyPlan makes new targets use a stored set of probers. It returns the existing targets if they
// must be reassigned.
func (sc *Scheduler) applyPlan(p *plan) []*Target {
	sc.lock()
	defer sc.mu.Unlock()
	for _, r := range p.changedRecords {
		sc.version = p.version
		if m := sc.probers[r.Name]; m != nil {
			m.Inactive, m.Version = r.Inactive, r.Version
			m.stored = m.ProberRecord == r // it may have changed during the commit
		}
	}
	for _, name := range p.deletedRecords {
		delete(sc.pendingDeletes, name)
	}
	if slices.Equal(sc.activeProbers, p.probers) {
		return nil
	}
	if sc.activeProbers, sc.picker = p.probers, newPicker(p.probers, MaxTargets); len(p.probers) == 0 {
		return nil
	}
	clear(sc.waiting)
	return slices.Collect(maps.Values(sc.targets))
}

func (sc *Scheduler) reassign(targets []*Target) {
	sc.lock()
	defer sc.mu.Unlock()
	for _, x := range targets {
		if !x.stopped {
			sc.assign(x)
		}
	}
}

// proberIDs returns the numeric IDs of the named probers, of which there are at most two.
func (sc *Scheduler) proberIDs(names []string) (pair proberPair) {
	numericIDs := pair[:0]
	for _, name := range names {
		if m := sc.probers[name]; m != nil {
			numericIDs = append(numericIDs, m.NumericID)
		}
	}
	slices.Sort(numericIDs)
	return pair
}
