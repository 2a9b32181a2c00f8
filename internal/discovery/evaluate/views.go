package evaluate

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unique"

	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// PublishResult is a service's view after [Evaluator.Publish], and how it changed.
type PublishResult struct {
	View *view.Service // the view to send to clients
	// Changed reports whether View is a new version.
	Changed bool
	Kind    viewdiff.ChangeKind
	// Deferred reports that non-urgent changes were left out. The caller must publish them within a
	// second, by calling Publish with includeNonUrgent=true.
	Deferred bool
	// Result has the details from building the view. Its endpoints are valid until the next call.
	assemble.Result
}

// Publish updates a service's view. Urgent changes, which move traffic away from failures, are always
// included. Other changes may be deferred unless includeNonUrgent is true.
func (e *Evaluator) Publish(name string, includeNonUrgent bool) PublishResult {
	s := e.services[name]
	if s == nil {
		return PublishResult{}
	}
	out := PublishResult{Result: e.assemble(s)}
	if out.Evacuating || s.publishTogether { // as must an ejection and the return to an evacuated zone
		includeNonUrgent, s.publishTogether = true, false
	}
	s.keepLastEndpoints(&out.Result)
	if s.keepHandedOverEndpoints(&out.Result, e.MayHandOver); s.handedOver != nil {
		includeNonUrgent = true // callers must pause before the host terminates the process
	}
	target := &out.Result.View
	if s.contract.FollowReadiness {
		includeNonUrgent = true // a promotion is as urgent as a failure
		target.Empty = target.Empty || s.published != nil && len(target.Endpoints) == 0 && !target.Deleted
	}
	if s.policyAttrs.Rules != "" && !s.hasRoute && (s.published == nil || len(s.published.Endpoints) == 0) {
		target.Empty = false // it is published only for its rules; a restored store may lack instances that clients know
	}
	target.Empty = target.Empty || len(target.Endpoints) == 0 && (s.removalConfirmed || s.awaitingReplacements || s.anyDistrusted())
	if was := s.published; was != nil && (was.Empty || was.Deleted) && len(target.Endpoints) == 0 && !target.Deleted {
		target.Empty = true // a client that missed the previous view must not keep its endpoints either
	}
	if s.substituteActivators(&out.Result, e.Version.Region) {
		includeNonUrgent = true // the endpoints and the attribute must change together
	}
	// The new attributes are set last, so that the digests below compare only the other content.
	if s.published != nil {
		target.Attributes = s.published.Attributes
	}
	attributes := s.attributes()
	attributes.Revoked = s.ownRevocations(e.revoked)
	attributes.Failover = e.failover(s)
	failoverChanged := !viewdiff.EqualFailover(&target.Failover, &attributes.Failover)
	includeNonUrgent = includeNonUrgent || failoverChanged || target.Rules != attributes.Rules
	sameAttributes := viewdiff.EqualAttributes(&target.Attributes, &attributes)
	diff := viewdiff.Between(s.published, target)
	diff.StoreDigest()
	switch {
	case s.published != nil && s.published.Sum == target.Sum && sameAttributes:
		s.deferredIDs = nil
		if out.View = s.published; out.View.Shed { // the deferred changes no longer apply
			e.setPublished(s, target)
			out.View, out.Changed, out.Kind = target, true, viewdiff.Adds
		}
		return out
	case attributes.Failover.Enabled(), attributes.Rules != "" && !attributes.Deployed && !s.awaitsRoute():
		// Clients need these even without instances.
	case s.published == nil && len(target.Endpoints) == 0 && !target.Deleted && (!target.Empty || !s.hasRoute) && !s.allTerminating():
		return out // no instances known yet; do not publish an empty view
	}
	if s.published != nil {
		removed := diff.Removed()
		// If an instance exited before its planned removal, publish everything to keep changes in order.
		if !includeNonUrgent && !s.exitedBeforeRemoval(removed) {
			urgentDiff := diff.Urgent(s.isRemovalPlanned)
			urgent := urgentDiff.View()
			var applied viewdiff.Diff
			if urgent != s.published { // clients are reading that one
				applied = viewdiff.Between(s.published, urgent)
				applied.StoreDigest()
			}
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
				target, diff = urgent, applied
			}
			target.Shed = out.Deferred && e.Shedding
		}
	}
	target.Removed = s.removalReasons(diff.Removed())
	if !out.Deferred {
		s.deferredIDs = nil
	}
	if out.Deferred { // the new shares may refer to deferred endpoints
		attributes.Shares = s.published.Shares
	}
	viewdiff.SetAttributes(target, attributes)
	out.Kind = diff.Kind(s.isRemovalPlanned)
	if failoverChanged && s.published != nil {
		out.Kind |= viewdiff.Withdraws
	}
	e.setPublished(s, target)
	out.View, out.Changed = target, true
	return out
}

