package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const (
	// replacementPeriod is how long a silent host's replaced instances are assumed to still cause failures.
	replacementPeriod = 2 * time.Minute
	// gatewayNoticeTime is how long a gateway may still be taken to reach a host that has failed.
	gatewayNoticeTime = 30 * time.Second
	// hostHeartbeat is how long a working host may be silent.
	hostHeartbeat = time.Second
)

// evidence returns what is known about the revision in every stage. The caller adds its requests and the time.
func (r *release) evidence(stage judge.Stage) judge.Evidence {
	e := r.recordedEvidence(stage)
	e.MaySleep = r.s.Scaling().MaySleep()
	e.Share, e.RequestedShare = r.share(r.Revision), r.view().Requested()
	e.Baseline = judge.Baseline{
		Name: r.Baseline, Share: r.share(r.Baseline), State: r.baselineState(),
		HasOlder: r.hasOlderBaseline(), HasNewer: r.hasNewerBaseline(),
	}
	e.Instances, e.Outage = r.instances(), r.outage.Outage
	r.addConvictions(&e, r.cs.Gateways)
	return e
}

func (r *release) baselineState() judge.BaselineState {
	switch baseline := r.s.Revision(r.Baseline); {
	case r.crashes(r.Baseline).dead:
		return judge.Dead
	case !baseline.Exists(), !r.revision(r.Revision).CanShareTraffic(baseline.Value), r.view().Requested() < 2:
		return judge.CannotShare
	}
	return judge.Available
}

// addConvictions adds what gateways or, failing that, the proxies of callers hold against the release.
func (p *progress) addConvictions(e *judge.Evidence, gateways []service.KnownGateway) {
	e.Conviction, e.AllGatewaysCounted = gatewayConviction(gateways, p.service, p.Revision, p.Baseline)
	if e.Conviction.Revision == "" {
		e.Conviction, e.Accusation = CallersFinding(p.observer, p.service, p.Revision, p.Baseline)
	}
}

// gatewayConviction returns a gateway's conviction of a service's revision against a baseline, with the counts of all
// gateways that have one. unanimous is set if no gateway lacks one.
func gatewayConviction(gateways []service.KnownGateway, name, revision, baseline string) (found routing.Conviction, unanimous bool) {
	convicting := 0
	for _, g := range gateways {
		if g.State == nil || !g.State.Connected {
			continue
		}
		if c := g.State.Convictions[name]; c.Revision == revision && c.Baseline == baseline {
			c.Rescued += found.Rescued
			c.Unrescued += found.Unrescued
			found = c
			convicting++
		}
	}
	return found, convicting > 0 && convicting == len(gateways)
}

// gates returns the strategy's gates, with their readings in the current step or watch.
func (r *release) gates(e judge.Evidence) (gates []judge.Gate) {
	round := fmt.Sprint(r.revision(r.Revision).UID, " ", e.Share)
	due := e.Elapsed >= judge.GatesBegin(r.Strategy) || r.Phase == service.PhaseComplete
	for _, text := range r.Strategy.Gates {
		gate, err := service.ParseGate(text)
		g := judge.Gate{Gate: gate.For(r.service, r.Revision, r.Baseline)}
		switch {
		case err != nil:
			g.Readings = []judge.Reading{{Error: err.Error()}}
		case gate.NeedsBaseline() && e.Baseline.Share == 0:
			g.Readings = []judge.Reading{{Error: r.Baseline + " has no traffic"}}
		case due:
			g.Readings = r.observer.Readings(r.service, round, g.Query)
		}
		gates = append(gates, g)
	}
	return gates
}

// stageCounter returns the time, and the growth of requests, since the phase, the revision's share or a part of stage
// last changed.
func (r *release) stageCounter(requests uint64, stage ...any) (time.Duration, uint64) {
	return r.counter(r.Revision, requests, r.revision(r.Revision).UID, r.Phase, r.share(r.Revision), stage)
}

