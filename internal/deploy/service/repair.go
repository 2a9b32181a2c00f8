package service

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// planRepairRoutes compares what is published with the catalog. With nothing
// in flight the catalog wins if its revisions answer, or if nothing does.
func (p planner) planRepairRoutes() Work {
	want, published := p.s.CatalogRoutes(), p.s.Routes.Value.Plan
	switch (routeCheck{p.s, p.w}).compareRoutes() {
	case routesKept:
		return Work{NeedsOperator: p.apart(published, want)}
	case routesUnknown: // both stay as they are
		return Work{NeedsOperator: p.s.Catalog.Value.NeedsOperator}
	case routesDiffer:
		return Work{Kind: WorkRoutes, Reason: fmt.Sprintf("the routes (%s) differ from the catalog (%s)", PlanText(published), PlanText(want))}
	}
	return Work{}
}

// What comes of comparing the published routes with the catalog.
const (
	routesAgree   = iota
	routesKept    // they differ, and what is published answers: that is kept
	routesUnknown // they differ, and it is not known yet which of the two answers
	routesDiffer  // they differ, and the catalog wins
)

// routeCheck compares the published routes with the catalog and the live instances.
type routeCheck struct {
	s *Snapshot
	w *World
}

func (c routeCheck) compareRoutes() int {
	if !c.s.Catalog.Exists() {
		return routesAgree
	}
	want := c.s.CatalogRoutes()
	published := c.s.Routes.Value.Plan
	if c.s.Routes.Exists() && routetable.SamePlan(published, want) {
		return routesAgree
	}
	if len(want.Splits) == 0 && (!c.s.Routes.Exists() || len(published.Splits) == 0) && !c.s.brokenRoutes() {
		return routesAgree // nothing was ever put into the catalog, and nothing is published
	}
	switch answers := c.answers(want); {
	case !answers && c.answers(published) && !c.unheard(want):
		return routesKept
	case !answers && (c.answers(published) || c.unheard(published)):
		return routesUnknown
	}
	if c.s.Routes.Exists() && routetable.SamePlan(published, c.s.RepairedRoutes(c.w)) {
		return routesAgree // held until something polls
	}
	return routesDiffer
}

// RoutesInDoubt says that what is published differs from what the catalog says,
// with nothing in flight that would account for it, and that no pass has settled
// which of the two is obeyed.
func (s *Snapshot) RoutesInDoubt(w *World) bool {
	if !s.Desired.Exists() || s.Desired.Value.Deleted || s.unreadable() != "" {
		return false
	}
	if _, known := s.StandInRoutes(); s.brokenRoutes() && !known {
		return true
	}
	inFlight := func(d Doc[saga.Record]) bool {
		return d.Value.Open() && d.Value.State != saga.Waiting && d.Value.Kind != WorkCollect
	}
	if slices.ContainsFunc(s.Sagas, inFlight) {
		return false
	}
	c := routeCheck{s, w}.compareRoutes()
	return c == routesUnknown || c == routesDiffer
}

// RepairedRoutes are the catalog's: held where a group of them has no live
// instance that could answer from it.
func (s *Snapshot) RepairedRoutes(w *World) routetable.Route {
	want := s.CatalogRoutes()
	if s.Unpolled(want, w) != "" {
		return Held(want)
	}
	return want
}

// Unpolled names a revision that the route leads to, not held, and of which no
// instance is live; empty when there is none. Where no instance is wanted,
// none is missed.
func (s *Snapshot) Unpolled(r routetable.Route, w *World) string {
	if r.Deleted || s.Desired.Value.Instances == 0 {
		return ""
	}
	for _, split := range r.Splits {
		rev := s.Revision(split.Revision).Value
		// What is not heard of may live, and then its callers are not to wait.
		if !split.Hold && !rev.live(w) && len(rev.OnCutOff(w)) == 0 && !rev.unheard(w) {
			return split.Revision
		}
	}
	return ""
}

