package scheduler

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// plan is what an assignment is computed of, and what it comes to.
type plan struct {
	lookers []Node
	spots   []Node
	records map[string]ProberRecord // :: prober → as it is
	kept    map[string]bool         // :: prober → the store has its record
	forgot  []store.Write
	version uint64

	before  map[string]Pick // :: instance → as it is
	picks   map[string]Pick // :: instance → as it is to be
	moved   []string        // instances that others look at than before
	changed []ProberRecord

	dirty map[string]bool // IDs of targets that changed since the last plan
	// partial limits spots and picks to the dirty targets. While no prober is at capacity, a
	// target's probers do not depend on other targets, so the result equals that of a full plan.
	partial   bool
	saturated bool // a prober is at capacity in the result
}

// Run computes the assignment whenever probers or targets change, until ctx ends. An assignment
// takes effect only after it is stored.
func (sc *Scheduler) Run(ctx context.Context) {
	for {
		select { // the end of the term, or something to compute
		case <-ctx.Done():
			return
		case <-sc.wake:
		}
		for ctx.Err() == nil && !sc.assign(ctx) {
			retry.Sleep(ctx, time.Second)
		}
	}
}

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
	for part := range slices.Chunk(p.writes(), mostRecords) {
		if err := sc.cfg.Commit(ctx, part); err != nil {
			if ctx.Err() == nil {
				sc.cfg.Log.Warn("who looks at what is not recorded yet: the assignment before stands", "error", err)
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

// abandon discards a plan and makes the next one a full plan.
func (sc *Scheduler) abandon(p *plan) {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.stale = true
	maps.Copy(sc.dirty, p.dirty)
}

// mostRecords of one commit; each may be as large as a full share of targets.
const mostRecords = 50

// plan takes what is to be computed; nil is nothing. Where no prober is heard,
// what is assigned stays so: nobody else could look.
func (sc *Scheduler) plan() *plan {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	if !sc.stale && len(sc.dirty) == 0 {
		return nil
	}
	out := &plan{records: map[string]ProberRecord{}, kept: map[string]bool{}, version: sc.version + 1, before: sc.picks}
	for _, m := range sc.sorted() {
		if m.Handle == 0 {
			m.Handle = sc.top + 1
			sc.enter(m)
		}
		out.records[m.Name], out.kept[m.Name] = m.ProberRecord, m.kept
		if !m.gone {
			out.lookers = append(out.lookers, Node{m.Name, m.Zone})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(sc.forgetting)) {
		out.forgot = append(out.forgot, store.Write{Key: ProberRecord{Name: name}.key(), Any: true, Delete: true})
	}
	out.partial = !sc.stale && !sc.saturated && len(sc.lookers) > 0 && slices.Equal(sc.lookers, out.lookers)
	out.dirty, sc.dirty, sc.stale = sc.dirty, map[string]bool{}, false
	ids := maps.Keys(sc.targets)
	if out.partial {
		ids = maps.Keys(out.dirty)
	}
	for id := range ids {
		if x := sc.targets[id]; x != nil && !x.over {
			out.spots = append(out.spots, Node{x.id, x.zone})
		}
	}
	return out
}

func (p *plan) compute() {
	if len(p.lookers) == 0 { // nobody else could look
		p.picks = p.before
		return
	}
	p.picks = Assign(p.lookers, p.spots, MaxTargets)
	targets := map[string][]string{} // :: prober → instances
	for id, x := range p.picks {
		for _, name := range x.Probers {
			targets[name] = append(targets[name], id)
		}
	}
	for _, s := range p.spots {
		if was, is := p.before[s.ID]; !is || p.dirty[s.ID] || !was.same(p.picks[s.ID]) {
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
		if p.kept[name] && slices.Equal(r.Targets, targets[name]) {
			continue
		}
		r.Targets, r.Version = targets[name], p.version
		p.changed = append(p.changed, r)
	}
}

func (p *plan) writes() []store.Write {
	writes := p.forgot
	for _, r := range p.changed {
		writes = append(writes, r.write())
	}
	return writes
}

// install puts an assignment in force that is recorded.
func (sc *Scheduler) install(p *plan) {
	if len(p.changed) > 0 {
		sc.version = p.version
	}
	for _, r := range p.changed {
		if m := sc.members[r.Name]; m != nil {
			m.Targets, m.Version, m.kept = r.Targets, r.Version, true
		}
	}
	for _, w := range p.forgot {
		delete(sc.forgetting, w.Name)
	}
	sc.lookers, sc.saturated = p.lookers, p.saturated
	if p.partial {
		for id := range p.dirty {
			delete(sc.picks, id)
		}
		maps.Copy(sc.picks, p.picks)
	} else {
		sc.picks, sc.unlooked = p.picks, len(p.spots)-len(p.picks)
	}
	for _, id := range p.moved {
		if x := sc.targets[id]; x != nil && !x.over {
			pick := p.picks[id]
			x.borrowed = pick.borrowed
			sc.precede(x, sc.handlesOf(pick.Probers))
		}
	}
}

func (sc *Scheduler) handlesOf(names []string) (handles []uint32) {
	for _, name := range names {
		if m := sc.members[name]; m != nil {
			handles = append(handles, m.Handle)
		}
	}
	slices.Sort(handles)
	return handles
}
