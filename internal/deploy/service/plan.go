package service

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// Kinds of work. Those that are sagas have the names of their definitions.
const (
	WorkNone       = ""
	WorkDeploy     = "deploy"
	WorkTraffic    = "traffic"
	WorkScale      = "scale"
	WorkRestart    = "restart"
	WorkDelete     = "delete"
	WorkCollect    = "collect"
	WorkRoutes     = "repair-routes" // published again from the catalog
	WorkSlots      = "repair-slots"  // assigned again to hosts that lost them
	WorkObserve    = "observe"       // the catalog notes the generation that is met
	WorkTrim       = "trim"          // history beyond its bounds is erased
	WorkDropRoutes = "drop-routes"   // a tombstone that every gateway has kept
	WorkClaims     = "claims"        // host names that lead here no more are set free
	CollectAfter   = 10 * time.Second
	mostOverdue    = 10 // revisions that could go, beyond which nothing new is begun
	KeptRevisions  = 20
	KeptSagas      = 20
	KeptEvents     = 500
	slackOfHistory = 5
	slackOfEvents  = 50
	WorkEnds       = "tell-ends"      // that processes of what serves ended by themselves
	WorkStrays     = "stop-strays"    // processes that no record asks for
	WorkCool       = "cool"           // the window ended in which the earlier revision is kept warm
	WorkRewarm     = "rewarm"         // slots of the warm revision whose host is gone are placed elsewhere
	WorkNeeds      = "needs-operator" // the catalog notes what only a person can settle, or that it is settled
	WorkAdopt      = "adopt"          // a deploy that waits belongs to a generation that changes nothing for it
	StrayAfter     = time.Minute
)

// Work is what a service's worker does next, and why.
type Work struct {
	Kind string
	// Saga to resume; a Doc that does not exist means that one is minted.
	Saga saga.Record
	// Version of Saga; zero means that one is minted.
	Version  uint64
	Revision string
	Reason   string
	// NeedsOperator names what only a person can settle; it may stand beside
	// work that goes on all the same.
	NeedsOperator string
}

// Plan decides what a service's worker does next. It looks at nothing but its
// arguments. The order is the order of what matters: a delete, then what is in
// flight, then what someone wants, then what has drifted, then what can go.
func Plan(s *Snapshot, w *World) Work {
	work := planner{s, w}.plan()
	if recorded := s.Catalog.Value.NeedsOperator; work.Kind == WorkNone && s.Catalog.Exists() && recorded != work.NeedsOperator {
		work.Kind, work.Reason = WorkNeeds, "what only a person can settle is recorded, or that it is settled"
	}
	return work
}

// planner holds the rules that choose a service's next work. Each plan method is one rule.
type planner struct {
	s *Snapshot
	w *World
}

func (p planner) plan() Work {
	if why := p.s.unreadable(); why != "" {
		return Work{NeedsOperator: why}
	}
	if work, alone := p.planDelete(); alone {
		return work
	}
	if !p.s.Desired.Exists() {
		return p.planLeftovers()
	}
	work, alone := p.planOpen()
	if work.Kind != WorkNone || alone {
		return work
	}
	needs := work.NeedsOperator
	for _, next := range []func() Work{
		p.planLostExclusive, p.planInTurn, p.planTraffic, p.planScale, p.planRestart, p.planObserve,
		p.planRepairRoutes, p.planRefused, p.planCool, p.planRepairSlots, p.planEnds, p.planRewarm, p.planCollect, p.planStrays, p.planClaims, p.planTrim,
	} {
		work := next()
		needs = cmp.Or(work.NeedsOperator, needs)
		if work.Kind != WorkNone {
			work.NeedsOperator = needs
			return work
		}
	}
	return Work{NeedsOperator: needs}
}

// unreadable names the records without which nothing of this service can be
// judged. A routes record is not among them: it is published anew.
func (s *Snapshot) unreadable() string {
	for _, b := range s.Broken {
		switch b.Kind {
		case KindDesired, KindCatalog, KindRevision, KindSaga:
			return fmt.Sprintf("the %s record %s (version %d) cannot be read: %s; correct or remove it", b.Kind, b.Name, b.Version, b.Problem)
		}
	}
	return ""
}

func (p planner) planDelete() (work Work, alone bool) {
	for _, r := range p.s.Sagas {
		if r.Value.Kind != WorkDelete || !r.Value.Open() {
			continue
		}
		if why := p.w.Parked(r.Value); why != "" {
			return Work{NeedsOperator: why}, true
		}
		newer := p.s.Desired.Value.Generation > r.Value.Generation
		if r.Value.State == saga.Running || newer || p.w.Due(r.Value) {
			return resume(r, "the service is being deleted"), true
		}
		return Work{}, true
	}
	if p.s.Desired.Exists() && p.s.Desired.Value.Deleted {
		return Work{Kind: WorkDelete, Reason: fmt.Sprintf("generation %d deletes the service", p.s.Desired.Value.Generation)}, true
	}
	return Work{}, false
}