// apart says that the catalog is not obeyed, and what a person can do.
func (p planner) apart(published, want routetable.Route) string {
	move := "fairlead traffic " + p.s.Service
	for _, split := range published.Splits {
		if split.Percent > 0 {
			move += fmt.Sprintf(" %s=%d", split.Revision, split.Percent)
		}
	}
	return fmt.Sprintf("the routes (%s) differ from the catalog (%s), whose revision does not answer; what answers is kept: have it recorded (%s), deploy another release, or bring the catalog's revision back",
		PlanText(published), PlanText(want), move)
}

// unheard says that a revision with a share of the route may answer for all
// that is known: a host of it has not reported, and is not gone.
func (c routeCheck) unheard(r routetable.Route) bool {
	return slices.ContainsFunc(r.Splits, func(split routetable.Split) bool {
		return split.Percent > 0 && c.s.Revision(split.Revision).Value.unheard(c.w)
	})
}

// unheard says that a host which has not reported, and is not gone, may run it.
func (r Revision) unheard(w *World) bool {
	return slices.ContainsFunc(r.Slots, func(s Slot) bool { return !w.Hosts[s.Host].Reported && !w.Gone[s.Host] })
}

// planRefused names a gateway that does not serve what is published: it says
// so itself, and nothing that could be published again would change it.
func (p planner) planRefused() Work {
	for _, g := range p.w.Gateways {
		if g.State == nil || g.State.Refused[p.s.Service] == "" || g.Orphans(p.s.Service) {
			continue
		}
		return Work{NeedsOperator: fmt.Sprintf("gateway %s refuses the published route (%s) and serves what it held before: %s; correct what it names, and deploy again",
			g.Name, PlanText(p.s.Routes.Value.Plan), g.State.Refused[p.s.Service])}
	}
	return Work{}
}

// StandInRoutes is what stands in the place of a routes record that cannot be
// read: what was read of it last, else what the catalog asks for. False: neither
// is known, or the record can be read.
func (s *Snapshot) StandInRoutes() (r routetable.Route, known bool) {
	switch {
	case !s.brokenRoutes():
		return routetable.Route{}, false
	case s.LastRoutes != nil:
		return *s.LastRoutes, true
	}
	r = s.CatalogRoutes()
	return r, s.Catalog.Exists() && len(r.Splits) > 0
}

// UnreadRoutes says that the routes record cannot be read, and what stands in its
// place; empty: it can.
func (s *Snapshot) UnreadRoutes() string {
	for _, b := range s.Broken {
		if b.Kind != KindRoutes {
			continue
		}
		stands := "Clients use cached routes and views"
		if r, known := s.StandInRoutes(); known {
			stands = "Routing " + PlanText(r)
		}
		return fmt.Sprintf("The routes of %s (version %d) cannot be read: %s. %s until they are republished.",
			s.Service, b.Version, b.Problem, stands)
	}
	return ""
}

func (s *Snapshot) brokenRoutes() bool {
	return slices.ContainsFunc(s.Broken, func(b Broken) bool { return b.Kind == KindRoutes })
}

// answers says that every revision with a share of the route has a live instance.
func (c routeCheck) answers(r routetable.Route) bool {
	any := false
	for _, split := range r.Splits {
		if split.Percent == 0 {
			continue
		}
		if any = c.s.Revision(split.Revision).Value.live(c.w); !any {
			return false
		}
	}
	return any
}

func (r Revision) live(w *World) bool {
	for _, slot := range r.Slots {
		if slices.ContainsFunc(r.Processes(slot.ID, w), func(i workload.Instance) bool { return i.State == workload.InstanceLive }) {
			return true
		}
	}
	return false
}

// planRepairSlots finds slots that their host lost, of serving revisions and
// of the one that is kept warm.
func (p planner) planRepairSlots() Work {
	for _, r := range p.s.Revisions {
		if !p.s.Catalog.Value.KeepsRunning(r.Value.Name) || p.s.displaced(r.Value) {
			continue
		}
		if p.s.startBlocked(r.Value, p.w) {
			continue
		}
		if lost := r.Value.Lost(p.w); len(lost) > 0 {
			return Work{Kind: WorkSlots, Revision: r.Value.Name, Reason: fmt.Sprintf("host %s has no instance of slot %s", lost[0].Host, lost[0].ID)}
		}
	}
	return Work{}
}

