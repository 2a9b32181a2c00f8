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
	// maxOpenPicks limits the results of [Agent.Pick] that are waiting for an outcome report.
	maxOpenPicks = 20_000
	// pickTTL is how long a picked endpoint's request counts as in flight without an outcome report.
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
	id, workload, service string
	pick                  resolver.Pick
	pickedAt              time.Time
}

func newPickTable(now func() time.Time) *pickTable {
	return &pickTable{now: now, open: map[string]*list.Element{}, byWorkload: map[string]*list.List{}}
}

// add records an endpoint chosen for workload, and returns an ID for reporting the outcome.
func (p *pickTable) add(workload, service string, pick resolver.Pick) string {
	id := rand.Text()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byWorkload[workload] == nil {
		p.byWorkload[workload] = list.New()
	}
	p.open[id] = p.byWorkload[workload].PushBack(&openPick{id: id, workload: workload, service: service, pick: pick, pickedAt: p.now()})
	if len(p.open) > maxOpenPicks {
		// A program that never reports outcomes must not evict the picks of others.
		p.dropLocked(p.largestBacklogLocked().Front())
	}
	return id
}

// largestBacklogLocked returns the list of the caller with the most unreported [Agent.Pick] results.
func (p *pickTable) largestBacklogLocked() (longest *list.List) {
	for _, l := range p.byWorkload {
		if longest == nil || l.Len() > longest.Len() {
			longest = l
		}
	}
	return longest
}

// take removes and returns the [Agent.Pick] result with the given ID, if it was issued to caller.
func (p *pickTable) take(caller, pickID string) (*openPick, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.open[pickID]
	if e == nil || e.Value.(*openPick).workload != caller {
		return nil, false
	}
	return p.removeLocked(e), true
}

func (p *pickTable) removeLocked(e *list.Element) *openPick {
	o := e.Value.(*openPick)
	delete(p.open, o.id)
	if p.byWorkload[o.workload].Remove(e); p.byWorkload[o.workload].Len() == 0 {
		delete(p.byWorkload, o.workload)
	}
	return o
}

// dropLocked discards the openPick in e, without affecting its endpoint's health.
func (p *pickTable) dropLocked(e *list.Element) { p.removeLocked(e).pick.Done(resolver.Unknown) }

func (p *pickTable) dropAll() { p.dropOlderThan(math.MinInt64) }

func (p *pickTable) dropOlderThan(maxAge time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.byWorkload {
		for e := l.Front(); e != nil && p.now().Sub(e.Value.(*openPick).pickedAt) > maxAge; e = l.Front() {
			p.dropLocked(e)
		}
	}
}

func (p *pickTable) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.open)
}