// planLeftovers ends what outlived its desired document.
func (p planner) planLeftovers() Work {
	if len(p.s.Revisions)+len(p.s.Sagas) > 0 || p.s.Catalog.Exists() {
		return Work{NeedsOperator: "there are records of this service and no desired document; deploy it again, or delete it once deployed"}
	}
	if p.s.Routes.Exists() && p.s.Routes.Value.Plan.Deleted && p.everyGatewayKeepsRoutes() {
		return Work{Kind: WorkDropRoutes, Reason: "every known gateway has kept that the service is gone"}
	}
	return p.planStrays()
}

// everyGatewayKeepsRoutes says that no known gateway holds a table from before
// the routes in force, served or kept.
func (p planner) everyGatewayKeepsRoutes() bool {
	for _, g := range p.w.Gateways {
		floor, unknown := g.floorOf(p.s.Service, p.w)
		if unknown || floor < p.s.Routes.Version {
			return false
		}
	}
	return true
}

// planOpen looks at what is in flight. Alone says that nothing else may be
// done to the service meanwhile.
func (p planner) planOpen() (work Work, alone bool) {
	needs := ""
	for _, doc := range p.s.Sagas {
		r := doc.Value
		if !r.Open() {
			continue
		}
		if why := p.w.Parked(r); why != "" {
			return Work{NeedsOperator: why}, true
		}
		ends := cmp.Or(p.s.AbortedBy(r), p.s.Superseded(r))
		switch {
		case ends != "" && r.State != saga.Compensating:
			return resume(doc, ends), true
		case r.State != saga.Compensating && p.s.HeldAt(r) != "" && p.s.Routes.Value.Saga != r.ID:
			continue // a person holds it, and what serves is looked after meanwhile
		case r.State != saga.Compensating && p.s.HeldAt(r) != "":
			return Work{}, true // as before, with what it has published
		case r.State == saga.Running:
			return resume(doc, "it is in flight"), true
		case r.State == saga.Compensating:
			if r.RetryAt.IsZero() || p.w.Due(r) {
				return resume(doc, "what a failed attempt did is to be undone"), true
			}
			needs = fmt.Sprintf("what attempt %d of %s did cannot be undone: %s; it is tried again by itself", r.Attempt, r.ID, r.Effects["undo"])
			return Work{NeedsOperator: needs}, true
		case p.s.Desired.Value.Generation > r.Generation && p.s.Desired.Value.AskedAt() <= r.Generation && r.Kind == WorkDeploy:
			work := resume(doc, fmt.Sprintf("generation %d asks for nothing that it waits for", p.s.Desired.Value.Generation))
			work.Kind = WorkAdopt
			return work, true
		case p.s.Desired.Value.Generation > r.Generation:
			return resume(doc, fmt.Sprintf("generation %d asks for the same again", p.s.Desired.Value.Generation)), true
		case p.w.Due(r):
			return resume(doc, fmt.Sprintf("attempt %d failed and its wait is over", r.Attempt)), true
		}
	}
	return Work{NeedsOperator: needs}, false
}

func resume(doc Doc[saga.Record], reason string) Work {
	return Work{Kind: doc.Value.Kind, Saga: doc.Value, Version: doc.Version, Revision: doc.Value.Subject, Reason: reason}
}

// AbortedBy says that a person ended an open saga; empty means not.
func (s *Snapshot) AbortedBy(r saga.Record) string {
	switch r.Kind {
	case WorkDeploy, WorkTraffic, WorkScale, WorkRestart:
		if d := s.Desired.Value; d.Aborted > 0 && r.Generation <= d.Aborted {
			return fmt.Sprintf("generation %d ended what was asked for until then", d.Aborted+1)
		}
	}
	return ""
}

// HeldAt says that a person holds the saga before the step that it is at;
// empty means not. What is published is recorded all the same, and requests
// that are held for an exclusive handover are not kept waiting.
func (s *Snapshot) HeldAt(r saga.Record) string {
	if !s.Desired.Value.Paused || r.Kind != WorkDeploy && r.Kind != WorkTraffic {
		return ""
	}
	switch at := r.At(); {
	case at == "finalize" || at == "record" || at == "":
		return ""
	case s.Routes.Value.Held():
		return ""
	default:
		return fmt.Sprintf("it is paused before %s; it goes on by: fairlead rollout resume %s", at, s.Service)
	}
}

// Superseded says which later intent has won over an open saga; empty means none.
func (s *Snapshot) Superseded(r saga.Record) string {
	if r.Kind == WorkDelete || !s.Desired.Exists() {
		return ""
	}
	d := s.Desired.Value
	if d.Deleted {
		return fmt.Sprintf("generation %d deletes the service", d.Generation)
	}
	switch r.Kind {
	case WorkDeploy:
		rev := s.Revision(r.Subject)
		if rev.Exists() && !s.wants(rev.Value) {
			return fmt.Sprintf("generation %d asks for something else", d.Generation)
		}
	case WorkTraffic:
		// A generation that wants the same traffic changes nothing for it.
		if moves := r.Effects[EffectWanted]; moves != "" && moves != s.WantedTraffic() {
			return fmt.Sprintf("generation %d wants other traffic", d.Generation)
		}
	case WorkScale, WorkRestart:
		if d.Generation > r.Generation {
			return fmt.Sprintf("generation %d came after it", d.Generation)
		}
	}
	return ""
}

