package service

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// planRepairRoutes plans to restore the last applied route if the published one differs. It alerts
// the operator instead when that would replace a working route with one that has no live instances.
func (p planner) planRepairRoutes() Work {
	want, published := p.s.AppliedRoute(), p.s.Routes.Value.Current
	switch routeCheck(p).comparePublishedToApplied() {
	case routesKeepPublished:
		return Work{NeedsOperator: p.routeMismatchMessage(published, want)}
	case routesUnknown: // change nothing until the hosts report
		return Work{NeedsOperator: p.s.Catalog.Value.NeedsOperator}
	case routesDiffer:
		return Work{Kind: WorkRepairRoutes, Reason: fmt.Sprintf("the routes (%s) differ from the last successful rollout (%s)", RouteText(published), RouteText(want))}
	}
	return Work{}
}

// routeComparison is the result of comparing the published route with the last applied one.
type routeComparison int

const (
	routesAgree         routeComparison = iota
	routesKeepPublished                 // mismatch; only the published routes can serve
	routesUnknown                       // mismatch; not yet known which can serve
	routesDiffer                        // mismatch; republish the rollout's routes
)

// routeCheck compares the published routes with the last applied state and the live instances.
type routeCheck struct {
	s *Snapshot
	w *World
}

func (c routeCheck) comparePublishedToApplied() routeComparison {
	if !c.s.Catalog.Exists() {
		return routesAgree
	}
	want := c.s.AppliedRoute()
	published := c.s.Routes.Value.Current
	if c.s.Routes.Exists() && routetable.SameRouting(published, want) {
		return routesAgree
	}
	if len(want.Splits) == 0 && (!c.s.Routes.Exists() || len(published.Splits) == 0) && !c.s.routesCorrupt() {
		return routesAgree // never deployed
	}
	switch canServe := c.canServe(want); {
	case !canServe && c.canServe(published) && !c.awaitingReports(want):
		return routesKeepPublished
	case !canServe && (c.canServe(published) || c.awaitingReports(published)):
		return routesUnknown
	}
	if c.s.Routes.Exists() && routetable.SameRouting(published, c.s.RepairedRoutes(c.w)) {
		return routesAgree // requests are queued until an instance is live
	}
	return routesDiffer
}

// RoutesUnverified reports whether the stored routes may be corrupt. That is the case if they differ
// from the last applied routes for no known reason and have not been repaired yet.
func (s *Snapshot) RoutesUnverified(w *World) bool {
	if !s.Desired.Exists() || s.Desired.Value.Deleted || s.corruptRecordMessage() != "" {
		return false
	}
	if _, known := s.FallbackRoute(); s.routesCorrupt() && !known {
		return true
	}
	inFlight := func(d Doc[saga.Record]) bool {
		return d.Value.Open() && d.Value.State != saga.Waiting && d.Value.Kind != WorkCollect
	}
	if slices.ContainsFunc(s.Sagas, inFlight) {
		return false
	}
	c := routeCheck{s, w}.comparePublishedToApplied()
	return c == routesUnknown || c == routesDiffer
}

// RepairedRoutes returns the last successfully applied routes, set to queue requests if one of their
// revisions has no live instance.
func (s *Snapshot) RepairedRoutes(w *World) routetable.Route {
	want := s.AppliedRoute()
	if s.UnavailableRevision(want, w) != "" {
		return WithQueueing(want)
	}
	return want
}

// UnavailableRevision returns a revision that r dispatches to but that has no live instance. It
// returns "" if there is none or if no instances are desired.
func (s *Snapshot) UnavailableRevision(r routetable.Route, w *World) string {
	if r.Deleted || s.Desired.Value.Instances == 0 {
		return ""
	}
	for _, split := range r.Splits {
		rev := s.Revision(split.Revision).Value
		// Instances in an unknown state may be serving, so do not queue their requests.
		if !split.Hold && !rev.hasLiveInstance(w) && len(rev.SlotsOnPartitionedHosts(w)) == 0 && !rev.awaitingReports(w) {
			return split.Revision
		}
	}
	return ""
}