// SetAwaitingReplacements records whether a service is waiting to replace instances on a revoked or
// retired host. While it is, clients accept an empty view, so that they stop calling that host.
func (e *Evaluator) SetAwaitingReplacements(name string, awaiting bool) {
	if s := e.services[name]; s != nil && s.awaitingReplacements != awaiting {
		s.awaitingReplacements = awaiting
		e.MarkDirty(name)
	}
}

// attributes returns the policy and routing settings to publish with the service's endpoints.
func (s *service) attributes() view.Attributes {
	a := s.policyAttrs
	a.Tags, a.Shares, a.GuardFloor = s.tags, s.shares, s.assembler.GuardFloor()
	a.ScaledToZero = s.usesActivators
	return a
}

func (s *service) removalReasons(removed []view.Endpoint) (out []view.Removal) {
	for _, e := range removed {
		reason := view.RemovedBySource
		if s.deferredIDs[e.ID] || s.isRemovalPlanned(e.ID) {
			reason = view.RemovedByPlan
		}
		out = append(out, view.Removal{ID: e.ID, Reason: reason})
	}
	return out
}

// setPublished assigns v the next version and makes it the service's published view.
func (e *Evaluator) setPublished(s *service, v *view.Service) {
	if cap(v.Endpoints) > 0 && &v.Endpoints[:1][0] == &e.endpoints[0] {
		v.Endpoints = slices.Clone(v.Endpoints)
	}
	v.Version, v.Epoch = e.Version, e.Epoch
	e.viewCounter++
	v.Version.Counter = e.viewCounter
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
		e.setPublished(s, &v)
		reissued = append(reissued, &v)
	}
	return reissued
}

func (s *service) anyDistrusted() bool {
	return slices.ContainsFunc(s.instances, func(x *instance) bool { return x.record.Distrusted })
}

// awaitsRoute reports whether the view lacks running instances only because it has no route yet.
func (s *service) awaitsRoute() bool {
	return !s.hasRoute && slices.ContainsFunc(s.instances, func(x *instance) bool { return !x.record.Gone })
}

// allTerminating reports whether all remaining instances are stopping as planned. A view is then
// published even if empty, so that clients with an older one can acknowledge the removals.
func (s *service) allTerminating() bool {
	return s.hasRoute && slices.ContainsFunc(s.instances, func(x *instance) bool { return x.record.Terminating && !x.record.Gone }) &&
		!slices.ContainsFunc(s.instances, func(x *instance) bool { return !x.record.Terminating && !x.record.Gone })
}

// isRemovalPlanned reports whether an instance is terminating, or its revision is no longer routed.
func (s *service) isRemovalPlanned(id string) bool {
	if s.usesActivators || (view.Endpoint{ID: id}).IsActivator() {
		return true
	}
	i, found := s.search(id)
	if !found {
		return false // removed by its source
	}
	row := &s.instances[i].record
	routed := slices.ContainsFunc(s.route.Splits, func(p routing.Split) bool { return slices.Contains(p.Allowed, row.Revision) })
	// An orchestrator does not wait for clients, so its terminations are urgent.
	return !routed || row.Terminating && row.Source != registry.Orchestrator
}

