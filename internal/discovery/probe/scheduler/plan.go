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
	probers []Node
	targets []Node
	records map[string]ProberRecord // current records, by prober name
	stored  map[string]bool         // whether the record is in the store, by prober name
	deletes []store.Write
	version uint64

	before      map[string]Assignment // current, by instance ID
	assignments map[string]Assignment // new, by instance ID
	moved       []string              // instances whose probers changed
	changed     []ProberRecord

	dirty map[string]bool // IDs of targets that changed since the last plan
	// partial limits the plan to the dirty targets. While no prober is at capacity, a target's probers
	// do not depend on other targets, so the result equals that of a full plan.
	partial   bool
	saturated bool // a prober is at capacity in the result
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
		for ctx.Err() == nil && !sc.assign(ctx) {
			retry.Sleep(ctx, time.Second)
		}
	}
}

// assign computes, stores and applies the assignment of probers. It returns false if the store fails.
func (sc *Scheduler) assign(ctx context.Context) (done bool) {
	p := sc.plan()
	if p == nil {
		return true
	}
	p.compute()
	if p.partial && p.saturated {
		sc.abandon(p)
		return sc.assign(ctx)
	}
	for part := range slices.Chunk(p.writes(), maxRecordsPerCommit) {
		if err := sc.cfg.Commit(ctx, part); err != nil {
			if ctx.Err() == nil {
				sc.cfg.Log.Warn("cannot store the probe assignment; keeping the previous one", "error", err)
			}
			sc.abandon(p)
			return false
		}
	}
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.install(p)
	return true
}

// abandon discards a computed prober assignment, so that the next one recomputes all targets.
func (sc *Scheduler) abandon(p *plan) {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.stale = true
	maps.Copy(sc.dirty, p.dirty)
}

// maxRecordsPerCommit is small because each record can list MaxTargets instances.
const maxRecordsPerCommit = 50

// plan snapshots the probers and the instances to assign to them. It returns nil if nothing changed.
func (sc *Scheduler) plan() *plan {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	if !sc.stale && len(sc.dirty) == 0 {
		return nil
	}
	out := &plan{records: map[string]ProberRecord{}, stored: map[string]bool{}, version: sc.version + 1, before: sc.assignments}
	for _, m := range sc.sortedMembers() {
		if m.Handle == 0 {
			m.Handle = sc.maxHandle + 1
			sc.addMember(m)
		}
		out.records[m.Name], out.stored[m.Name] = m.ProberRecord, m.stored
		if !m.unreachable {
			out.probers = append(out.probers, Node{m.Name, m.Zone})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(sc.pendingDeletes)) {
		out.deletes = append(out.deletes, store.Write{Key: ProberRecord{Name: name}.key(), Unconditional: true, Delete: true})
	}
	out.partial = !sc.stale && !sc.saturated && len(sc.activeProbers) > 0 && slices.Equal(sc.activeProbers, out.probers)
	out.dirty, sc.dirty, sc.stale = sc.dirty, map[string]bool{}, false
	ids := maps.Keys(sc.targets)
	if out.partial {
		ids = maps.Keys(out.dirty)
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
		p.assignments = p.before
		return
	}
	p.assignments = Assign(p.probers, p.targets, MaxTargets)
	targets := map[string][]string{} // instance IDs by prober name
	for id, x := range p.assignments {
		for _, name := range x.Probers {
			targets[name] = append(targets[name], id)
		}
	}
	for _, s := range p.targets {
		if old, ok := p.before[s.ID]; !ok || p.dirty[s.ID] || !old.equal(p.assignments[s.ID]) {
			p.moved = append(p.moved, s.ID)
		}
	}
	affected := map[string]bool{} // probers that had a dirty target
	for id := range p.dirty {
		for _, name := range p.before[id].Probers {
			affected[name] = true
		}
	}
	for name, r := range p.records {
		if p.partial {
			if !affected[name] && len(targets[name]) == 0 {
				continue
			}
			clean := slices.DeleteFunc(slices.Clone(r.Targets), func(id string) bool { return p.dirty[id] })
			targets[name] = append(clean, targets[name]...)
		}
		slices.Sort(targets[name])
		p.saturated = p.saturated || len(targets[name]) >= MaxTargets
		if p.stored[name] && slices.Equal(r.Targets, targets[name]) {
			continue
		}
		r.Targets, r.Version = targets[name], p.version
		p.changed = append(p.changed, r)
	}
}

func (p *plan) writes() []store.Write {
	writes := p.deletes
	for _, r := range p.changed {
		writes = append(writes, r.write())
	}
	return writes
}

// install puts a stored assignment into effect and notifies the affected probers.
func (sc *Scheduler) install(p *plan) {
	if len(p.changed) > 0 {
		sc.version = p.version
	}
	for _, r := range p.changed {
		if m := sc.members[r.Name]; m != nil {
			m.Targets, m.Version, m.stored = r.Targets, r.Version, true
		}
	}
	for _, w := range p.deletes {
		delete(sc.pendingDeletes, w.Name)
	}
	sc.activeProbers, sc.saturated = p.probers, p.saturated
	if p.partial {
		for id := range p.dirty {
			delete(sc.assignments, id)
		}
		maps.Copy(sc.assignments, p.assignments)
	} else {
		sc.assignments, sc.unassigned = p.assignments, len(p.targets)-len(p.assignments)
	}
	for _, id := range p.moved {
		if x := sc.targets[id]; x != nil && !x.stopped {
			pick := p.assignments[id]
			x.crossZone = pick.crossZone
			sc.reassign(x, sc.handlesOf(pick.Probers))
		}
	}
}

// handlesOf returns the sorted numeric IDs of the named probers.
func (sc *Scheduler) handlesOf(names []string) (handles []uint32) {
	for _, name := range names {
		if m := sc.members[name]; m != nil {
			handles = append(handles, m.Handle)
		}
	}
	slices.Sort(handles)
	return handles
}
