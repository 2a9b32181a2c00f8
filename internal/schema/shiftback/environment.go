package shiftback

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

// Environment is what the leader knows when it decides about an evacuation.
type Environment struct {
	Now        time.Time
	Region     string // the local region
	Federation *federation.State
	Services   []Service // sorted by name
}

// Service is the health of a local service.
type Service struct {
	// View is as published, except that a peer's health is lower if gateways cannot make use of it.
	View *view.Service
	// PeerProblems describes the regions in the service's policy that cannot be used, or only in part.
	PeerProblems []string
	// Total covers all instances, and Zones those in each zone.
	Total Health
	Zones map[string]Health
}

// Health summarizes a set of instances.
type Health struct {
	// Instances counts those that have been ready, and are not stopping or overridden.
	Instances, Healthy int
	// Requests and Errors count recent outcomes. Older ones count for less.
	Requests, Errors float64
}

func (h Health) minus(o Health) Health {
	return Health{h.Instances - o.Instances, h.Healthy - o.Healthy, max(0, h.Requests-o.Requests), max(0, h.Errors-o.Errors)}
}

func (h Health) errorRate() float64 { return h.Errors / max(h.Requests, 1) }

// tooFewHealthy uses the threshold at which a region starts to pass its traffic to another.
func (h Health) tooFewHealthy() bool {
	return 100*h.Healthy < federation.SpillThresholdPercent*h.Instances
}

const (
	minErrors      = 3    // fewer recent errors are never a rise
	minErrorMargin = 0.05 // by which the error rate must exceed its baseline
	// maxBaseline keeps the outage that led to an evacuation from becoming its standard of health.
	maxBaseline = 0.1
)

// exceeds reports whether the error rate is above baseline by more than chance would explain.
func (h Health) exceeds(baseline float64) bool {
	expected := baseline * h.Requests
	return h.Errors >= max(minErrors, expected+3*math.Sqrt(expected)) && h.errorRate() > baseline+minErrorMargin
}

// recovered reports whether there are recent requests, and their error rate is near baseline.
func (h Health) recovered(baseline float64) bool {
	return h.Requests >= 0.5 && h.Errors <= (baseline+minErrorMargin)*h.Requests
}

// AffectedBy reports whether an evacuation of t changes the service's view.
func (s Service) AffectedBy(t Target) bool {
	if t.Zone != "" {
		_, found := s.Zones[t.Zone]
		return found
	}
	return slices.ContainsFunc(s.View.Failover.Regions, func(r view.RegionStatus) bool { return r.Name == t.Region })
}

func (e Environment) baselines() map[string]float64 {
	out := map[string]float64{}
	for _, s := range e.Services {
		if rate := s.Total.errorRate(); rate >= 0.001 && s.View.Failover.Enabled() {
			out[s.View.Name] = min(rate, maxBaseline)
		}
	}
	return out
}

// Reasons to pause a shift-back.
const (
	PauseErrorRate        alert.Reason = "ErrorRate"
	PauseUnhealthy        alert.Reason = "UnhealthyInstances"
	PausePeerDisconnected alert.Reason = "PeerDisconnected"
)

// Problem returns the reason to pause r's shift-back, or the zero value. Each service is judged alone,
// so that a busy one cannot hide the errors of another.
func (e Environment) Problem(r Record) alert.Alert {
	peer, isPeer := e.Federation.Peers[r.Region]
	if isPeer && !peer.Connected {
		return alert.New(PausePeerDisconnected, "peer {peer} is disconnected, so its health is unknown", r.Region)
	}
	for _, s := range e.Services {
		name, health, baseline, elsewhere := s.View.Name, s.Total, r.Baselines[s.View.Name], Health{}
		switch {
		case !s.AffectedBy(r.Target):
			continue
		case r.Zone != "":
			health = s.Zones[r.Zone]
			if elsewhere = s.Total.minus(health); elsewhere.Healthy == 0 {
				continue // the zone has this service's traffic at every step
			}
			baseline = elsewhere.errorRate()
		case r.Region != e.Region:
			if p, exported := peer.Services[name]; exported && p.HealthyPercent < federation.SpillThresholdPercent {
				return alert.New(PauseUnhealthy, "only {healthy_percent}% of the instances of {service} are healthy", p.HealthyPercent, name)
			}
			continue
		}
		if health.tooFewHealthy() && !elsewhere.tooFewHealthy() {
			return alert.New(PauseUnhealthy, "only {healthy} of {total} instances of {service} are healthy", health.Healthy, health.Instances, name)
		}
		if health.exceeds(baseline) {
			return alert.New(PauseErrorRate, "{error_percent}% of requests to {service} are failing, against a baseline of {baseline_percent}%",
				math.Round(100*health.errorRate()), name, math.Round(100*baseline))
		}
		// Old errors fade when traffic stops, but only successes show a recovery. At 0% there can be none.
		if r.Pause.Reason == PauseErrorRate && r.Pause.Details["service"] == name && r.AdmitPercent > 0 && !health.recovered(baseline) {
			return r.Pause
		}
	}
	return alert.Alert{}
}

// Reasons for which a service's traffic does not move.
const (
	StaysWithoutPolicy alert.Reason = "NoFailoverPolicy"
	StaysWithoutPeer   alert.Reason = "NoHealthyPeer"
	StaysInZone        alert.Reason = "NoOtherZone"
)

