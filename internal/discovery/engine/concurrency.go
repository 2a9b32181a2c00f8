package engine

import (
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

const (
	// concurrencyTTL is how long a report is current. Reporters send one every second, and a last one
	// with zero when their requests end.
	concurrencyTTL = 2500 * time.Millisecond
	// unconfirmedTTL is how long the figures of a reporter that fell silent are remembered. A client
	// that has exited cannot be told apart from one that is cut off.
	unconfirmedTTL = 2 * time.Minute
)

// Concurrency returns the latest number of queued and in-flight requests to a service, by revision.
// unconfirmed holds the last figures of reporters that fell silent while they had requests.
func (e *Engine) Concurrency(service string) (reported, unconfirmed map[string]float64) {
	if t := e.currentLeaderState(); t != nil {
		return t.concurrency.sum(service, time.Now())
	}
	return nil, nil
}

// BusyInstances returns the IDs of the service's instances to which gateways have requests in flight. It
// may omit some if many are busy.
func (e *Engine) BusyInstances(service string) (ids []string) {
	t := e.currentLeaderState()
	if t == nil {
		return nil
	}
	t.concurrency.mu.Lock()
	defer t.concurrency.mu.Unlock()
	for _, r := range t.concurrency.services[service] {
		if time.Since(r.at) < concurrencyTTL {
			ids = append(ids, r.busy...)
		}
	}
	return ids
}

// GatewayReporting reports whether [Engine.Concurrency] includes current figures from the gateway.
func (e *Engine) GatewayReporting(gateway string) bool {
	t := e.currentLeaderState()
	return t != nil && t.concurrency.reporting(gateway, time.Now())
}

// reporterID identifies a gateway by name, or else one stream of outcomes.
type reporterID struct {
	gateway string
	stream  uint64
}

// concurrencyTable holds each reporter's latest concurrency. Unlike a sum per tick, it does not
// fluctuate when two reports arrive in one tick and none in the next. The zero value is ready to use.
type concurrencyTable struct {
	mu       sync.Mutex
	services map[string]map[reporterID]*concurrencyReport
	gateways map[string]time.Time // when each last reported
}

// concurrencyReport is what one batch said about one service.
type concurrencyReport struct {
	at         time.Time
	byRevision map[string]float64
	busy       []string // see outcome.Load.Busy
}

// record replaces the reporter's figures for the services in loads. A gateway reports on all services
// at once, so it has no requests to those that it omits.
func (t *concurrencyTable) record(from reporterID, loads []outcome.Load, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.services == nil {
		t.services, t.gateways = map[string]map[reporterID]*concurrencyReport{}, map[string]time.Time{}
	}
	if from.gateway != "" {
		t.gateways[from.gateway] = now
		for _, reports := range t.services {
			delete(reports, from)
		}
	}
	for _, l := range loads {
		delete(t.services[l.Service], from)
	}
	for _, l := range loads {
		if l.Concurrency() == 0 {
			continue
		}
		if t.services[l.Service] == nil {
			t.services[l.Service] = map[reporterID]*concurrencyReport{}
		}
		r := t.services[l.Service][from]
		if r == nil {
			r = &concurrencyReport{at: now, byRevision: map[string]float64{}}
			t.services[l.Service][from] = r
		}
		r.byRevision[l.Revision] += l.Concurrency()
		if from.gateway != "" {
			r.busy = append(r.busy, l.Busy...)
		}
	}
}

func (t *concurrencyTable) sum(service string, now time.Time) (reported, unconfirmed map[string]float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	reported, unconfirmed = map[string]float64{}, map[string]float64{}
	for _, r := range t.services[service] {
		for revision, n := range r.byRevision {
			if age := now.Sub(r.at); age < concurrencyTTL {
				reported[revision] += n
			} else if age < unconfirmedTTL {
				unconfirmed[revision] += n
			}
		}
	}
	return reported, unconfirmed
}

func (t *concurrencyTable) reporting(gateway string, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	at, ok := t.gateways[gateway]
	return ok && now.Sub(at) < concurrencyTTL
}

// prune forgets the reports that have expired.
func (t *concurrencyTable) prune(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.gateways, func(_ string, at time.Time) bool { return now.Sub(at) >= unconfirmedTTL })
	for name, reports := range t.services {
		maps.DeleteFunc(reports, func(_ reporterID, r *concurrencyReport) bool { return now.Sub(r.at) >= unconfirmedTTL })
		if len(reports) == 0 {
			delete(t.services, name)
		}
	}
}

// RequestRate returns the requests a second that a revision has answered in the last few seconds.
func (e *Engine) RequestRate(service, revision string) float64 {
	for _, t := range e.summaryOf(service).traffic {
		if t.Revision == revision {
			return t.RecentRequests
		}
	}
	return 0
}
