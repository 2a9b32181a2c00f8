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

func newInFlightRequests() *inFlightRequests {
	return &inFlightRequests{open: map[string]*list.Element{}, byWorkload: map[string]*list.List{}}
}

// add records an endpoint chosen for workload, and returns an ID for reporting the outcome.
func (r *inFlightRequests) add(workload, service string, pick resolver.Pick) string {
	id := rand.Text()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byWorkload[workload] == nil {
		r.byWorkload[workload] = list.New()
	}
	r.open[id] = r.byWorkload[workload].PushBack(&inFlightRequest{id: id, workload: workload, service: service, pick: pick, pickedAt: time.Now()})
	if len(r.open) > maxInFlightRequests {
		// A program that never reports outcomes must not evict the picks of others.
		r.dropLocked(r.largestBacklogLocked().Front())
	}
	return id
}

// largestBacklogLocked finds the program with the most in-flight requests, and returns them.
func (r *inFlightRequests) largestBacklogLocked() (longest *list.List) {
	for _, l := range r.byWorkload {
		if longest == nil || l.Len() > longest.Len() {
			longest = l
		}
	}
	return longest
}

// take removes and returns the [Agent.Pick] result with the given ID, if it was issued to caller.
func (r *inFlightRequests) take(caller, pickID string) (*inFlightRequest, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.open[pickID]
	if e == nil || e.Value.(*inFlightRequest).workload != caller {
		return nil, false
	}
	return r.removeLocked(e), true
}

func (r *inFlightRequests) removeLocked(e *list.Element) *inFlightRequest {
	o := e.Value.(*inFlightRequest)
	delete(r.open, o.id)
	if r.byWorkload[o.workload].Remove(e); r.byWorkload[o.workload].Len() == 0 {
		delete(r.byWorkload, o.workload)
	}
	return o
}

// dropLocked discards the request in e, without affecting its endpoint's health.
func (r *inFlightRequests) dropLocked(e *list.Element) { r.removeLocked(e).pick.Done(resolver.Unknown) }

func (r *inFlightRequests) dropAll() { r.dropOlderThan(math.MinInt64) }

func (r *inFlightRequests) dropOlderThan(maxAge time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.byWorkload {
		for e := l.Front(); e != nil && time.Since(e.Value.(*inFlightRequest).pickedAt) > maxAge; e = l.Front() {
			r.dropLocked(e)
		}
	}
}

func (r *inFlightRequests) len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.open)
}
