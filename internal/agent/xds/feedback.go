package xds

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// feedbackInterval is how often an adjustment is reconsidered while no attempts are logged.
	feedbackInterval = time.Second
	// resultsMaxAge is how long an instance's latest results say whether its zone is failing.
	resultsMaxAge = 30 * time.Second
	// A penalized instance's weight doubles with each trialInterval without a request, up to maxTrialWeight.
	// An Envoy with little traffic would otherwise take many minutes to notice a recovery.
	trialInterval  = 4 * time.Second
	maxTrialWeight = 0.125
)

// proxy links the access log streams of one Envoy to its discovery stream. What an Envoy logs changes
// only its own endpoint lists, so it needs no corroboration, and even an anonymous one is believed.
type proxy struct {
	changed notify.Broadcast

	mu       sync.Mutex
	services map[string]map[string]*feedback // by service and rule name, which may be empty
}

type proxyKey struct {
	identity      downstream.Identity
	session, zone string
}

// feedback is what one Envoy's attempts have shown about the instances of one service, for one rule name.
type feedback struct {
	started    time.Time
	detector   outlier.Detector
	instances  map[string]*instanceResults // by ID; only those that have had requests
	refusals   viewclient.Refusals
	adjustment *adjustment
}

type instanceResults struct {
	history outlier.History
	last    time.Time
}

func (r *instanceResults) weightFactor() float64 {
	factor := r.history.WeightFactor()
	return max(factor, min(math.Ldexp(factor, int(time.Since(r.last)/trialInterval)), maxTrialWeight))
}

// adjustment is how one Envoy's endpoint lists differ from the view. It is immutable, and nil if they
// do not differ.
type adjustment struct {
	weights map[string]float64 // the weight factors of penalized instances, by ID
	failing map[string]bool    // the IDs among those that are not merely slow
	anyZone bool               // the Envoy's own zone is failing, so it is not preferred
	omitted []string           // the sorted IDs of instances whose addresses are not trusted
	leaving *view.Service      // see addLeaving; it is not the result of feedback
}

func (a *adjustment) equal(b *adjustment) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.anyZone == b.anyZone && maps.Equal(a.weights, b.weights) && maps.Equal(a.failing, b.failing) &&
		slices.Equal(a.omitted, b.omitted)
}

// record adds the outcome of one attempt at an instance of v.
func (p *proxy) record(v *view.Service, load *downstream.Load) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.services == nil {
		p.services = map[string]map[string]*feedback{}
	}
	f := p.services[v.Name][load.Route]
	if f == nil {
		if n := len(p.services[v.Name]); n == 0 || n > 2*rules.MaxNames { // most of the names are no longer in use
			p.services[v.Name] = map[string]*feedback{}
		}
		f = &feedback{started: time.Now(), instances: map[string]*instanceResults{}}
		p.services[v.Name][load.Route] = f
	}
	r := f.instances[load.Instance]
	if r == nil {
		r = &instanceResults{}
		f.instances[load.Instance] = r
	}
	if load.Refused && f.refusals.Record(v, load.Instance, time.Since(f.started)) {
		p.changed.Notify() // the discovery stream must notice if the view becomes stale
	}
	switch r.last = time.Now(); {
	case load.Failed > 0:
		f.detector.RecordFailure(&r.history)
	case !load.Overdue:
		f.detector.RecordSuccess(&r.history, load.Latency)
	case !v.Slow.Disabled:
		f.detector.RecordUnanswered(&r.history, load.Latency)
	}
}

// adjust applies the results so far, and returns the adjustments of v by rule name. pending is set if they can
// change without further attempts.
func (s *Server) adjust(n *node, v *view.Service) (byRule map[string]*adjustment, pending bool) {
	n.proxy.mu.Lock()
	defer n.proxy.mu.Unlock()
	for rule, f := range n.proxy.services[v.Name] {
		if s.updateAdjustment(f, n, v); f.adjustment != nil {
			if byRule == nil {
				byRule = map[string]*adjustment{}
			}
			byRule[rule] = f.adjustment
		}
		pending = pending || f.adjustment != nil || f.refusals.Pending()
	}
	return byRule, pending
}