// routeMismatchMessage tells the operator that the published route was kept because the last applied
// one has no live instances, and what to do about it.
func (p planner) routeMismatchMessage(published, applied routetable.Route) string {
	move := "fairlead traffic " + p.s.Service
	for _, split := range published.Splits {
		if split.Percent > 0 {
			move += fmt.Sprintf(" %s=%d", split.Revision, split.Percent)
		}
	}
	return fmt.Sprintf("the routes (%s) differ from the last successful rollout (%s) and were left unchanged because that rollout's revision has no live instances. Run `%s` to accept these routes, deploy a new release, or fix that revision",
		RouteText(published), RouteText(applied), move)
}

// awaitingReports reports whether a host that route r relies on has yet to list its instances.
func (c routeCheck) awaitingReports(r routetable.Route) bool {
	return slices.ContainsFunc(r.Splits, func(split routetable.Split) bool {
		return split.Percent > 0 && c.s.Revision(split.Revision).Value.awaitingReports(c.w)
	})
}

// awaitingReports reports whether any of the revision's hosts has yet to list its instances to this
// leader. It ignores hosts that have been unreachable long enough to count as lost.
func (r Revision) awaitingReports(w *World) bool {
	return slices.ContainsFunc(r.Slots, func(s Slot) bool { return !w.Hosts[s.Host].Reported && !w.Expired[s.Host] })
}

// planRejectedRoute raises an alert if a gateway rejected the route. Republishing would not help.
func (p planner) planRejectedRoute() Work {
	for _, g := range p.w.Gateways {
		if g.State == nil || g.State.Rejected[p.s.Service] == "" || g.HasOrphanedRoute(p.s.Service) {
			continue
		}
		return Work{NeedsOperator: fmt.Sprintf("gateway %s rejected the published route (%s) and still uses the previous one: %s; fix the error and deploy again",
			g.Name, RouteText(p.s.Routes.Value.Current), g.State.Rejected[p.s.Service])}
	}
	return Work{}
}

// FallbackRoute returns the route to use while the routes record is corrupt: the last readable one,
// or else the last applied one. ok is false if the record is intact or neither exists.
func (s *Snapshot) FallbackRoute() (r routetable.Route, ok bool) {
	switch {
	case !s.routesCorrupt():
		return routetable.Route{}, false
	case s.LastRoutes != nil:
		return *s.LastRoutes, true
	}
	r = s.AppliedRoute()
	return r, s.Catalog.Exists() && len(r.Splits) > 0
}

// CorruptRoutesMessage describes a corrupt routes record and its fallback, or returns "".
func (s *Snapshot) CorruptRoutesMessage() string {
	for _, b := range s.Corrupt {
		if b.Kind != KindRoutes {
			continue
		}
		fallback := "Clients use cached routes and endpoints"
		if r, known := s.FallbackRoute(); known {
			fallback = "Routing " + RouteText(r)
		}
		return fmt.Sprintf("The routes of %s (version %d) cannot be read: %s. %s until they are republished.",
			s.Service, b.Version, b.Problem, fallback)
	}
	return ""
}

func (s *Snapshot) routesCorrupt() bool {
	return slices.ContainsFunc(s.Corrupt, func(b CorruptRecord) bool { return b.Kind == KindRoutes })
}

// canServe reports whether r sends traffic somewhere, and only to revisions with a live instance.
func (c routeCheck) canServe(r routetable.Route) bool {
	live := false
	for _, split := range r.Splits {
		if split.Percent == 0 {
			continue
		}
		if live = c.s.Revision(split.Revision).Value.hasLiveInstance(c.w); !live {
			return false
		}
	}
	return live
}

func (r Revision) hasLiveInstance(w *World) bool {
	for _, slot := range r.Slots {
		if slices.ContainsFunc(r.Processes(slot.ID, w), func(i fleet.Instance) bool { return i.State == fleet.InstanceLive }) {
			return true
		}
	}
	return false
}

