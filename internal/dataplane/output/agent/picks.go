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
	// maxInFlightRequests limits the results of [Agent.Pick] that await an outcome report.
	maxInFlightRequests = 20_000
	// pickTTL is how long a picked endpoint's request counts as in flight without an outcome report.
	pickTTL = 2 * time.Minute
)

// inFlightRequests tracks requests from the time an endpoint is picked until the outcome is reported.
// Each has an unguessable pick ID that only the requesting program (workload) can use.
type inFlightRequests struct {
	now func() time.Time

	mu         sync.Mutex
	open       map[string]*list.Element // keyed by pick ID; elements hold *inFlightRequest
	byWorkload map[string]*list.List    // oldest first
}

// inFlightRequest is a request that was given an endpoint, and whose outcome is not yet reported.
type inFlightRequest struct {
	id, workload, service string
	pick                  resolver.Pick
	pickedAt              time.Time
}

func newInFlightRequests(now func() time.Time) *inFlightRequests {
	return &inFlightRequests{now: now, open: map[string]*list.Element{}, byWorkload: map[string]*list.List{}}
}

// add records an endpoint chosen for workload, and returns an ID for reporting the outcome.
func (p *inFlightRequests) add(workload, service string, pick resolver.Pick) string {
	id := rand.Text()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byWorkload[workload] == nil {
		p.byWorkload[workload] = list.New()
	}
	p.open[id] = p.byWorkload[workload].PushBack(&inFlightRequest{id: id, workload: workload, service: service, pick: pick, pickedAt: p.now()})
	if len(p.open) > maxInFlightRequests {
		// A program that never reports outcomes must not evict the picks of others.
		p.dropLocked(p.largestBacklogLocked().Front())
	}
	return id
}

// largestBacklogLocked finds the program with the most in-flight requests, and returns them.
func (p *inFlightRequests) largestBacklogLocked() (longest *list.List) {
	for _, l := range p.byWorkload {
		if longest == nil || l.Len() > longest.Len() {
			longest = l
		}
	}
	return longest
}

// take removes and returns the [Agent.Pick] result with the given ID, if it was issued to caller.
func (p *inFlightRequests) take(caller, pickID string) (*inFlightRequest, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.open[pickID]
	if e == nil || e.Value.(*inFlightRequest).workload != caller {
		return nil, false
	}
	return p.removeLocked(e), true
}

func (p *inFlightRequests) removeLocked(e *list.Element) *inFlightRequest {
	o := e.Value.(*inFlightRequest)
	delete(p.open, o.id)
	if p.byWorkload[o.workload].Remove(e); p.byWorkload[o.workload].Len() == 0 {
		delete(p.byWorkload, o.workload)
	}
	return o
}

// dropLocked discards the request in e, without affecting its endpoint's health.
func (p *inFlightRequests) dropLocked(e *list.Element) { p.removeLocked(e).pick.Done(resolver.Unknown) }

func (p *inFlightRequests) dropAll() { p.dropOlderThan(math.MinInt64) }

func (p *inFlightRequests) dropOlderThan(maxAge time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.byWorkload {
		for e := l.Front(); e != nil && p.now().Sub(e.Value.(*inFlightRequest).pickedAt) > maxAge; e = l.Front() {
			p.dropLocked(e)
		}
	}
}

func (p *inFlightRequests) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.open)
}
