// Package acks tracks which version of each view (a service's endpoint list) every subscriber has
// acknowledged, over any protocol. It finds the clients that may still call an instance, so that
// stopping the instance can wait for them, and it measures propagation. See docs/adr/0038.
package acks

import (
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Tracker.
type Config struct {
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Relay is set in a relay process, which reports disconnects to the leader and does not wait for
	// clients to reconnect; see [Tracker.TakeReports].
	Relay bool
}

// Tracker records the view versions that subscribers have acknowledged, for all view servers of a
// process. It is safe for concurrent use, and callers may hold their own locks.
type Tracker struct {
	cfg       Config
	startedAt time.Time
	deferrals deferrals

	// Acknowledgements hold mu for reading, together with the service's lock, so that services do
	// not contend with each other. All other changes hold it for writing.
	mu         sync.RWMutex
	services   map[string]*serviceState
	sessions   map[string]*sessions // by service; empty at a relay
	wave       *reconnectGroup      // the latest group of reconnecting clients
	rate       int                  // readmissions per admission.Window
	jitter     time.Duration        // of reconnecting subscribers
	past       [3]slo.Histogram     // latencies of forgotten services, by kind
	outputs    []func() slo.Load    // send backlog of each view server
	shed       time.Duration        // delay of non-urgent changes under overload
	shedReason string
}

// serviceState holds one service's recent views and its subscribers' acknowledgements.
type serviceState struct {
	name          string
	newest        *view.Service
	history       []routing.Published // the newest is last
	subscriptions []*Subscription
	callers       int           // direct subscribers and those at relays
	maxDelay      time.Duration // the largest Subscriber.Delay so far
	closed, lost  []uint64      // at a relay: ended sessions that the leader does not know of yet

	mu     sync.Mutex  // guards ledger and the subscriptions' versions
	ledger slo.Tracker // measures acknowledgement latency
}

// New returns a Tracker that observes views. Call it before attaching any view server to views, so
// that the tracker knows of a view before a subscriber can use it.
func New(views *viewwatch.Watch, cfg Config) *Tracker {
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	t := &Tracker{
		cfg: cfg, startedAt: cfg.Clock(),
		services: map[string]*serviceState{}, sessions: map[string]*sessions{},
	}
	views.Attach(viewwatch.Consumer{Publish: t.recordPublishedView, Forget: t.forgetViews, End: t.end})
	return t
}

// Now returns the monotonic time since the tracker was created.
func (t *Tracker) Now() time.Duration { return t.cfg.Clock().Sub(t.startedAt) }

func (t *Tracker) recordPublishedView(v *view.Service, kind viewdiff.ChangeKind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	svc, now := t.ensureServiceLocked(v.Name), t.Now()
	svc.newest = v
	svc.history = viewwatch.TrimHistory(append(svc.history, routing.Published{View: v, At: now}),
		func(p routing.Published) *view.Service { return p.View })
	svc.ledger.Publish(slo.NumberOf(v.Version), kind, svc.callers+t.sessions[v.Name].disconnectedCount(), now)
}

func (t *Tracker) forgetViews(service string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	svc := t.ensureServiceLocked(service)
	svc.addLatency(&t.past)
	svc.newest, svc.history, svc.ledger = nil, nil, slo.Tracker{}
	if len(svc.subscriptions) == 0 {
		delete(t.services, service)
	}
}

// end discards all view and session state when this process stops publishing views.
func (t *Tracker) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, svc := range t.services {
		svc.addLatency(&t.past)
		for _, s := range svc.subscriptions {
			s.service = nil
		}
	}
	clear(t.services)
	clear(t.sessions)
	t.wave, t.shed, t.shedReason = nil, 0, ""
}

func (t *Tracker) ensureServiceLocked(name string) *serviceState {
	if t.services[name] == nil {
		t.services[name] = &serviceState{name: name}
	}
	return t.services[name]
}

// addLatency adds the service's propagation latencies to sum, which is indexed by change kind.
func (svc *serviceState) addLatency(sum *[3]slo.Histogram) {
	for k := range sum {
		sum[k].Merge(&svc.ledger.Latency[k])
	}
}
