package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// epoch is constant because the benchmark never changes leader.
var epoch = view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 1, Nonce: "n"}

// publisher mimics how the control plane publishes endpoint changes. Urgent ones (failures) go out
// almost immediately. The rest are deferred and sent once per second, or less often under load.
type publisher struct {
	server *viewstream.Server
	start  time.Time

	urgent chan struct{} // signals a pending urgent change

	// publishMu guards the next three fields. It is separate from mu so that publishing does not block
	// changes.
	publishMu sync.Mutex
	counter   uint64 // version counter of the last published view
	published map[string]*view.Service
	deferred  slo.DeferredChanges

	mu       sync.Mutex
	latest   map[string]*view.Service // latest view of each service, possibly unpublished
	dirty    map[string]bool          // services changed since the last publication
	pace     slo.Pacer
	maxDelay time.Duration // longest delay imposed on non-urgent changes so far
	changes  int           // endpoint changes in the current churn run
}

// urgentBatchDelay is the minimum time between publications of failures, as in the control plane.
const urgentBatchDelay = 50 * time.Millisecond

// startFairleadServer serves generated views on l in the background.
func startFairleadServer(l net.Listener, size clusterSize) viewServer {
	s := viewstream.New(viewstream.Config{Unlimited: true, Peer: func(ctx context.Context) (string, string, error) {
		md, _ := metadata.FromIncomingContext(ctx)
		if names := md.Get("name"); len(names) == 1 {
			return "service", names[0], nil
		}
		return "", "", fmt.Errorf("missing name in request metadata")
	}})
	s.Views.BeginTerm(epoch)
	p := &publisher{
		server: s, start: time.Now(), latest: map[string]*view.Service{}, published: map[string]*view.Service{}, dirty: map[string]bool{}, urgent: make(chan struct{}, 1),
	}
	for i := range size.services {
		v := &view.Service{Name: serviceName(i), Zones: []view.ZoneStatus{{Group: serviceName(i) + "-00001", Zone: "a", Counted: size.endpoints, InRotation: size.endpoints}}}
		for k := range size.endpoints {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: endpointID(v.Name, k), Revision: v.Name + "-00001", Address: endpointAddress(k), Zone: "a", Weight: view.FullWeight, Verdict: view.Eligible})
		}
		viewdiff.StoreDigest(v, nil)
		p.latest[v.Name], p.dirty[v.Name] = v, true
	}
	p.publish(true)
	// These are the options of a relay, except for authentication, which runs once per stream.
	g := grpc.NewServer(append(slices.Concat(routestream.ServerOptions(), viewstream.ServerOptions()),
		grpc.Creds(credentials.NewTLS(selfSignedTLS())), grpc.ChainStreamInterceptor(validate.Stream))...)
	s.Register(g)
	go func() { log.Fatal(g.Serve(l)) }()
	go p.publishLoop()
	return p
}

func (p *publisher) publishLoop() {
	tick := time.NewTicker(time.Second)
	var flush <-chan time.Time
	var lastFlush time.Time
	for {
		select {
		case <-tick.C:
			start := time.Now()
			p.publish(true)
			load := p.server.Acks.SampleLoad()
			load.TickDuration = time.Since(start)
			p.mu.Lock()
			p.pace.Adjust(load)
			reason, shedding := p.pace.Shedding()
			window := p.pace.Window()
			p.maxDelay = max(p.maxDelay, window)
			p.mu.Unlock()
			if !shedding {
				window = 0
			}
			p.server.Acks.SetShedding(window, reason)
		case <-p.urgent:
			if flush == nil {
				flush = time.After(urgentBatchDelay - min(urgentBatchDelay, time.Since(lastFlush)))
			}
		case <-flush:
			flush = nil
			p.publish(false)
			lastFlush = time.Now()
		}
	}
}