// options returns how to judge the revision's latency now. It is warming up after it gets traffic, after each
// step, and while a tenth of its instances are new.
func (r *release) options() canary.Options {
	own, share := r.crashes(r.Revision), r.share(r.Revision)
	if r.Phase != service.PhaseProgressing && share > 0 {
		share = 100 // a check does not make it cold
	}
	elapsed := r.timer(r.Revision+" warm-up", r.revision(r.Revision).UID, share)
	return canary.Options{
		WarmingUp:   elapsed < r.Strategy.WarmUp || isTenth(own.young, own.slots),
		AllowSlower: r.allowsSlowness(),
		Round:       r.outage.round(),
	}
}

// compare returns the comparison that round identifies. While the revision has lost hosts, its failures are not its own:
// the result is undecided, and the comparison starts again afterwards. Requests fail before a host counts as
// unreachable, so a regression also waits until the hosts have been heard from.
func (r *release) compare(round string) canary.Result {
	rev, lostHosts := r.revision(r.Revision), r.hasLostHosts()
	key := canary.Key{Service: r.service, Revision: r.Revision, Baseline: r.Baseline, Round: fmt.Sprint(rev.UID, " ", round, " ", lostHosts)}
	result := r.observer.Compare(key, r.options())
	regressedFor := r.timer(r.Revision+" regression", key.Round, result.Regression)
	silent := func(host string) bool {
		h := r.cs.Hosts[host]
		return h.Reachable() && h.SinceLastSeen > regressedFor+hostHeartbeat
	}
	awaitsHosts := result.Regression != "" && r.hasTenthOn(silent)
	if !lostHosts && !awaitsHosts {
		return result
	}
	// The missing hosts do not explain why the instances on the others have failed too.
	onWorkingHost := func(s service.Slot) bool { return r.cs.Hosts[s.Host].Reachable() && !silent(s.Host) }
	bypassed := result.Bypassed && slices.ContainsFunc(rev.Slots, onWorkingHost)
	return canary.Result{Revision: result.Revision, Baseline: result.Baseline, Undecided: true, Bypassed: bypassed}
}

// hasLostHosts reports whether a tenth of the revision's instances are on hosts or nodes that nobody can reach.
func (r *release) hasLostHosts() bool {
	rev := r.revision(r.Revision)
	disconnected := r.hasTenthOn(func(host string) bool { return !r.cs.Hosts[host].Reachable() })
	disconnectedFor := r.timer(r.Revision+" contact", rev.UID, disconnected)
	if disconnected && disconnectedFor < gatewayNoticeTime {
		return true
	}
	unreachable := func(host string) bool { return !r.cs.Hosts[host].Reachable() && r.cs.ReachableOnlyVia(host) == "" }
	return r.hasTenthOn(unreachable) || isTenth(count(rev.Slots, rev.In(r.cs).Disrupted), len(rev.Slots))
}

// hasTenthOn reports whether a tenth of the revision's instances are on matching hosts. Those on a lost host stay in
// rotation until their replacements are ready, and in Leaving for good.
func (r *release) hasTenthOn(match func(host string) bool) bool {
	rev, replacing := r.revision(r.Revision), r.s.Operations().HasOpenSaga(service.WorkScale)
	current := count(rev.Slots, func(s service.Slot) bool { return match(s.Host) })
	replaced := count(rev.Leaving, func(s service.Slot) bool {
		h, seen := r.cs.Hosts[s.Host]
		recent := replacing || seen && h.SinceLastSeen < replacementPeriod
		return recent && match(s.Host)
	})
	return isTenth(current+replaced, len(rev.Slots))
}

func isTenth(part, whole int) bool { return part > 0 && 10*part >= whole }

func count(slots []service.Slot, match func(service.Slot) bool) (n int) {
	for _, s := range slots {
		if match(s) {
			n++
		}
	}
	return n
}
