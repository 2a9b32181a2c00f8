package evaluate

import (
	"cmp"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Published is a service's endpoint list (view) after [Evaluator.Publish], and how it changed.
type Published struct {
	View *view.Service
	// Changed reports whether View is a new version.
	Changed bool
	// Kind classifies the change.
	Kind viewdiff.ChangeKind
	// Deferred reports that non-urgent changes were left out. Call Publish with all set within a
	// second.
	Deferred bool
	assemble.Assembly
}

// Publish updates a service's view. Unless all is set, it includes only urgent changes, which move
// traffic away from failures. It also includes everything if an instance exited while its planned
// removal was deferred, so that changes are not reordered.
func (e *Evaluator) Publish(name string, all bool) Published {
	s := e.services[name]
	if s == nil {
		return Published{}
	}
	out := Published{Assembly: s.assemble()}
	target := &out.Assembly.View
	target.Empty = target.Empty || (s.removalConfirmed || s.evicted) && len(target.Endpoints) == 0
	// The new attributes are set last, so that the digests below compare only the other content.
	if s.published != nil {
		target.Attributes = s.published.Attributes
	}
	attributes := s.attributes()
	sameAttributes := viewdiff.EqualAttributes(&target.Attributes, &attributes)
	diff := out.Assembly.DiffFrom(s.published)
	diff.Seal()
	switch {
	case s.published != nil && s.published.Sum == target.Sum && sameAttributes:
		s.deferred = nil
		if out.View = s.published; out.View.Shed { // the deferred changes no longer apply
			e.issue(s, target)
			out.View, out.Changed, out.Kind = target, true, viewdiff.Adds
		}
		return out
	case s.published == nil && len(target.Endpoints) == 0 && !target.Deleted && (!target.Empty || !s.routed) && !s.allTerminating():
		return out // no instances known yet; do not publish an empty view
	}
	if s.published != nil {
		removed := diff.Removed()
		if !all && !s.exitedBeforeRemoval(removed) {
			urgentDiff := diff.Urgent(s.planned)
			urgent := urgentDiff.View()
			viewdiff.Seal(urgent, s.published)
			if out.Deferred = urgent.Sum != target.Sum && (urgent.InRotation() > 0 || target.InRotation() == 0) ||
				urgent.Sum == target.Sum && !sameAttributes; out.Deferred {
				s.deferRemovals(removed)
			}
			switch {
			case urgent.Sum != target.Sum && !out.Deferred: // urgent changes alone would leave no endpoint; publish everything
			case !urgentDiff.Any():
				out.View = s.published
				return out
			default:
				target, diff = urgent, viewdiff.Between(s.published, urgent)
			}
			target.Shed = out.Deferred && e.Shedding
		}
	}
	target.Removed = s.removals(diff.Removed())
	if !out.Deferred {
		s.deferred = nil
	}
	if out.Deferred { // the new shares may refer to deferred endpoints
		attributes.Shares = s.published.Shares
	}
	viewdiff.SetAttributes(target, attributes)
	out.Kind = diff.Kind(s.planned)
	e.issue(s, target)
	out.View, out.Changed = target, true
	return out
}

// SetEvicted records whether a service lost instances on a revoked or retired host and still lacks
// their replacements. If so, clients are told to accept an empty endpoint list, because with their
// previous endpoints they would keep calling that host.
func (e *Evaluator) SetEvicted(name string, evicted bool) {
	if s := e.services[name]; s != nil && s.evicted != evicted {
		s.evicted, s.routeChanged = evicted, true
		e.Touch(name)
	}
}

// attributes returns the policy and routing settings to publish with the service's endpoints.
func (s *service) attributes() view.Attributes {
	a := s.declared
	a.Tags, a.Shares, a.GuardFloor = s.tags, s.shares, s.assembler.Floor()
	return a
}

// removals returns the reasons why endpoints are no longer listed.
func (s *service) removals(removed []view.Endpoint) (out []view.Removal) {
	for _, e := range removed {
		reason := view.RemovedBySource
		if s.deferred[e.ID] || s.planned(e.ID) {
			reason = view.RemovedByPlan
		}
		out = append(out, view.Removal{ID: e.ID, Reason: reason})
	}
	return out
}

// issue assigns v the next version and makes it the published view.
func (e *Evaluator) issue(s *service, v *view.Service) {
	v.Version, v.Epoch = e.Version, e.Epoch
	e.counter++
	v.Version.Counter = e.counter
	s.published = v
}

// SetEpoch switches to a new leadership epoch. It returns every published view with a new version in
// that epoch, sorted by service.
func (e *Evaluator) SetEpoch(epoch view.Epoch) (reissued []*view.Service) {
	if epoch == e.Epoch {
		return nil
	}
	e.Epoch, e.Version.Epoch = epoch, epoch.Number
	for _, name := range slices.Sorted(maps.Keys(e.services)) {
		s := e.services[name]
		if s.published == nil {
			continue
		}
		v := *s.published
		v.Removed = nil
		e.issue(s, &v)
		reissued = append(reissued, &v)
	}
	return reissued
}

// allTerminating reports whether all remaining instances are stopping as planned. A view is then
// published even if empty, so that clients with an older one can acknowledge the removals.
func (s *service) allTerminating() bool {
	return s.routed && slices.ContainsFunc(s.instances, func(x *instance) bool { return x.row.Terminating && !x.row.Gone }) &&
		!slices.ContainsFunc(s.instances, func(x *instance) bool { return !x.row.Terminating && !x.row.Gone })
}

// planned reports whether an instance's removal is planned: it is terminating, or its revision is no
// longer routed. s.instances must be sorted.
func (s *service) planned(id string) bool {
	i, found := slices.BinarySearchFunc(s.instances, id, func(x *instance, id string) int { return cmp.Compare(x.row.ID, id) })
	if !found {
		return false // removed by its source
	}
	row := &s.instances[i].row
	return row.Terminating || !s.routes(row.Revision)
}

// deferRemovals remembers which endpoints are leaving on purpose but stay published for now.
func (s *service) deferRemovals(removed []view.Endpoint) {
	for _, e := range removed {
		if e.InRotation() && s.planned(e.ID) && !s.exited(e.ID) {
			if s.deferred == nil {
				s.deferred = map[string]bool{}
			}
			s.deferred[e.ID] = true
		}
	}
}

// exitedBeforeRemoval reports whether an instance exited before its planned removal was published.
func (s *service) exitedBeforeRemoval(removed []view.Endpoint) bool {
	return slices.ContainsFunc(removed, func(e view.Endpoint) bool {
		return e.InRotation() && s.exited(e.ID) && (s.deferred[e.ID] || s.planned(e.ID))
	})
}

func (s *service) exited(id string) bool {
	i, found := slices.BinarySearchFunc(s.instances, id, func(x *instance, id string) int { return cmp.Compare(x.row.ID, id) })
	return !found || s.instances[i].row.Gone
}

// routes reports whether the service's route allows traffic to the revision.
func (s *service) routes(revision string) bool {
	return slices.ContainsFunc(s.route.Splits, func(p routetable.Split) bool { return slices.Contains(p.Allowed, revision) })
}

// service contains a service's instances and view state. members caches the assembler's input, so
// that building a view need not visit every instance.
type service struct {
	name         string
	params       *eligibility.Params
	profileSince int64 // tick at which the enabled health signals last changed
	assembler    assemble.Assembler
	route        routetable.Route
	routed       bool            // SetRoute has been called
	declared     view.Attributes // from the policy
	region       string
	tags         []view.Tag
	shares       []view.Share
	instances    []*instance       // sorted by ID in refreshMembers
	members      []assemble.Member // parallel to instances
	needsRebuild bool              // the set of instances or the contract changed
	routeChanged bool
	stale        []*instance // instances whose member is out of date
	published    *view.Service
	deferred     map[string]bool // IDs of instances whose planned removal is deferred

	removalConfirmed bool // see Evaluator.ConfirmRemoval
	evicted          bool // see Evaluator.SetEvicted
}

// invalidate marks an instance as changed, so that the next view recomputes its endpoint.
func (s *service) invalidate(x *instance) {
	if !x.stale && !s.needsRebuild {
		x.stale, s.stale = true, append(s.stale, x)
	}
}

// assemble builds the service's view, incrementally if possible.
func (s *service) assemble() assemble.Assembly {
	full := s.needsRebuild || s.routeChanged
	changed := s.refreshMembers()
	if !full {
		if a, ok := s.assembler.Amend(s.members, changed); ok {
			return a
		}
	}
	s.routeChanged = false
	return s.assembler.Assemble(s.route, s.members)
}

// refreshMembers copies instance state to s.members. It returns the changed indexes, or nil for all.
func (s *service) refreshMembers() (changed []int32) {
	if s.needsRebuild {
		slices.SortFunc(s.instances, func(a, b *instance) int { return cmp.Compare(a.row.ID, b.row.ID) })
		s.members = slices.Grow(s.members[:0], len(s.instances))[:len(s.instances)]
		for i, x := range s.instances {
			x.index = int32(i)
			s.members[i] = s.member(x)
		}
	}
	for _, x := range s.stale {
		if x.stale = false; !s.needsRebuild {
			s.members[x.index] = s.member(x)
			changed = append(changed, x.index)
		}
	}
	s.needsRebuild, s.stale = false, s.stale[:0]
	return changed
}

// member returns an instance's endpoint and health, in the form from which views are built.
func (s *service) member(x *instance) assemble.Member {
	return assemble.Member{
		Endpoint: view.Endpoint{
			ID: x.row.ID, Revision: x.row.Revision, Address: x.row.Address, Region: s.region, Zone: x.row.Zone,
			Weight: int(x.state.Weight), Verdict: verdicts[x.state.Verdict],
			HealthUnknown: !s.params.Profile.Probe && !s.params.Profile.Self,
		},
		Ramp: int(x.state.RampWeight(s.params)), Settled: x.state.RampDone(s.params),
		EverReady: x.row.EverReady, Terminating: x.row.Terminating, Removed: x.row.Gone, Overridden: x.overridden,
	}
}

var verdicts = [...]view.Verdict{
	eligibility.Unknown: view.Unknown, eligibility.Eligible: view.Eligible,
	eligibility.Degraded: view.Degraded, eligibility.Ineligible: view.Ineligible,
}

// InstanceStatus is an instance's health as shown to operators.
type InstanceStatus struct {
	registry.Instance
	Verdict          view.Verdict
	Rule             eligibility.Rule
	Since            int64 // tick
	Weight           int   // thousandths, before the ramp
	Ramp             int   // thousandths
	Explanation      eligibility.Explanation
	Flaps            int // evidence-based rotation changes in the last ten minutes
	Confidence       eligibility.Confidence
	QuarantinedUntil int64 // tick; 0 if not quarantined
}

// Statuses returns the status of a service's instances, sorted by ID.
func (e *Evaluator) Statuses(name string) []InstanceStatus {
	s := e.services[name]
	if s == nil {
		return nil
	}
	out := make([]InstanceStatus, 0, len(s.instances))
	for _, x := range s.instances {
		out = append(out, e.status(s, x))
	}
	slices.SortFunc(out, func(a, b InstanceStatus) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Status returns an instance's status, and whether the instance exists.
func (e *Evaluator) Status(handle uint32) (InstanceStatus, bool) {
	x := e.instances.Get(handle)
	if x == nil {
		return InstanceStatus{}, false
	}
	return e.status(x.service, x), true
}

func (e *Evaluator) status(s *service, x *instance) InstanceStatus {
	st := InstanceStatus{
		Instance: x.row, Verdict: verdicts[x.state.Verdict], Rule: x.state.Rule, Since: x.state.Since,
		Weight: int(x.state.Weight), Ramp: int(x.state.RampWeight(s.params)), Explanation: x.state.Explain(s.params, e.now), Flaps: x.state.RecentFlaps(e.now),
		Confidence: x.state.Confidence(s.params, e.now),
	}
	if x.state.Quarantine.Until > e.now {
		st.QuarantinedUntil = x.state.Quarantine.Until
	}
	return st
}

// TrippedGuards returns a service's request groups and zones that have too few healthy instances.
func (e *Evaluator) TrippedGuards(name string) []assemble.TrippedGuard {
	if s := e.services[name]; s != nil {
		return s.assembler.TrippedGuards()
	}
	return nil
}

// Decide accepts or declines the ejections that await an operator's approval, for one class of a
// service's requests (group) in one zone. It returns false if there are none.
func (e *Evaluator) Decide(name, group, zone string, d assemble.Decision) bool {
	s := e.services[name]
	if s == nil || !s.assembler.Decide(group, zone, d) {
		return false
	}
	e.touched[name] = true
	return true
}

// Restore loads what an earlier leader saved about a service's zone with too few healthy instances.
func (e *Evaluator) Restore(name string, g assemble.TrippedGuard) {
	e.service(name).assembler.Restore(g)
}

// Counts returns the number of a service's instances with each verdict.
func (e *Evaluator) Counts(name string) map[view.Verdict]int {
	out := map[view.Verdict]int{}
	for _, x := range e.instancesOf(name) {
		out[verdicts[x.state.Verdict]]++
	}
	return out
}

// BlockedEjections counts a service's failing instances by the rule that keeps them in rotation.
func (e *Evaluator) BlockedEjections(name string) map[eligibility.Blocker]int {
	out := map[eligibility.Blocker]int{}
	for _, x := range e.instancesOf(name) {
		if b := x.state.Blocker(x.service.params, e.now); b != eligibility.NotBlocked {
			out[b]++
		}
	}
	return out
}

// StaleCounts returns how many of a service's instances in rotation lack recent evidence, and the
// total in rotation.
func (e *Evaluator) StaleCounts(name string) (stale, inRotation int) {
	for _, x := range e.instancesOf(name) {
		if x.row.Gone || x.row.Terminating || !x.row.EverReady || x.state.Verdict == eligibility.Ineligible {
			continue
		}
		inRotation++
		if x.state.Rule == eligibility.NoRecentEvidence {
			stale++
		}
	}
	return stale, inRotation
}

// ReceivedSignals returns the health signals ever received for a service's instances. conclusive is
// true if some instance has run long enough, since the enabled signals changed, for all to arrive.
func (e *Evaluator) ReceivedSignals(name string) (p eligibility.Profile, conclusive bool) {
	s := e.services[name]
	if s == nil {
		return p, false
	}
	for _, x := range s.instances {
		p = p.With(x.state.ReceivedSignals())
		from := max(x.state.RegisteredAt, s.profileSince)
		conclusive = conclusive || x.row.Listening && !x.row.Terminating && !x.row.Gone && e.now-from > int64(s.params.StaleAfter)
	}
	return p, conclusive
}

// Flapping returns how often health signals moved a service's instances in or out of rotation in the
// last ten minutes, and how many instances are quarantined for doing so too often.
func (e *Evaluator) Flapping(name string) (changes, quarantined int) {
	for _, x := range e.instancesOf(name) {
		changes += x.state.RecentFlaps(e.now)
		if x.state.Quarantine.Until > e.now {
			quarantined++
		}
	}
	return changes, quarantined
}

// View returns a service's published view, or nil.
func (e *Evaluator) View(name string) *view.Service {
	if s := e.services[name]; s != nil {
		return s.published
	}
	return nil
}

func (e *Evaluator) instancesOf(name string) []*instance {
	if s := e.services[name]; s != nil {
		return s.instances
	}
	return nil
}
