// Package acks tracks which version of each view (a service's endpoint list) every subscriber has
// acknowledged, over any protocol. It finds the clients that may still call an instance, so that
// stopping the instance can wait for them, and it measures propagation. See docs/adr/0038.
package acks

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Tracker.
type Config struct {
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// Relay is true in a relay process. The tracker then reports disconnects to the leader (see
	// [Tracker.TakeReports]) instead of waiting for clients to reconnect.
	Relay bool
}

// Tracker records the view versions that a process's subscribers have acknowledged. It is safe for
// concurrent use, and callers may hold their own locks.
type Tracker struct {
	cfg       Config
	startedAt time.Time
	// retryDeadline is when all rate-limited clients should have retried. It covers every service,
	// because clients are refused before they name their services.
	retryDeadline atomicDeadline
	// joined is set if a client has subscribed since the last call to TakeReports began.
	joined atomic.Bool

	// Publications and acknowledgements hold mu for reading, together with the service's lock, so that
	// services do not contend with each other. All other changes hold it for writing.
	mu             sync.RWMutex
	services       map[string]*serviceState
	sessions       map[string]*sessionSet // client processes by service; empty in a relay
	reconnectGroup *reconnectGroup        // recently disconnected clients, which share a deadline
	reconnectLimit int                    // connections allowed per admission.Window
	maxJitter      time.Duration          // longest random delay before a client reconnects
	pastLatency    [3]slo.Histogram       // ack latency of services no longer tracked, by slo.Kind
	loadSamplers   []func() slo.Load      // see AddLoadSampler
	shedDelay      time.Duration          // delay of non-urgent changes under overload
	shedReason     string
}

// serviceState holds one service's recent views and its subscribers' acknowledgements.
type serviceState struct {
	name                         string
	subscriberCount              int           // includes clients behind relays, but not the relays
	maxExtraGrace                time.Duration // largest Subscriber.ExtraGrace so far
	maxCacheTime                 time.Duration // largest Subscriber.CacheTime so far
	caching                      int           // direct subscribers that have a CacheTime
	unsubscribed, connectionLost []uint64      // session IDs that this relay has yet to report
	changed                      atomic.Bool   // since this relay's last report

	// mu guards the following fields and the subscriptions' versions, unless Tracker.mu is write-locked.
	mu         sync.Mutex
	newest     *view.Service
	rotation   rotationLog
	members    members
	ackLatency slo.Tracker
	unreported int           // clients that this relay has yet to report to the leader
	heldAcks   slo.HeldAcks  // since this relay's last report
	heldUntil  time.Duration // when the answers from before the latest planned removal expire
}

// New returns a Tracker for the views published to watch. Call it before attaching any server to
// watch, so that the tracker receives each view before subscribers do.
func New(watch *viewwatch.Watch, cfg Config) *Tracker {
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	t := &Tracker{
		cfg: cfg, startedAt: cfg.Clock(),
		services: map[string]*serviceState{}, sessions: map[string]*sessionSet{},
	}
	watch.Attach(viewwatch.Consumer{Publish: t.recordPublishedView, Forget: t.forgetViews, End: t.reset})
	return t
}

// Now returns the monotonic time since the tracker was created.
func (t *Tracker) Now() time.Duration { return t.cfg.Clock().Sub(t.startedAt) }

func (t *Tracker) recordPublishedView(v *view.Service, kind viewdiff.ChangeKind) {
	t.mu.RLock()
	if svc := t.services[v.Name]; svc != nil {
		defer t.mu.RUnlock()
		t.setNewestLocked(svc, v, kind)
		return
	}
	t.mu.RUnlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setNewestLocked(t.ensureServiceLocked(v.Name), v, kind)
}

func (t *Tracker) setNewestLocked(svc *serviceState, v *view.Service, kind viewdiff.ChangeKind) {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	now := t.Now()
	svc.rotation.add(svc.newest, v, now)
	svc.newest = v
	if slices.ContainsFunc(v.Removed, func(r view.Removal) bool { return r.Reason != view.RemovedBySource }) {
		svc.heldUntil = now + svc.maxCacheTime
	}
	expected := svc.subscriberCount + t.sessions[v.Name].disconnectedCount() - svc.holdingAcks(now)
	svc.ackLatency.RecordPublication(slo.VersionKeyOf(v.Version), kind, expected, now)
}

// holdingAcks counts the subscribers that may be delaying their acknowledgements until cached answers expire.
// They serve each new view at once, so that delay is not propagation time. A relay does not say which of its
// clients have caches, so all of them count.
func (svc *serviceState) holdingAcks(now time.Duration) int {
	if now >= svc.heldUntil {
		return 0
	}
	n := svc.caching
	for _, s := range svc.members.special {
		if counts := s.RelayedCounts(); counts.Polled {
			n += counts.Subscribers
		}
	}
	return n
}

func (t *Tracker) forgetViews(service string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	svc := t.ensureServiceLocked(service)
	svc.addLatency(&t.pastLatency)
	svc.newest, svc.rotation, svc.ackLatency = nil, nil, slo.Tracker{}
	if len(svc.members.all) == 0 {
		delete(t.services, service)
	}
}

// reset discards all view and session state when this process stops publishing views.
func (t *Tracker) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, svc := range t.services {
		svc.addLatency(&t.pastLatency)
		for _, s := range svc.members.all {
			s.service = nil
		}
	}
	clear(t.services)
	clear(t.sessions)
	t.reconnectGroup, t.shedDelay, t.shedReason = nil, 0, ""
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
		sum[k].Merge(&svc.ackLatency.Latency[k])
	}
}