// deferRemovals records the planned endpoint removals that must wait for a non-urgent view update.
func (s *service) deferRemovals(removed []view.Endpoint) {
	for _, e := range removed {
		if e.InRotation() && s.isRemovalPlanned(e.ID) && !s.exited(e.ID) {
			if s.deferredIDs == nil {
				s.deferredIDs = map[string]bool{}
			}
			s.deferredIDs[e.ID] = true
		}
	}
}

// exitedBeforeRemoval reports whether an instance exited before its planned removal was published.
func (s *service) exitedBeforeRemoval(removed []view.Endpoint) bool {
	return slices.ContainsFunc(removed, func(e view.Endpoint) bool {
		return e.InRotation() && s.exited(e.ID) && (s.deferredIDs[e.ID] || s.isRemovalPlanned(e.ID))
	})
}

// exited reports whether an instance has exited or is unknown.
func (s *service) exited(id string) bool {
	i, found := s.search(id)
	return !found || s.instances[i].record.Gone
}

// service holds a service's instances, its settings and its published view.
type service struct {
	name              string
	contract          eligibility.Contract
	params            [len(sourceKinds)]*eligibility.Params // the contract as it applies to each kind of source
	signalsChangedAt  int64                                 // tick at which the set of enabled health signals last changed
	contractChangedAt int64                                 // tick at which the contract was last replaced, or 0
	assembler         assemble.Assembler
	route             routing.Route
	hasRoute          bool // SetRoute has been called
	policyAttrs       view.Attributes
	tags              []view.Tag
	shares            []view.Share // the route's traffic split
	instances         []*instance  // sorted by ID
	counts            [numHealthGroups]int
	routeNames        []string // see [Evaluator.SetRouteNames]
	hasRouteStates    bool     // some instance may have any
	publishTogether   bool
	defaultPorts      map[string]map[string]int // see [Evaluator.SetPorts]
	published         *view.Service
	deferredIDs       map[string]bool // IDs of instances whose planned removal is not published yet

	// unreadable has the instances whose orchestrator cannot be read, with what other sources say about their addresses.
	unreadable map[*instance]registry.Overruling

	activators     []string // addresses of the gateways that can wake the service
	usesActivators bool     // the view lists them instead of the instances

	capacity capacity
	// keepsLastEndpoints has the sources whose terminating instances are listed, because their replacements
	// are not ready. Without weights, the name is empty.
	keepsLastEndpoints []string
	// handedOver has, by ID, the stopped instances that the view lists during an exclusive handover.
	handedOver map[string]registry.Instance

	mtlsPolicy      bool // the policy declares mutual TLS
	hadMTLSInstance bool // a deployed instance has served mutual TLS in this term

	removalConfirmed     bool // an instance is verified to be gone, so the view may be empty
	awaitingReplacements bool // instances on a revoked or retired host are not replaced yet
}

// healthGroup is a set of a service's instances whose size the alerts check with every view.
type healthGroup int

const (
	groupInRotation healthGroup = iota
	groupStale                  // in rotation, without recent evidence
	groupSlow
	groupFailing
	numHealthGroups
)

// healthGroups says which groups an instance is in.
type healthGroups [numHealthGroups]bool

// setGroups moves an instance between the groups that the service counts.
func (s *service) setGroups(x *instance, groups healthGroups) {
	for g := range numHealthGroups {
		if x.groups[g] {
			s.counts[g]--
		}
		if groups[g] {
			s.counts[g]++
		}
	}
	x.groups = groups
}

func (inst *instance) healthGroups() healthGroups {
	r, state := &inst.record, &inst.state
	running := !r.Gone && !r.Terminating
	inRotation := running && r.EverReady && state.Verdict != eligibility.Ineligible
	return healthGroups{
		groupInRotation: inRotation,
		groupStale:      inRotation && state.Rule == eligibility.NoRecentEvidence,
		groupSlow:       state.SlowAndNotRecovered() && !r.Terminating,
		groupFailing:    state.FailingAndNotRecovered() && !r.Terminating,
	}
}

// invalidate must be called after an instance has changed.
func (s *service) invalidate(x *instance) {
	s.setGroups(x, x.healthGroups())
	x.standing = x.state.Standing(x.params())
	s.hasRouteStates = s.hasRouteStates || len(x.state.Routes) > 0
}