// planRepairSlots plans to restart instances that should run but are missing on their hosts.
func (p planner) planRepairSlots() Work {
	for _, r := range p.s.Revisions {
		if !p.s.Catalog.Value.KeepsRunning(r.Value.Name) || p.s.mustStayStopped(r.Value) || p.s.startBlockedByRestore(r.Value, p.w) {
			continue
		}
		if lost := r.Value.MissingSlots(p.w); len(lost) > 0 {
			return Work{Kind: WorkRepairSlots, Revision: r.Value.Name, Reason: fmt.Sprintf("host %s does not report instance %s", lost[0].Host, lost[0].ID)}
		}
	}
	return Work{}
}

// MissingSlots returns the slots in which r should have an instance, but whose connected host reports
// none. It ignores slots that are moving off draining hosts.
func (r Revision) MissingSlots(w *World) []Slot {
	return filter(r.SlotsStayingInPlace(w), func(slot Slot) bool {
		h := w.Hosts[slot.Host]
		return h.Connected && h.Reported && len(r.Processes(slot.ID, w)) == 0
	})
}

// planDeployAfterCleanup plans a deploy, but runs overdue cleanup first, so that frequent deploys
// cannot accumulate unused revisions and history without bound.
func (p planner) planDeployAfterCleanup() Work {
	work := p.planDeploy()
	if work.Kind == WorkNone {
		return work
	}
	if all := p.pendingCleanups(maxCollectBacklog + 1); len(all) > maxCollectBacklog {
		return all[0]
	}
	if trim := p.planHistoryCleanup(); trim.Kind != WorkNone {
		return trim
	}
	return work
}

// planRevisionCleanup plans to stop and retire a revision that nothing uses or routes to any more.
func (p planner) planRevisionCleanup() Work {
	for _, work := range p.pendingCleanups(1) {
		return work
	}
	return Work{}
}

// pendingCleanups returns one Work per revision that has unused instances to stop, up to limit.
func (p planner) pendingCleanups(limit int) (cleanups []Work) {
	var reach *Reachability
	for _, doc := range p.s.Revisions {
		if len(cleanups) == limit {
			break
		}
		r := doc.Value
		if p.s.Catalog.Value.KeepsRunning(r.Name) {
			if !p.hasUnfinishedSaga() && anyStoppable(r.Leaving, p.w) {
				cleanups = append(cleanups, Work{Kind: WorkCollect, Revision: r.Name, Reason: "surplus instances are still running"})
			}
			continue
		}
		done := r.State == RevisionRetired && len(r.Slots)+len(r.Leaving) == 0
		if done || p.s.RetentionReason(r) != "" || p.w.UnusedDuration(r.Name) < CollectAfter {
			continue
		}
		if (r.State == RevisionRetired || p.s.IsFailedRelease(r.Name)) && !anyStoppable(r.Leaving, p.w) && len(r.Slots) == 0 {
			continue // its hosts are disconnected
		}
		if reach == nil {
			reach = new(p.s.Reachability(p.w))
		}
		if _, reached := reach.MayRouteToRevision(r.Name); reached {
			continue
		}
		callers, limit := reach.StaleCallers(r.Name), CollectAfter+routing.AckGracePeriod
		if callers.Reason == "" { // the view is published, so clients expire by their own deadlines
			limit = routing.AckGracePeriod + routing.MaxGraceExtension
		}
		if !callers.Empty() && p.w.UnusedDuration(r.Name) < limit {
			continue // avoid blocking the service's worker on these clients
		}
		cleanups = append(cleanups, Work{Kind: WorkCollect, Revision: r.Name, Reason: "the revision has been unused for " + CollectAfter.String()})
	}
	return cleanups
}

// anyStoppable reports whether any slot can be stopped now, because its host is connected or retired.
func anyStoppable(slots []Slot, w *World) bool {
	return slices.ContainsFunc(slots, func(s Slot) bool { return w.Hosts[s.Host].Connected || w.IsRetired(s.Host) })
}