func (s *Server) updateAdjustment(f *feedback, n *node, v *view.Service) {
	var a *adjustment
	next, uptime := adjustment{}, time.Since(f.started)
	if f.adjustment != nil {
		next = *f.adjustment
	}
	if f.detector.Due(uptime) {
		before := f.detector.Penalties()
		next.weights, next.anyZone = f.evaluate(v, n.zone, uptime)
		next.failing = map[string]bool{}
		for id := range next.weights {
			if f.instances[id].history.Penalty() == outlier.Failing {
				next.failing[id] = true
			}
		}
		s.metrics.penalties.Add(float64(f.detector.Penalties() - before))
	}
	next.omitted = f.refusals.Update(v, f.refusals.Pending() && s.cfg.Hub.Stale(v.Name), uptime)
	if len(next.weights)+len(next.omitted) > 0 || next.anyZone {
		a = &next
	}
	if !a.equal(f.adjustment) {
		f.adjustment = a
		n.proxy.changed.Notify()
	}
}

// evaluate starts and ends penalties. An instance is normally compared with those of its revision and
// zone. If most of those fail, requests go to all zones, so that there are others to compare with.
func (f *feedback) evaluate(v *view.Service, zone string, uptime time.Duration) (weights map[string]float64, anyZone bool) {
	if v.AnyZone {
		zone = ""
	}
	var members []outlier.Member
	listed := make(map[string]*instanceResults, len(f.instances))
	anyZone = zone != "" && f.failsOnlyLocally(v, zone)
	for i := range v.Endpoints {
		e := &v.Endpoints[i]
		if r := f.instances[e.ID]; r != nil && e.InRotation() {
			m := outlier.Member{History: &r.history, Group: outlier.Group{Revision: e.Revision}}
			if zone != "" && e.Zone != zone && !anyZone {
				m.Group.Tier = 1
			}
			listed[e.ID], members = r, append(members, m)
		}
	}
	f.instances = listed
	policy := outlier.Policy{Slow: v.Slow, Weighted: true}
	policy.Slow.Disabled = policy.Slow.Disabled || anyZone // latencies differ between zones
	f.detector.Evaluate(slices.Values(members), policy, uptime)
	f.detector.Tick()
	weights = map[string]float64{}
	for id, r := range f.instances {
		if r.history.Penalized() {
			weights[id] = r.weightFactor()
		}
	}
	return weights, anyZone
}

// failsOnlyLocally reports whether most instances of some revision fail in the zone, and are not known to
// fail in the other zones too.
func (f *feedback) failsOnlyLocally(v *view.Service, zone string) bool {
	type votes struct { // failing instances minus working ones
		local, remote int
		hasRemote     bool
	}
	revisions := map[string]votes{}
	for i := range v.Endpoints {
		e, vote := &v.Endpoints[i], 0
		switch r := f.instances[e.ID]; {
		case !e.InRotation():
			continue
		case r == nil:
		case r.history.Penalty() == outlier.Failing:
			vote = 1
		case time.Since(r.last) > resultsMaxAge:
		case r.history.FailsOften():
			vote = 1
		default:
			vote = -1
		}
		sum := revisions[e.Revision]
		if e.Zone == zone {
			sum.local += vote
		} else {
			sum.remote, sum.hasRemote = sum.remote+vote, true
		}
		revisions[e.Revision] = sum
	}
	for _, sum := range revisions {
		if sum.local > 0 && sum.hasRemote && sum.remote <= 0 {
			return true
		}
	}
	return false
}

// avoided returns loads that name the penalized instances of v, for the control plane's alert.
func (a *adjustment) avoided(v *view.Service) (loads []downstream.Load) {
	if a == nil {
		return nil
	}
	for id := range a.weights {
		if e, ok := v.Endpoint(id); ok {
			loads = append(loads, downstream.Load{Service: v.Name, Revision: e.Revision, Avoided: id})
		}
	}
	return loads
}

// targets is like [balance.Targets]. The share that a penalized instance loses goes to the others of its
// revision and priority, so that traffic splits stay exact.
func (a *adjustment) targets(v *view.Service, tag, zone string) []balance.Target {
	if a == nil {
		return balance.Targets(v, tag, zone)
	}
	if a.anyZone {
		zone = ""
	}
	type group struct {
		revision string
		standby  bool
	}
	targets := balance.Targets(v, tag, zone)
	lost, substitutes := map[group]float64{}, map[group]float64{}
	for _, t := range targets {
		if factor, penalized := a.weights[t.ID]; penalized {
			lost[group{t.Revision, t.Standby}] += t.Share * (1 - factor)
		} else if !t.Capped {
			substitutes[group{t.Revision, t.Standby}] += t.Share
		}
	}
	for i := range targets {
		t := &targets[i]
		g := group{t.Revision, t.Standby}
		switch factor, penalized := a.weights[t.ID]; {
		case substitutes[g] == 0:
		case penalized:
			t.Share *= factor
		case !t.Capped:
			t.Share *= 1 + lost[g]/substitutes[g]
		}
	}
	return targets
}