// search returns where an ID is or belongs in s.instances.
func (s *service) search(id string) (i int, found bool) {
	return slices.BinarySearchFunc(s.instances, id, func(x *instance, id string) int { return cmp.Compare(x.record.ID, id) })
}

func (e *Evaluator) assemble(s *service) assemble.Result {
	s.markDuplicates()
	e.viewInputs = slices.Grow(e.viewInputs[:0], len(s.instances))[:len(s.instances)]
	for i, x := range prefetch.All(s.instances) {
		s.fillViewInput(&e.viewInputs[i], x)
		e.viewInputs[i].Region = e.Version.Region
	}
	s.markFailingRoutes(e.viewInputs)
	e.endpoints = slices.Grow(e.endpoints[:0], len(s.instances)+1)[:1]
	s.assembler.ZoneLimits, s.assembler.Buffer = e.zoneLimits, e.endpoints
	defer func() { s.assembler.Buffer = nil }()
	return s.assembler.Assemble(s.route, e.viewInputs)
}

// SetStale records whether an instance's orchestrator is unreadable, so that its record may be out of date. It returns
// what the record's Overruled field should now be.
func (e *Evaluator) SetStale(numericID uint32, stale bool) registry.Overruling {
	x := e.instances[numericID]
	if x == nil {
		return registry.Overruling{}
	}
	s := x.service
	if x.isUnreadable() != stale {
		if stale {
			s.unreadable[x] = x.record.Overruled
		} else {
			delete(s.unreadable, x)
		}
		e.dirty[s.name] = true
	}
	return s.unreadable[x]
}

func (inst *instance) isUnreadable() bool {
	_, unreadable := inst.service.unreadable[inst]
	return unreadable
}

// SetReportedReady records whether an instance's latest report says that it is ready. The verdict follows at the next
// tick. An orchestrator can remove the instance's predecessors before then, and the view must not be empty meanwhile.
// urgent is true if the view is empty already, and should be published at once.
func (e *Evaluator) SetReportedReady(numericID uint32, ready bool) (urgent bool) {
	x := e.instances[numericID]
	if x == nil || x.calledReady == ready {
		return false
	}
	s := x.service
	if x.calledReady = ready; !x.awaitsReadiness() {
		return false
	}
	if urgent = ready && s.published != nil && s.counts[groupInRotation] == 0; urgent {
		e.dirty[s.name] = true
	} else {
		e.dirtyAtTick[s.name] = true
	}
	return urgent
}

// awaitsReadiness reports whether the instance belongs to an orchestrator, and is starting or a standby.
func (inst *instance) awaitsReadiness() bool {
	return inst.params().Orchestrated && (inst.state.Rule == eligibility.Starting || inst.state.Rule == eligibility.Standby)
}

// overruled returns the instances of unreadable sources whose addresses a readable one calls unready or gone. That
// outlasts the latter's record, but not its removal from the service.
func (s *service) overruled() map[*instance]bool {
	if len(s.unreadable) == 0 {
		return nil
	}
	current, scopes := map[string]*instance{}, map[string]bool{} // the former by address
	for _, x := range s.instances {
		if r := &x.record; r.Source == registry.Orchestrator && r.Group != registry.Unlisted {
			scopes[r.Scope] = scopes[r.Scope] || !r.Gone
			if !x.isUnreadable() && (current[r.Address] == nil || !r.Gone && !r.Terminating) {
				current[r.Address] = x
			}
		}
	}
	out := map[*instance]bool{}
	for x, overruling := range s.unreadable {
		if other := current[x.record.Address]; other != nil {
			r := &other.record
			if overruling = (registry.Overruling{}); r.Gone || r.Terminating || !r.Listening || r.EverReady && other.state.Verdict == eligibility.Ineligible {
				overruling = registry.Overruling{Scope: r.Scope, Terminated: r.Terminating}
			}
			s.unreadable[x] = overruling
		}
		out[x] = !x.overridden && (overruling.Terminated || scopes[overruling.Scope])
	}
	return out
}