// publish sends endpoint failures to subscribers. If isTick is set, it also sends the deferred
// changes that are due.
func (p *publisher) publish(isTick bool) {
	p.publishMu.Lock()
	defer p.publishMu.Unlock()

	p.mu.Lock()
	window := p.pace.Window()
	_, shedding := p.pace.Shedding()
	now := time.Since(p.start)
	due := func(name string) bool { return isTick && p.deferred.Due(name, now, window) }
	for _, name := range p.deferred.Services() {
		if due(name) {
			p.dirty[name] = true
		}
	}
	targets := map[string]view.Service{}
	for name := range p.dirty {
		targets[name] = *p.latest[name]
	}
	clear(p.dirty)
	p.mu.Unlock()

	planned := func(string) bool { return false }
	for name, next := range targets {
		old := p.published[name]
		kind := viewdiff.Adds
		if old != nil {
			diff := viewdiff.Between(old, &next)
			kind = diff.Kind(planned)
			if !due(name) {
				urgentDiff := diff.Urgent(planned)
				if !urgentDiff.Any() {
					p.deferred.Add(name, now)
					continue
				}
				urgent := *urgentDiff.View()
				viewdiff.StoreDigest(&urgent, old)
				if urgent.Sum != next.Sum {
					p.deferred.Add(name, now)
					urgent.Shed = shedding
				}
				next, kind = urgent, viewdiff.Withdraws
			} else {
				p.deferred.Done(name)
			}
		}
		p.counter++
		next.Epoch, next.Version = epoch, view.Version{Incarnation: epoch.Incarnation, Epoch: epoch.Number, Counter: p.counter}
		p.published[name] = &next
		p.server.Views.Publish(&next, kind)
	}
}

// toggleEndpoint fails endpoint i of the named service, or restores it if it had failed.
func (p *publisher) toggleEndpoint(name string, i int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.latest[name]
	next := *old
	next.Endpoints = slices.Clone(old.Endpoints)
	e := &next.Endpoints[i]
	failing := e.InRotation()
	if failing {
		e.Weight, e.Verdict = 0, view.Ineligible
	} else {
		e.Weight, e.Verdict = view.FullWeight, view.Eligible
	}
	next.Zones = slices.Clone(old.Zones)
	next.Zones[0].InRotation = next.InRotation()
	viewdiff.StoreDigest(&next, old)
	p.latest[name], p.dirty[name] = &next, true
	p.changes++
	if failing {
		notify.Signal(p.urgent)
	}
}

// awaitAcks blocks until all subscribers have acknowledged every update.
func (p *publisher) awaitAcks(size clusterSize) {
	for p.server.Acks.SampleLoad().Subscribers != size.subscribers || p.hasUnpublishedChanges() {
		time.Sleep(100 * time.Millisecond)
	}
	for i := range size.services {
		for !p.allSubscribersAcked(serviceName(i)) {
			time.Sleep(200 * time.Millisecond)
		}
	}
}

func (p *publisher) hasUnpublishedChanges() bool {
	p.publishMu.Lock()
	defer p.publishMu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.deferred.Services())+len(p.dirty) > 0
}

func (p *publisher) allSubscribersAcked(service string) bool {
	r, _ := p.server.Acks.Propagation(service)
	t := p.server.Acks.CountSubscribers(service)
	return t.Versions[slo.VersionKeyOf(r.Published)] == t.Subscribers
}

// countAcks counts acknowledgements of changes of kind k to the service that failEndpoint modifies.
func (p *publisher) countAcks(k slo.Kind) int64 {
	r, _ := p.server.Acks.Propagation(serviceName(0))
	return int64(r.Latency[k].Count())
}

// failEndpoint removes one endpoint and returns the time until 99% and 99.9% of subscribers ack.
func (p *publisher) failEndpoint(size clusterSize) (p99, p999 time.Duration) {
	before, start := p.countAcks(slo.Withdrawal), time.Now()
	p.toggleEndpoint(serviceName(0), size.endpoints/2)
	return measureAckLatency(int64(size.subscribers), start, func() int64 { return p.countAcks(slo.Withdrawal) - before })
}