// Staying lists the services that keep sending requests to t, which l evacuates.
func (e Environment) Staying(l *Ledger, t Target) (out alert.List) {
	for _, s := range e.Services {
		v := s.View
		switch {
		case t.Zone != "":
			if confinedToZone(l, v, t.Zone) {
				out.Add(StaysInZone, "{service}: some or all of its traffic has no healthy instance in another zone", v.Name)
			}
		case t.Region == e.Region && !v.Failover.Enabled():
			out.Add(StaysWithoutPolicy, "{service}: its policy lists no failover regions", v.Name)
		case s.AffectedBy(t):
			if percent := e.remainingPercent(l, v.Failover, t.Region); percent > 0 {
				out = append(out, alert.New(StaysWithoutPeer, "{service}: no other region can take {percent}% of its traffic", v.Name, percent).
					AppendIf(len(s.PeerProblems) > 0, ": {cause}", strings.Join(s.PeerProblems, "; ")))
			}
		}
	}
	return out
}

// remainingPercent returns the percentage of a service's requests that a region serves once l applies.
func (e Environment) remainingPercent(l *Ledger, f view.Failover, region string) int {
	f.Regions = slices.Clone(f.Regions)
	for i, r := range f.Regions {
		if !e.admits(l, r.Name) {
			f.Regions[i].AdmitPercent = 0
		}
	}
	for i, share := range federation.Shares(&f) {
		if r := f.Regions[i]; r.Name == region && r.HealthyPercent > 0 {
			return int(math.Round(100 * share))
		}
	}
	return 0
}

// confinedToZone reports whether a share or tag of v has endpoints in the zone, and no healthy endpoint
// in a zone that admits traffic.
func confinedToZone(l *Ledger, v *view.Service, zone string) bool {
	confined := func(revisions []string) (inZone bool) {
		for _, e := range v.Endpoints {
			if revisions != nil && !slices.Contains(revisions, e.Revision) {
				continue
			}
			if e.Verdict.InRotation() && l.AdmitPercent(Target{Zone: e.Zone}) > 0 {
				return false
			}
			inZone = inZone || e.Zone == zone
		}
		return inZone
	}
	return confined(nil) ||
		slices.ContainsFunc(v.Shares, func(s view.Share) bool { return !s.Replaced() && confined(s.Revisions) }) ||
		slices.ContainsFunc(v.Tags, func(t view.Tag) bool { return confined(t.Revisions) })
}

// admits reports whether l and the signal let a region receive any traffic.
func (e Environment) admits(l *Ledger, region string) bool {
	return l.AdmitPercent(Target{Region: region}) > 0 && !e.Federation.Signal.Regions[region].Off
}

// checkStart returns an error if the target is unknown, or its traffic would have nowhere to go.
func (e Environment) checkStart(l *Ledger, req StartRequest) error {
	if req.Zone != "" {
		return e.checkZone(l, req.Zone)
	}
	if _, isPeer := e.Federation.Peers[req.Region]; !isPeer && req.Region != e.Region {
		return refusal(errcode.NotFound, RefusedUnknownRegion,
			"name this cluster's region, or one that `fairlead get peers` shows", "unknown region %q", req.Region)
	}
	if req.Region != e.Region && l.Find(Target{Region: e.Region}) == nil && e.admits(l, e.Region) {
		return nil
	}
	var disconnected []string
	for name, p := range e.Federation.Peers {
		switch {
		case name == req.Region || p.AdmitPercent == 0 || !e.admits(l, name):
		case p.Connected || req.Force:
			return nil
		default:
			disconnected = append(disconnected, name)
		}
	}
	if slices.Sort(disconnected); len(disconnected) > 0 {
		return refusal(errcode.Conflict, RefusedPeersDisconnected, "if you know that one of them is serving, add --force",
			"cannot evacuate %s: the only peers that may admit its traffic are disconnected (%s)", req.Target, strings.Join(disconnected, ", "))
	}
	return refusal(errcode.Conflict, RefusedLastRegion, "restore another region or add a peer first; run `fairlead region failover status`",
		"cannot evacuate %s: no other region admits its traffic", req.Target)
}

func (e Environment) checkZone(l *Ledger, zone string) error {
	healthy := map[string]int{} // by zone
	for _, s := range e.Services {
		for name, h := range s.Zones {
			healthy[name] += h.Healthy
		}
	}
	delete(healthy, "")
	if _, known := healthy[zone]; !known && l.Find(Target{Zone: zone}) == nil { // deploys can empty an evacuated zone
		hint := "no instance has a zone; start hosts with --zone"
		if len(healthy) > 0 {
			hint = "use one of: " + strings.Join(slices.Sorted(maps.Keys(healthy)), ", ")
		}
		return refusal(errcode.NotFound, RefusedUnknownZone, hint, "no instance is in zone %q", zone)
	}
	for name, n := range healthy {
		if name != zone && n > 0 && l.Find(Target{Zone: name}) == nil {
			return nil
		}
	}
	return refusal(errcode.Conflict, RefusedLastZone, "finish restoring another zone first, or evacuate the region; run `fairlead region failover status`",
		"cannot evacuate zone %s: no other zone has healthy instances and admits all of its traffic", zone)
}