// Lost are the revision's slots of which their host reports nothing of its own;
// on a host that drains none is missed where another can take it.
func (r Revision) Lost(w *World) []Slot {
	var out []Slot
	for _, slot := range r.Staying(w) {
		h := w.Hosts[slot.Host]
		if h.Connected && h.Reported && len(r.Processes(slot.ID, w)) == 0 {
			out = append(out, slot)
		}
	}
	return out
}

// planInTurn begins what is asked for, once what nothing refers to any more is
// stopped and history is erased, where that has fallen behind: however fast
// someone deploys, what runs for nobody and what is kept stay bounded.
func (p planner) planInTurn() Work {
	work := p.planDeploy()
	if work.Kind == WorkNone {
		return work
	}
	if all := p.collectable(mostOverdue + 1); len(all) > mostOverdue {
		return all[0]
	}
	if trim := p.planTrim(); trim.Kind != WorkNone {
		return trim
	}
	return work
}

// planCollect finds a revision that nothing refers to any more: by the
// catalog for a while, by a saga, by what is asked for today, or by a gateway.
func (p planner) planCollect() Work {
	for _, work := range p.collectable(1) {
		return work
	}
	return Work{}
}

// collectable is what can go, at most so many.
func (p planner) collectable(most int) (all []Work) {
	var reach *Reach
	for _, doc := range p.s.Revisions {
		if len(all) == most {
			break
		}
		r := doc.Value
		if p.s.Catalog.Value.KeepsRunning(r.Name) {
			if !p.anyOpen() && stoppable(r.Leaving, p.w) {
				all = append(all, Work{Kind: WorkCollect, Revision: r.Name, Reason: "slots that left it still run"})
			}
			continue
		}
		done := r.State == RevisionRetired && len(r.Slots)+len(r.Leaving) == 0
		if done || p.s.KeptBy(r) != "" || p.w.Unreferenced(r.Name) < CollectAfter {
			continue
		}
		if (r.State == RevisionRetired || p.s.IsFailedRelease(r.Name)) && !stoppable(r.Leaving, p.w) && len(r.Slots) == 0 {
			continue // its host is away
		}
		if reach == nil {
			m := p.s.MayRoute(p.w)
			reach = &m
		}
		if _, reached := reach.Revision(r.Name); reached {
			continue
		}
		callers, limit := reach.Callers(r.Name), CollectAfter+routing.Grace
		if callers.Why == "" { // the view is published, so callers expire by their own deadlines
			limit = routing.Grace + routing.MaxExtension
		}
		if !callers.Nobody() && p.w.Unreferenced(r.Name) < limit {
			continue // the service's worker does not wait for them meanwhile
		}
		all = append(all, Work{Kind: WorkCollect, Revision: r.Name, Reason: "nothing has referred to it for " + CollectAfter.String()})
	}
	return all
}

// stoppable says that a host of one of the slots can be told to stop it, or
// will never be.
func stoppable(slots []Slot, w *World) bool {
	return slices.ContainsFunc(slots, func(s Slot) bool { return w.Hosts[s.Host].Connected || w.IsRetired(s.Host) })
}

