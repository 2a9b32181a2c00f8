package evidence

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

const (
	// attributionWindow is the number of seconds of history per caller group.
	attributionWindow = 8
	// minAttributionResults is the number of recent results needed to attribute failures to callers.
	minAttributionResults = 10
	// attributionLinger is how many seconds callers stay at fault after they last failed everywhere.
	attributionLinger = 5
)

// callerGroup tracks the recent results of one zone's or revision's calls to a service.
type callerGroup struct {
	caller  outcome.Label
	samples [attributionWindow]groupSample // ring buffer indexed by tick
	since   int64                          // first second in which failures were blamed on these callers, or 0
	until   int64                          // last such second
}

// groupSample is one second of request results from the clients in one zone or revision.
type groupSample struct {
	tick int64
	outcome.Tally
	called, failing, okForOthers int // instances called by failing reporters; those that failed; those that also served others
	failingInstances             outcome.Sketch
}

func (t *groupSample) add(o *groupSample) {
	t.Tally.Add(&o.Tally)
	t.called, t.failing, t.okForOthers = t.called+o.called, t.failing+o.failing, t.okForOthers+o.okForOthers
	t.failingInstances |= o.failingInstances
}

func (g *callerGroup) sampleAt(now int64) *groupSample {
	t := &g.samples[now%attributionWindow]
	if t.tick != now {
		*t = groupSample{tick: now}
	}
	return t
}

// observe records whether an instance failed for this group of callers while it served others. p
// holds the instance's results from the group's failing clients, and all those from every client.
func (g *callerGroup) observe(handle uint32, p *outcome.CallerOutcomes, all outcome.Outcomes, now int64) {
	t, n := g.sampleAt(now), p.OK+p.Failed
	if t.called++; 2*p.Failed < n {
		return
	}
	t.failing++
	t.failingInstances = t.failingInstances.With(uint64(handle))
	others, failed := all.OK+all.Failed-n, all.Failed-p.Failed
	if others > 0 && 4*failed <= others {
		t.okForOthers++
	}
}

// failsEverywhere reports whether the callers, rather than the instances, are at fault. Most of the
// group's callers must be failing, on at least two instances and three quarters of those they call,
// while other callers succeed on at least half of the same instances.
func (g *callerGroup) failsEverywhere(now int64) bool {
	sum := groupSample{}
	for at := now; at > now-attributionWindow && sum.Results < minAttributionResults; at-- {
		if t := &g.samples[(at%attributionWindow+attributionWindow)%attributionWindow]; t.tick == at {
			sum.add(t)
		}
	}
	return sum.Results >= minAttributionResults && 2*sum.Failed >= sum.Results && 4*sum.failing >= 3*sum.called && 2*sum.okForOthers >= sum.failing &&
		sum.failingInstances.Count() >= 2 && 2*sum.Tally.Failing.Count() > sum.Reporters.Count()
}

// atFault reports whether these callers, not the instances, are currently blamed for their failures.
func (g *callerGroup) atFault(now int64) bool { return g.since != 0 && now <= g.until }

// stale reports whether the callers have no recent results and are no longer blamed for failures.
func (g *callerGroup) stale(now int64) bool {
	for i := range g.samples {
		if t := g.samples[i].tick; t != 0 && t > now-attributionWindow {
			return false
		}
	}
	return !g.atFault(now)
}

// addTally adds a client's request totals to those of its zone or revision, as selected by k.
func (in *Ingest) addTally(s *service, k outcome.Dimension, t outcome.Tally) {
	if t.Caller == (outcome.Label{}) {
		s.lastUnlabeled[k] = in.tick
		return
	}
	at, overflow := outcome.FindOrInsert(&s.groups[k], t.Caller, (*callerGroup).name, func() *callerGroup { return &callerGroup{caller: t.Caller} })
	if overflow {
		in.labelOverflows++
	}
	if at >= 0 {
		s.groups[k][at].sampleAt(in.tick).Tally.Add(&t)
	}
	s.lastLabeled = in.tick
}

func (g *callerGroup) name() outcome.Label { return g.caller }

// observeGroups records an instance's failures under each client zone and revision that saw them.
func (in *Ingest) observeGroups(o *entry) {
	if len(o.parts[outcome.ByZone]) == 0 {
		return
	}
	all := outcome.Total(o.row, &o.parts)
	for k := range outcome.Dimensions {
		for i := range o.parts[k] {
			p := &o.parts[k][i]
			at := slices.IndexFunc(o.service.groups[k], func(g *callerGroup) bool { return g.caller == p.Caller })
			if at >= 0 && p.OK+p.Failed > 0 {
				o.service.groups[k][at].observe(o.Handle, p, all, in.tick)
			}
		}
	}
}

// attributeFailures decides, at the end of a tick, which client zones or revisions are themselves to
// blame for their failed requests to s. Those failures do not count against the instances.
func (in *Ingest) attributeFailures(s *service) {
	for k := range outcome.Dimensions {
		for _, g := range s.groups[k] {
			if !g.failsEverywhere(in.tick) {
				continue
			}
			if !g.atFault(in.tick) {
				g.since = in.tick
			}
			g.until = in.tick + attributionLinger
		}
		s.groups[k] = slices.DeleteFunc(s.groups[k], func(g *callerGroup) bool { return g.stale(in.tick) })
	}
}

