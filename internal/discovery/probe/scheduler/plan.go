package scheduler

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// plan holds the inputs and results of one assignment of instances to probers.
type plan struct {
	probers       []Node
	targets       []Node
	records       map[string]ProberRecord // current records, by prober name
	stored        map[string]bool         // whether the record is in the store, by prober name
	recordDeletes []store.Write
	version       uint64

	oldAssignments map[string]Assignment // by instance ID
	newAssignments map[string]Assignment // by instance ID
	moved          []string              // instances whose probers changed
	changedRecords []ProberRecord

	dirtyTargets map[string]bool // IDs of targets that changed since the last plan
	// incremental limits the plan to dirtyTargets. This is valid only while no prober is full.
	incremental bool
	saturated   bool // the new assignments fill at least one prober
}

// Run computes the assignment whenever probers or targets change, until ctx ends. An assignment
// takes effect only after it is stored.
func (sc *Scheduler) Run(ctx context.Context) {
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

// updateAssignments computes, stores and applies the assignment of instances to probers.
func (sc *Scheduler) updateAssignments(ctx context.Context) (ok bool) {
	p := sc.newPlan()
	if p == nil {
		return true
	}
	p.compute()
	if p.incremental && p.saturated {
		sc.abandonPlan(p)
		return sc.updateAssignments(ctx)
	}
	for part := range slices.Chunk(p.proberRecordWrites(), maxProbersPerCommit) {
		if err := sc.cfg.Commit(ctx, part); err != nil {
			if ctx.Err() == nil {
				sc.cfg.Log.Warn("cannot store the probe assignment; keeping the previous one", "error", err)
			}
			sc.abandonPlan(p)
			return false
		}
	}
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.applyPlan(p)
	return true
}

// abandonPlan discards p, so that the next plan recomputes the probers of all instances.
func (sc *Scheduler) abandonPlan(p *plan) {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.reassignAll = true
	maps.Copy(sc.dirty, p.dirtyTargets)
}

// maxProbersPerCommit limits the prober records in one store commit, because each can be large.
const maxProbersPerCommit = 50

// newPlan snapshots the probers and the instances to assign. It returns nil if nothing changed.
func (sc *Scheduler) newPlan() *plan {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	if !sc.reassignAll && len(sc.dirty) == 0 {
		return nil
	}
	out := &plan{records: map[string]ProberRecord{}, stored: map[string]bool{}, version: sc.version + 1, oldAssignments: sc.assignments}
	for _, m := range sc.sortedProbers() {
		if m.NumericID == 0 {
			m.NumericID = sc.maxProberID + 1
			sc.addProber(m)
		}
		out.records[m.Name], out.stored[m.Name] = m.ProberRecord, m.stored
		if !m.unreachable {
			out.probers = append(out.probers, Node{m.Name, m.Zone})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(sc.pendingDeletes)) {
		out.recordDeletes = append(out.recordDeletes, store.Write{Key: ProberRecord{Name: name}.key(), Unconditional: true, Delete: true})
	}
	out.incremental = !sc.reassignAll && !sc.saturated && len(sc.activeProbers) > 0 && slices.Equal(sc.activeProbers, out.probers)
	out.dirtyTargets, sc.dirty, sc.reassignAll = sc.dirty, map[string]bool{}, false
	ids := maps.Keys(sc.targets)
	if out.incremental {
		ids = maps.Keys(out.dirtyTargets)
	}
	for id := range ids {
		if x := sc.targets[id]; x != nil && !x.stopped {
			out.targets = append(out.targets, Node{x.id, x.zone})
		}
	}
	return out
}

// compute assigns probers to the plan's targets and lists the targets and records that change.
func (p *plan) compute() {
	if len(p.probers) == 0 { // no prober is reachable, so keep the assignment
		p.newAssignments = p.oldAssignments
		return
	}
	p.newAssignments = Assign(p.probers, p.targets, MaxTargets)
	targets := map[string][]string{} // instance IDs by prober name
	for id, x := range p.newAssignments {
		for _, name := range x.Probers {
			targets[name] = append(targets[name], id)
		}
	}
	for _, s := range p.targets {
		if old, ok := p.oldAssignments[s.ID]; !ok || p.dirtyTargets[s.ID] || !old.equal(p.newAssignments[s.ID]) {
			p.moved = append(p.moved, s.ID)
		}
	}
	affected := map[string]bool{} // probers that had a dirty target
	for id := range p.dirtyTargets {
		for _, name := range p.oldAssignments[id].Probers {
			affected[name] = true
		}
	}
	for name, r := range p.records {
		if p.incremental {
			if !affected[name] && len(targets[name]) == 0 {
				continue
			}
			clean := slices.DeleteFunc(slices.Clone(r.Targets), func(id string) bool { return p.dirtyTargets[id] })
			targets[name] = append(clean, targets[name]...)
		}
		slices.Sort(targets[name])
		p.saturated = p.saturated || len(targets[name]) >= MaxTargets
		if p.stored[name] && slices.Equal(r.Targets, targets[name]) {
			continue
		}
		r.Targets, r.Version = targets[name], p.version
		p.changedRecords = append(p.changedRecords, r)
	}
}

func (p *plan) proberRecordWrites() []store.Write {
	writes := p.recordDeletes
	for _, r := range p.changedRecords {
		writes = append(writes, r.toStoreWrite())
	}
	return writes
}

// applyPlan puts a stored assignment into effect and notifies the affected probers.
func (sc *Scheduler) applyPlan(p *plan) {
	if len(p.changedRecords) > 0 {
		sc.version = p.version
	}
	for _, r := range p.changedRecords {
		if m := sc.probers[r.Name]; m != nil {
			m.Targets, m.Version, m.stored = r.Targets, r.Version, true
		}
	}
	for _, w := range p.recordDeletes {
		delete(sc.pendingDeletes, w.Name)
	}
	sc.activeProbers, sc.saturated = p.probers, p.saturated
	if p.incremental {
		for id := range p.dirtyTargets {
			delete(sc.assignments, id)
		}
		maps.Copy(sc.assignments, p.newAssignments)
	} else {
		sc.assignments, sc.unassigned = p.newAssignments, len(p.targets)-len(p.newAssignments)
	}
	for _, id := range p.moved {
		if x := sc.targets[id]; x != nil && !x.stopped {
			pick := p.newAssignments[id]
			x.crossZone = pick.crossZone
			sc.reassign(x, sc.proberIDs(pick.Probers))
		}
	}
}

// proberIDs returns the sorted numeric IDs of the named probers.
func (sc *Scheduler) proberIDs(names []string) (numericIDs []uint32) {
	for _, name := range names {
		if m := sc.probers[name]; m != nil {
			numericIDs = append(numericIDs, m.NumericID)
		}
	}
	slices.Sort(numericIDs)
	return numericIDs
}