// KeptBy says why a revision that the catalog does not refer to is kept, the
// gateways aside; empty when nothing keeps it.
func (s *Snapshot) KeptBy(r Revision) string {
	if s.Catalog.Value.Referenced(r.Name) {
		return "the catalog refers to it"
	}
	if s.Catalog.Value.Warm == r.Name {
		return "it led the traffic just before and is kept warm until " + s.Catalog.Value.WarmUntil.UTC().Format(time.DateTime)
	}
	for _, doc := range s.Sagas {
		if doc.Value.Subject == r.Name && doc.Value.Open() && doc.Value.Kind == WorkDeploy {
			return "its deploy has not ended"
		}
		if doc.Value.Subject == r.Name && doc.Value.Open() && doc.Value.Kind == WorkCollect {
			return "it is being collected"
		}
		if doc.Value.Kind == WorkTraffic && doc.Value.Open() && s.Desired.Value.Names(r.Name) {
			return "traffic is being moved to it"
		}
	}
	if len(r.Slots)+len(r.Leaving) == 0 && s.IsFailedRelease(r.Name) {
		return "it is the failed release"
	}
	pending := r.State == RevisionPending || r.State == RevisionFailed
	if pending && s.wants(r) && r.Number == s.Catalog.Value.LastRevision && s.Superseding(r) == "" {
		return "it is what is asked for today"
	}
	return ""
}

// Superseding says that the revision's deploy ended because a later intent won,
// or because a person ended it.
func (s *Snapshot) Superseding(r Revision) string {
	for _, doc := range s.Sagas {
		ended := doc.Value.State == saga.Superseded || doc.Value.State == saga.Failed
		if doc.Value.Subject == r.Name && doc.Value.Kind == WorkDeploy && ended {
			return cmp.Or(doc.Value.Error, "its deploy ended")
		}
	}
	return ""
}

// planStrays finds processes that no record asks for: of a host that was away
// while its slots were given up.
func (p planner) planStrays() Work {
	if strays := p.s.Strays(p.w); len(strays) > 0 {
		return Work{Kind: WorkStrays, Reason: fmt.Sprintf("nobody asked for slot %s on host %s", strays[0].Slot, strays[0].Host)}
	}
	return Work{}
}

// Strays are running processes whose slot no revision has, seen for a while,
// and which no gateway may route to.
func (s *Snapshot) Strays(w *World) []workload.Instance {
	if s.Routes.Value.Withheld {
		return nil
	}
	var out []workload.Instance
	var reach *Reach
	for _, i := range w.Of[s.Service] {
		if i.State == workload.InstanceExited || !w.Hosts[i.Host].Connected || (strayFinder{s, w}).asksFor(i) || w.Stray(StrayKey(i.Slot, i.Minted)) < (strayFinder{s, w}).strayDelay(i) {
			continue
		}
		if reach == nil {
			m := s.MayRoute(w)
			reach = &m
		}
		// Another slot of a revision that is routed may go; a revision that is
		// nobody's may not while some gateway may route to it.
		if _, reached := reach.Process(i); reached && (reach.All || !s.Revision(i.Revision).Value.Owns(i)) {
			continue
		}
		out = append(out, i)
	}
	return out
}

// StrayKey tells the lives of a slot's name apart.
func StrayKey(slot, minted string) string { return slot + " " + minted }

// strayFinder identifies running instances that the service's records do not account for.
type strayFinder struct {
	s *Snapshot
	w *World
}

func (f strayFinder) asksFor(i workload.Instance) bool {
	r := f.s.Revision(i.Revision).Value
	if !r.Owns(i) {
		return false
	}
	is := func(slot Slot) bool { return slot.ID == i.Slot && slot.Host == i.Host }
	return slices.ContainsFunc(r.Slots, is) || slices.ContainsFunc(r.Leaving, is)
}

// planClaims finds host names that are claimed and lead here no more.
func (p planner) planClaims() Work {
	if len(p.s.FreeClaims()) == 0 {
		return Work{}
	}
	return Work{Kind: WorkClaims, Reason: "host names that lead here no more are set free"}
}

// FreeClaims are claims of names that are neither wanted, nor in the catalog,
// nor published.
func (s *Snapshot) FreeClaims() []Doc[string] {
	var out []Doc[string]
	for _, c := range s.Claims {
		if !slices.Contains(s.Desired.Value.HostNames, c.Value) && !slices.Contains(s.Catalog.Value.Hosts, c.Value) &&
			!slices.Contains(s.Routes.Value.Plan.Hosts, c.Value) {
			out = append(out, c)
		}
	}
	return out
}