// restoreEndpoint undoes failEndpoint and waits for all subscribers to acknowledge.
func (p *publisher) restoreEndpoint(size clusterSize) {
	for turn := range 2 {
		for p.hasUnpublishedChanges() || !p.allSubscribersAcked(serviceName(0)) {
			time.Sleep(200 * time.Millisecond)
		}
		if turn == 0 {
			p.toggleEndpoint(serviceName(0), size.endpoints/2)
		}
	}
}

// churn changes random endpoints for d and measures how quickly subscribers acknowledge. About
// failurePercent of the changes are endpoint failures.
func (p *publisher) churn(size clusterSize, changesPerSecond float64, d time.Duration, failurePercent int) churnResult {
	p.mu.Lock()
	p.maxDelay, p.changes = 0, 0
	p.mu.Unlock()
	before := p.ackTotals()
	start := time.Now()
	for n := 0; time.Since(start) < d; n++ {
		if wait := time.Until(start.Add(time.Duration(float64(n) / changesPerSecond * float64(time.Second)))); wait > 0 {
			time.Sleep(wait)
		}
		name := serviceName(rand.IntN(size.services))
		p.changeRandomEndpoint(name, size, rand.IntN(100) < failurePercent)
	}
	finished := time.Now()
	// Wait for deferred changes to be published and acknowledged.
	out := churnResult{CatchUpSeconds: -1}
	settled := make(chan struct{})
	go func() { p.awaitAcks(size); close(settled) }()
	select {
	case <-settled:
		out.CatchUpSeconds = time.Since(finished).Seconds()
	case <-time.After(time.Minute):
	}
	after := p.ackTotals()
	share := func(i int) (int64, float64) {
		due, in := after[i].total-before[i].total, after[i].onTime-before[i].onTime
		if due == 0 {
			return 0, 1
		}
		return due, float64(in) / float64(due)
	}
	out.RemovalAcks, out.RemovalsAckedIn5s = share(0)
	_, out.RemovalsAckedIn15s = share(1)
	out.AdditionAcks, out.AdditionsAckedIn30s = share(2)
	p.mu.Lock()
	out.Changes, out.MaxDeferralSeconds = p.changes, p.maxDelay.Seconds()
	p.mu.Unlock()
	return out
}

type ackCount struct{ total, onTime int64 }

// ackTotals counts total and on-time acknowledgements for each latency target in slo.Objectives.
func (p *publisher) ackTotals() (out [3]ackCount) {
	for _, r := range p.server.Acks.Propagations() {
		for i, objective := range slo.Objectives() {
			h := r.Latency[objective.Kind]
			out[i].total += int64(h.Count())
			for k, b := range slo.BucketBounds {
				if b <= objective.Within {
					out[i].onTime += int64(h.Counts[k])
				}
			}
		}
	}
	return out
}

// changeRandomEndpoint updates a random endpoint of the named service. A failed endpoint recovers. A healthy
// endpoint fails if injectFailure is set, and otherwise gets a new weight.
func (p *publisher) changeRandomEndpoint(name string, size clusterSize, injectFailure bool) {
	p.mu.Lock()
	v := p.latest[name]
	i := rand.IntN(size.endpoints)
	in := v.Endpoints[i].InRotation()
	p.mu.Unlock()
	if injectFailure == in {
		p.toggleEndpoint(name, i)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	next := *v
	next.Endpoints = slices.Clone(v.Endpoints)
	e := &next.Endpoints[i]
	if e.Weight > 0 { // simulate a slow-start step
		e.Weight = 900 + rand.IntN(101)
	} else {
		e.Weight, e.Verdict = view.FullWeight, view.Eligible
	}
	next.Zones = slices.Clone(v.Zones)
	next.Zones[0].InRotation = next.InRotation()
	viewdiff.StoreDigest(&next, v)
	p.latest[name], p.dirty[name] = &next, true
	p.changes++
}