// markDuplicates leaves one endpoint for an address that several sources provide, unless they have weights: each
// then gets its share, which is how a service moves from one name of a cluster to another. Either way, a readable
// source overrules an unreadable one.
func (s *service) markDuplicates() {
	var kept map[string]*instance // by address
	overruled := s.overruled()
	inUse := func(x *instance) bool {
		r := &x.record
		return !r.Gone && !r.Terminating && !r.Distrusted && !overruled[x] && slices.Contains(s.route.Splits[0].Allowed, r.Revision)
	}
	if len(s.route.Splits) == 1 && slices.ContainsFunc(s.instances, func(x *instance) bool { return x.record.Group != s.instances[0].record.Group }) {
		kept = make(map[string]*instance, len(s.instances))
		for _, x := range s.instances {
			if address := x.destination(); inUse(x) && (kept[address] == nil || x.claim() > kept[address].claim()) {
				kept[address] = x
			}
		}
	}
	for _, x := range s.instances {
		duplicate := overruled[x] || kept != nil && inUse(x) && kept[x.destination()].record.Group != x.record.Group
		if duplicate != x.duplicate { // its replacement must not follow a second later
			x.duplicate, s.publishTogether = duplicate, true
		}
	}
}

// destination is equal for two instances if their requests go to the same server.
func (inst *instance) destination() string {
	r := &inst.record
	if r.Source == registry.Orchestrator {
		return r.Address
	}
	origin := view.Endpoint{Address: r.Address, Metadata: r.Metadata}.Origin()
	if !strings.Contains(r.Address, "://") {
		return registry.HostPort(r.Address)
	} else if rest, plain := strings.CutPrefix(strings.TrimSuffix(r.Address, "/"), "http://"); plain && origin == r.Address && !strings.Contains(rest, "/") {
		return registry.HostPort(r.Address)
	}
	return origin + " " + r.Address // a URL's name or path may select another application
}

// claim ranks the instances that share an address. An override must take the address out of rotation, a newcomer
// must not interrupt its traffic, and a source that reports readiness knows more than a static or unreadable one.
func (inst *instance) claim() int {
	switch r := &inst.record; {
	case inst.overridden:
		return 5
	case r.EverReady && r.Source != registry.Static && !inst.isUnreadable():
		return 4
	case r.EverReady && r.Source != registry.Static:
		return 3
	case r.EverReady:
		return 2
	case r.Source == registry.Static: // it may serve before its first probe
		return 1
	}
	return 0
}

// fillViewInput stores an instance's endpoint and health in the form from which views are built.
func (s *service) fillViewInput(in *assemble.Instance, x *instance) {
	*in = assemble.Instance{
		Endpoint: view.Endpoint{
			ID: x.record.ID, Revision: x.record.Revision, Address: x.record.Address, Zone: x.record.Zone,
			Weight: int(x.state.Weight), Verdict: viewVerdicts[x.state.Verdict],
			HealthUnknown: !x.params().Profile.Probe && !x.params().Profile.Self, MTLS: x.record.ServesMTLS(s.mtlsPolicy),
			Ephemeral: x.record.Ephemeral, Metadata: s.metadata(&x.record),
		},
		SlowStartFactor: int(x.state.SlowStartWeight(x.params())), SlowStartDone: x.state.SlowStartDone(x.params()),
		EverReady: x.record.EverReady, Terminating: x.record.Terminating, Removed: x.record.Gone || x.duplicate,
		HalfOpen: x.state.Rule == eligibility.HalfOpen, Standing: x.standing, Static: x.params().Static,
	}
	in.AwaitsProbe = in.AwaitsProbe || x.calledReady && x.awaitsReadiness()
	// Neither the fraction guard nor a client's shrink cap may keep a distrusted address in rotation.
	in.Removed = in.Removed || x.record.Distrusted
	// The verdict lags an override by one tick. It must not look like a health failure when one ends.
	if x.overridden || x.state.Rule == eligibility.OperatorEjected {
		in.Overridden, in.Verdict = true, view.Ineligible
	}
}