// wants says that the revision is what is asked for today.
func (s *Snapshot) wants(r Revision) bool {
	return r.Digest == s.Intent && r.Force == s.Desired.Value.Force
}

func (p planner) planDeploy() Work {
	d := p.s.Desired.Value
	if latest := p.s.Revision(p.s.LatestAfter()); latest.Exists() && p.s.wants(latest.Value) {
		return Work{}
	}
	if p.s.failedGeneration() > 0 {
		return Work{}
	}
	for _, doc := range p.s.Sagas {
		r := doc.Value
		if r.Kind != WorkDeploy {
			continue
		}
		rev := p.s.Revision(r.Subject)
		same := rev.Exists() && p.s.wants(rev.Value)
		if same && (r.Open() || r.State == saga.Failed && r.Generation <= d.Aborted) {
			return Work{} // it waits, or was ended by a person
		}
	}
	name := RevisionName(p.s.Service, p.s.NextRevision(p.w))
	return Work{Kind: WorkDeploy, Revision: name, Reason: fmt.Sprintf("generation %d asks for what no revision is", d.Generation)}
}

// waits says that a saga of the kind, for today's generation, waits for its next
// attempt, or that a person holds one.
func (p planner) waits(kind string) bool {
	return slices.ContainsFunc(p.s.Sagas, func(d Doc[saga.Record]) bool {
		return d.Value.Kind == kind && d.Value.Open() && (d.Value.Generation >= p.s.Desired.Value.Generation || p.s.HeldAt(d.Value) != "")
	})
}

func (p planner) planTraffic() Work {
	c := p.s.Catalog.Value
	if c.Latest == "" || p.trafficFailed() {
		return Work{}
	}
	latest := p.s.LatestAfter()
	parts, err := p.s.Parts(latest)
	if err != nil {
		return Work{NeedsOperator: err.Error()}
	}
	if latest == c.Latest && slices.Equal(parts, c.Traffic) && slices.Equal(p.s.Asks(latest).HostsOf(), c.Hosts) || p.waits(WorkTraffic) {
		return Work{}
	}
	return Work{Kind: WorkTraffic, Reason: fmt.Sprintf("generation %d wants other traffic or host names", p.s.Desired.Value.Generation)}
}

// Serving returns the revisions that the catalog refers to and that may run.
func (s *Snapshot) Serving() []Doc[Revision] {
	var out []Doc[Revision]
	for _, r := range s.Revisions {
		if s.Catalog.Value.Referenced(r.Value.Name) && !s.displaced(r.Value) {
			out = append(out, r)
		}
	}
	return out
}

func (p planner) planScale() Work {
	n := p.s.Stands().Instances
	for _, r := range p.s.Serving() {
		if gone := r.Value.OnGone(p.w); len(gone) > 0 && !p.waits(WorkScale) {
			return Work{Kind: WorkScale, Reason: fmt.Sprintf("host %s of slot %s is gone", gone[0].Host, gone[0].ID)}
		}
		if drains := r.Value.OnDraining(p.w); len(drains) > 0 && !p.waits(WorkScale) {
			return Work{Kind: WorkScale, Reason: fmt.Sprintf("slot %s leaves host %s: %s", drains[0].ID, drains[0].Host, p.w.Drains(drains[0].Host))}
		}
		if len(r.Value.Slots) != n && !p.waits(WorkScale) {
			return Work{Kind: WorkScale, Reason: fmt.Sprintf("%s has %d instances, wanted are %d", r.Value.Name, len(r.Value.Slots), n)}
		}
	}
	return Work{}
}

func (p planner) planRestart() Work {
	for _, r := range p.s.Serving() {
		if r.Value.Round < p.s.Desired.Value.Round && !p.waits(WorkRestart) {
			return Work{Kind: WorkRestart, Reason: fmt.Sprintf("a restart is asked for (round %d)", p.s.Desired.Value.Round)}
		}
	}
	return Work{}
}

// planObserve notes a generation that is met without anything to do.
func (p planner) planObserve() Work {
	c, d := p.s.Catalog.Value, p.s.Desired.Value
	if c.Latest == "" || c.ObservedGeneration >= d.Generation {
		return Work{}
	}
	latest := p.s.Revision(c.Latest)
	met := latest.Exists() && p.s.wants(latest.Value)
	if failed := p.s.failedGeneration(); failed > 0 {
		met = d.Generation > failed // later edits apply to the serving revision
	}
	if !met || p.anyOpen() {
		return Work{}
	}
	return Work{Kind: WorkObserve, Reason: fmt.Sprintf("generation %d is met", d.Generation)}
}

func (p planner) anyOpen() bool {
	return slices.ContainsFunc(p.s.Sagas, func(d Doc[saga.Record]) bool { return d.Value.Open() && d.Value.Kind != WorkCollect })
}