// mergeBreakdown adds the request results kept per client zone or revision to the instance's total.
// It leaves out clients that are to blame for their own failures, and returns their counts. If both a
// zone and a revision are to blame, only the zone is left out, because their overlap is unknown.
func (o *entry) mergeBreakdown(now int64) (excluded outcome.Counts) {
	if len(o.parts[outcome.ByZone]) == 0 {
		return excluded
	}
	k := outcome.ByZone
	if revisionExcluded := func(p outcome.CallerOutcomes) bool { return o.isExcluded(outcome.ByRevision, &p, now) }; !slices.ContainsFunc(o.parts[outcome.ByZone], func(p outcome.CallerOutcomes) bool { return o.isExcluded(outcome.ByZone, &p, now) }) && slices.ContainsFunc(o.parts[outcome.ByRevision], revisionExcluded) {
		k = outcome.ByRevision
	}
	var labels []string
	for i := range o.parts[k] {
		p := &o.parts[k][i]
		if !o.isExcluded(k, p, now) {
			outcome.Join(&o.row, p.Outcomes)
			continue
		}
		labels = append(labels, p.Caller.Value())
		excluded.AddRow(p.Outcomes)
	}
	for k := range outcome.Dimensions {
		o.parts[k] = o.parts[k][:0]
	}
	if len(labels) > 0 {
		slices.Sort(labels)
		o.callerFault = &eligibility.CallerFault{Revision: k == outcome.ByRevision, Caller: strings.Join(labels, ", "), Results: uint32(excluded.Results), Failed: uint32(excluded.Failed)}
	}
	return excluded
}

// isExcluded reports whether p has failures that are blamed on the callers instead of the instance.
func (o *entry) isExcluded(k outcome.Dimension, p *outcome.CallerOutcomes, now int64) bool {
	return p.Failed > 0 && slices.ContainsFunc(o.service.groups[k], func(g *callerGroup) bool { return g.caller == p.Caller && g.atFault(now) })
}

// hasMultipleGroups reports whether the service is called from several zones or revisions, as
// selected by k. Callers that did not state theirs count as one more group.
func (s *service) hasMultipleGroups(k outcome.Dimension, now int64) bool {
	return len(s.groups[k]) > 1 || len(s.groups[k]) > 0 && s.lastUnlabeled[k] != 0 && now-s.lastUnlabeled[k] < attributionWindow
}

// groupKey identifies the callers of a service that share a zone or a revision.
type groupKey struct {
	service *service
	kind    outcome.Dimension
	caller  outcome.Label
}

// refusalsByGroup counts, for each client zone or revision, the instances that refused connections
// from it and from no other in this tick.
func (in *Ingest) refusalsByGroup() map[groupKey]int {
	out := map[groupKey]int{}
	for _, o := range in.refused {
		for k := range outcome.Dimensions {
			if p := o.soleRefusedGroup(k); p != nil {
				out[groupKey{o.service, k, p.Caller}]++
			}
		}
	}
	return out
}

// soleRefusedGroup returns the results of the only client zone or revision whose connections the
// instance refused. It returns nil unless there is exactly one.
func (o *entry) soleRefusedGroup(k outcome.Dimension) *outcome.CallerOutcomes {
	refusing := outcome.Total(o.row, &o.parts).Refused
	for i := range o.parts[k] {
		if p := &o.parts[k][i]; p.Refused != 0 && p.Refused == refusing && p.Caller != (outcome.Label{}) {
			return p
		}
	}
	return nil
}

// mayBeCallerFault reports whether refused connections may be the clients' fault: only one of several
// client zones or revisions was refused, other instances refused it too, and no prober was refused.
// The cause is then unknown until the end of the tick.
func (o *entry) mayBeCallerFault(refusals map[groupKey]int, now int64) bool {
	if slices.ContainsFunc(o.probes, func(p eligibility.Probe) bool { return p.Result == eligibility.Refused }) {
		return false
	}
	for k := range outcome.Dimensions {
		if p := o.soleRefusedGroup(k); p != nil && refusals[groupKey{o.service, k, p.Caller}] > 1 && o.service.hasMultipleGroups(k, now) {
			return true
		}
	}
	return false
}

// Attribution identifies callers whose failures are ignored, because they fail on all of a service's
// instances while other callers succeed.
type Attribution struct {
	Service string
	// Revision reports whether Caller names a revision rather than a zone.
	Revision bool
	Caller   string
	Since    int64 // tick
}

// Attributions returns the callers whose failures are being ignored, sorted by service and caller.
func (in *Ingest) Attributions() (out []Attribution) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, s := range in.services {
		for k := range outcome.Dimensions {
			for _, g := range s.groups[k] {
				if g.atFault(in.tick) {
					out = append(out, Attribution{s.name, k == outcome.ByRevision, g.caller.Value(), g.since})
				}
			}
		}
	}
	slices.SortFunc(out, func(a, b Attribution) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Caller, b.Caller), cmp.Compare(a.Since, b.Since))
	})
	return out
}

// LabelOverflows returns how often a service had too many client zones or revisions to track.
func (in *Ingest) LabelOverflows() uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.labelOverflows
}