// metadata returns an instance's metadata with its further ports.
func (s *service) metadata(x *registry.Instance) view.EncodedMetadata {
	if x.Source != registry.Static && x.Source != registry.Lease || len(s.defaultPorts[x.Group]) == 0 {
		return x.Metadata
	}
	m, ports := x.Metadata.Decode(), maps.Clone(s.defaultPorts[x.Group])
	maps.Copy(ports, m.Ports)
	m.Ports = ports
	return unique.Make(m.Encode()).Value()
}

var viewVerdicts = [...]view.Verdict{
	eligibility.Unknown: view.Unknown, eligibility.Eligible: view.Eligible,
	eligibility.Degraded: view.Degraded, eligibility.Ineligible: view.Ineligible,
}

// DecideEjections accepts or declines the ejections that the fraction guard is holding for an
// operator's approval, in one request group and zone. It returns false if there are none.
func (e *Evaluator) DecideEjections(serviceName, group, zone string, d assemble.Decision) bool {
	s := e.services[serviceName]
	if s == nil || !s.assembler.Decide(group, zone, d) {
		return false
	}
	e.dirty[serviceName] = true
	return true
}

// RestoreGuard loads fraction guard state that an earlier leader saved for a service.
func (e *Evaluator) RestoreGuard(serviceName string, g assemble.ActiveGuard) {
	e.service(serviceName).assembler.Restore(g)
}

// View returns a service's published view, or nil.
func (e *Evaluator) View(name string) *view.Service { return e.Health(name).service.published }

// SetZoneLimits limits the traffic to evacuated zones in all views. It does not affect verdicts.
func (e *Evaluator) SetZoneLimits(limits assemble.ZoneLimits) {
	if maps.Equal(e.zoneLimits, limits) {
		return
	}
	e.zoneLimits = limits
	for name := range e.services {
		e.dirty[name] = true
	}
}

// ZoneLimits returns the limits that were last set.
func (e *Evaluator) ZoneLimits() assemble.ZoneLimits { return e.zoneLimits }

// SetMTLSPolicy records whether a service's policy declares that its instances serve mutual TLS.
func (e *Evaluator) SetMTLSPolicy(name string, enabled bool) {
	if s := e.service(name); s.mtlsPolicy != enabled {
		s.mtlsPolicy, e.dirty[name] = enabled, true
	}
}

// SetRevoked sets the revoked identities, as sorted ROLE/NAME. Only views with mTLS endpoints change.
func (e *Evaluator) SetRevoked(identities []string) {
	e.revoked = identities
	for name, s := range e.services {
		if s.usesMTLS() || s.hasGatewayReports() {
			e.dirty[name] = true
		}
	}
}

func (s *service) usesMTLS() bool { return s.mtlsPolicy || s.hadMTLSInstance || s.usesSecureGateways() }

// usesSecureGateways reports whether the view can make clients verify the identity of gateways.
func (s *service) usesSecureGateways() bool {
	return s.usesActivators && view.RequireMTLS(s.activators) || view.RequireMTLS(s.policyAttrs.Failover.Gateways)
}

// hasGatewayReports reports whether the service's clients accept gateways' signed reports while their views are stale.
func (s *service) hasGatewayReports() bool { return len(s.policyAttrs.Failover.Gateways) > 0 }

// ownRevocations returns those revoked identities that may hold a certificate of the service: the service
// itself, deleted workloads that had its name, hosts if it is deployed, and gateways that stand in for it or
// report on it.
func (s *service) ownRevocations(revoked []string) []string {
	if !s.usesMTLS() && !s.hasGatewayReports() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(revoked), func(id string) bool { return !s.isAffectedBy(id) })
}

// isAffectedBy reports whether the service's clients must know that a ROLE/NAME is revoked.
func (s *service) isAffectedBy(revoked string) bool {
	switch {
	case strings.HasPrefix(revoked, "gateway/"):
		return s.usesSecureGateways() || s.hasGatewayReports()
	case !s.usesMTLS():
		return false
	case strings.HasPrefix(revoked, "host/"):
		return s.policyAttrs.Deployed
	}
	return revoked == "service/"+s.name || strings.HasPrefix(revoked, "deleted/"+s.name+".")
}
