package agent

import (
	"container/list"
	"crypto/rand"
	"math"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
)

const (
	// maxOpenPicks limits the picks (endpoints handed out) whose request outcome is not yet reported.
	// Beyond it, the oldest pick of the program with the most is dropped.
	maxOpenPicks = 20_000
	// pickTTL is how long an unreported pick counts as in flight.
	pickTTL = 2 * time.Minute
)

// pickTable tracks the endpoints picked for requests whose outcomes are not yet reported. Each pick
// has an unguessable ID that only the program (workload) that requested it can use.
type pickTable struct {
	now func() time.Time

	mu         sync.Mutex
	open       map[string]*list.Element // keyed by pick ID; elements hold *openPick
	byWorkload map[string]*list.List    // oldest first
}

// openPick is an endpoint chosen for a workload's request, whose outcome is not yet reported.
type openPick struct {
	name, workload, service string // name is the pick ID
	pick                    resolver.Pick
	since                   time.Time
}

func newPickTable(now func() time.Time) *pickTable {
	return &pickTable{now: now, open: map[string]*list.Element{}, byWorkload: map[string]*list.List{}}
}

// add records an endpoint chosen for workload, and returns an ID for reporting the outcome.
func (p *pickTable) add(workload, service string, pick resolver.Pick) string {
	name := rand.Text()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byWorkload[workload] == nil {
		p.byWorkload[workload] = list.New()
	}
	p.open[name] = p.byWorkload[workload].PushBack(&openPick{name: name, workload: workload, service: service, pick: pick, since: p.now()})
	if len(p.open) > maxOpenPicks {
		p.dropLocked(p.longestLocked().Front())
	}
	return name
}

// longestLocked returns the longest of the programs' lists of unreported endpoint picks. Evicting
// from it keeps a program that never reports outcomes from affecting others.
func (p *pickTable) longestLocked() (longest *list.List) {
	for _, l := range p.byWorkload {
		if longest == nil || l.Len() > longest.Len() {
			longest = l
		}
	}
	return longest
}

// take removes and returns a pick if it belongs to the workload.
func (p *pickTable) take(workload, pickID string) (*openPick, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.open[pickID]
	if e == nil || e.Value.(*openPick).workload != workload {
		return nil, false
	}
	return p.removeLocked(e), true
}

func (p *pickTable) removeLocked(e *list.Element) *openPick {
	o := e.Value.(*openPick)
	delete(p.open, o.name)
	if p.byWorkload[o.workload].Remove(e); p.byWorkload[o.workload].Len() == 0 {
		delete(p.byWorkload, o.workload)
	}
	return o
}

// dropLocked discards an endpoint pick with no reported outcome, without affecting health.
func (p *pickTable) dropLocked(e *list.Element) { p.removeLocked(e).pick.Done(resolver.Unknown) }

func (p *pickTable) dropAll() { p.dropOlder(math.MinInt64) }

func (p *pickTable) dropOlder(maxAge time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.byWorkload {
		for e := l.Front(); e != nil && p.now().Sub(e.Value.(*openPick).since) > maxAge; e = l.Front() {
			p.dropLocked(e)
		}
	}
}

func (p *pickTable) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.open)
}