// RetentionReason returns why the revision must not be stopped and retired yet, or "". It does not
// consider gateways' cached routes.
func (s *Snapshot) RetentionReason(r Revision) string {
	if s.Catalog.Value.Referenced(r.Name) {
		return "it is the latest revision or a traffic target"
	}
	if s.Catalog.Value.Warm == r.Name {
		return "it is kept warm for rollback until " + s.Catalog.Value.WarmUntil.UTC().Format(time.DateTime)
	}
	for _, doc := range s.Sagas {
		if doc.Value.Subject == r.Name && doc.Value.Open() && doc.Value.Kind == WorkDeploy {
			return "its deploy is in progress"
		}
		if doc.Value.Subject == r.Name && doc.Value.Open() && doc.Value.Kind == WorkCollect {
			return "it is being cleaned up"
		}
		if doc.Value.Kind == WorkTraffic && doc.Value.Open() && s.Desired.Value.TargetsRevision(r.Name) {
			return "traffic is being moved to it"
		}
	}
	if len(r.Slots)+len(r.Leaving) == 0 && s.IsFailedRelease(r.Name) {
		return "its deploy failed and can be retried"
	}
	pending := r.State == RevisionPending || r.State == RevisionFailed
	if pending && s.matchesDesired(r) && r.Number == s.Catalog.Value.LastRevision && s.AbandonedReason(r) == "" {
		return "it is the desired release"
	}
	return ""
}

// AbandonedReason returns the error of the revision's superseded, aborted or permanently failed
// deploy, or "".
func (s *Snapshot) AbandonedReason(r Revision) string {
	for _, doc := range s.Sagas {
		ended := doc.Value.State == saga.Superseded || doc.Value.State == saga.Failed
		if doc.Value.Subject == r.Name && doc.Value.Kind == WorkDeploy && ended {
			return cmp.Or(doc.Value.Error, "its deploy did not finish")
		}
	}
	return ""
}

// planStopStrays plans to stop processes that have no slot in any revision. Typically, their host was
// disconnected when the slot was removed.
func (p planner) planStopStrays() Work {
	if strays := p.s.StraysToStop(p.w); len(strays) > 0 {
		return Work{Kind: WorkStopStrays, Reason: fmt.Sprintf("instance %s is running on host %s but belongs to no revision", strays[0].Slot, strays[0].Host)}
	}
	return Work{}
}

// StraysToStop returns the running processes that have no slot in any revision and are safe to stop.
// A process is included only after a grace period.
func (s *Snapshot) StraysToStop(w *World) []fleet.Instance {
	if s.Routes.Value.Withheld {
		return nil
	}
	var out []fleet.Instance
	var reach *Reachability
	for _, i := range w.ByService[s.Service] {
		if i.State == fleet.InstanceExited || !w.Hosts[i.Host].Connected || s.Revision(i.Revision).Value.HasSlot(i) || w.StrayDuration(SlotKey(i.Slot, i.RevisionUID)) < (strayFinder{s, w}).gracePeriod(i) {
			continue
		}
		if reach == nil {
			reach = new(s.Reachability(w))
		}
		// A surplus slot of a routed revision can stop. A process of an unrecorded revision must keep
		// running while a gateway may route to it.
		if _, reached := reach.MayRouteToProcess(i); reached && (reach.All || !s.Revision(i.Revision).Value.Owns(i)) {
			continue
		}
		out = append(out, i)
	}
	return out
}

// SlotKey joins a slot ID and its revision's UID into a key that is unique even if names are reused.
func SlotKey(slot, uid string) string { return slot + " " + uid }

// strayFinder identifies running instances that the service's records do not account for.
type strayFinder struct {
	s *Snapshot
	w *World
}

// planReleaseHostNames plans to free the DNS names that the service has reserved but no longer uses.
func (p planner) planReleaseHostNames() Work {
	if len(p.s.UnusedClaims()) == 0 {
		return Work{}
	}
	return Work{Kind: WorkReleaseHostNames, Reason: "unused host names can be released"}
}

// UnusedClaims returns the DNS names that the service has reserved but that no longer appear in its
// desired state, last applied state or published routes.
func (s *Snapshot) UnusedClaims() []Doc[string] {
	return filter(s.Claims, func(c Doc[string]) bool {
		return !slices.Contains(s.Desired.Value.HostNames, c.Value) && !slices.Contains(s.Catalog.Value.HostNames, c.Value) &&
			!slices.Contains(s.Routes.Value.Current.Hosts, c.Value)
	})
}
