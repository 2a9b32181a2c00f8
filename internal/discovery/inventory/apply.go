package inventory

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// apply applies the changes in a scope's listing.
func (inv *Inventory) apply(u update) {
	sc := inv.scope(u.scope)
	defer inv.dropIfEmpty(sc)
	if u.listing == nil {
		for _, x := range sc.instances {
			inv.modify(x, markGone)
		}
		return
	}
	sc.serial = u.listing.Serial
	listed := map[*registry.Instance]bool{}
	for _, i := range u.changed {
		if x := inv.applyListed(sc, i, u.listing); u.whole {
			listed[x] = true
		}
	}
	var omitted []*registry.Instance
	if u.whole {
		omitted = slices.DeleteFunc(slices.Clone(sc.instances), func(x *registry.Instance) bool { return listed[x] })
	}
	for _, i := range u.omitted {
		if x := inv.cfg.Eval.Health(i.Service).Find(i.ID); x != nil && scopeOf(x) == sc.scopeID {
			omitted = append(omitted, x)
		}
	}
	for _, x := range omitted {
		inv.edit(x, func(n *note) { n.unlisted = true })
		inv.cfg.Ingest.StopSelfReports(x.NumericID)
	}
	if len(omitted) > 0 {
		inv.removeUnlisted(sc, u.listing)
	}
}

func markGone(x *registry.Instance) { x.Gone = true }

func (inv *Inventory) dropIfEmpty(sc *scope) {
	if len(sc.instances) == 0 {
		delete(inv.scopes, sc.scopeID)
	}
}

// admit returns the record that a scope may replace with a report of x, which is nil if x is new. ok is false if
// it may not: a scope may update the instances that it registered, and add new running ones.
func (inv *Inventory) admit(sc *scope, x *registry.Instance) (old *registry.Instance, ok bool) {
	x.Source, x.Scope = sc.source, sc.name
	if old = inv.cfg.Eval.Health(x.Service).Find(x.ID); old == nil {
		return nil, !x.Gone
	}
	x.NumericID = old.NumericID
	return old, scopeOf(old) == sc.scopeID
}

// putReported stores an instance that admit has accepted, with the changes that discovery makes to reports.
func (inv *Inventory) putReported(sc *scope, x registry.Instance) *registry.Instance {
	withheld := !x.Terminating && inv.withholds(sc, &x)
	inv.edit(&x, func(n *note) { n.withheld = withheld })
	x.Terminating = x.Terminating || withheld
	return inv.put(sc, withGroup(x, inv.cfg.Owner.Declarations()))
}

// applyListed applies one element of a listing. It returns the instance's record, or nil if it was refused.
func (inv *Inventory) applyListed(sc *scope, i source.Instance, l *source.Listing) *registry.Instance {
	x := i.Instance
	old, ok := inv.admit(sc, &x)
	if !ok {
		if old != nil {
			sc.conflict.Store(true)
		}
		return nil
	}
	inv.edit(&x, func(n *note) {
		n.awaitingReport, n.unlisted, n.missingSince, n.missingSerial = false, false, 0, 0
		if old == nil && sc.traits.Deployed && slices.Contains(inv.cfg.Deployments.StoppingSlots(x.Service), x.Slot) {
			n.stopPlannedAt, n.evicted = inv.cfg.Eval.Now()+1, true // a stop command may already be in flight
		}
	})
	if x.Gone {
		inv.modify(old, func(x *registry.Instance) { x.Gone, x.Listening = true, false })
		return old
	}
	if old != nil && !l.ReadinessCurrent {
		x.Distrusted, x.Overruled = old.Distrusted, old.Overruled
	}
	record := inv.putReported(sc, x)
	if l.ReadinessCurrent {
		inv.setReadiness(record, i.Readiness, &sc.heartbeat)
	}
	return record
}

// applyEvent adds or changes one instance, or marks it as gone.
func (inv *Inventory) applyEvent(from *Scope, e source.Event) {
	sc, x := inv.scope(from), e.Instance.Instance
	defer inv.dropIfEmpty(sc)
	old, ok := inv.admit(sc, &x)
	if !ok {
		return
	}
	inv.edit(&x, func(n *note) {
		if n.unlisted = n.unlisted || x.Gone; old == nil && sc.traits.LeaseBased {
			n.renewedAt = inv.cfg.Eval.Now()
		}
	})
	if inv.putReported(sc, x); e.Verified || e.Terminating && !sc.traits.Deployed {
		inv.cfg.Eval.ConfirmRemoval(x.Service)
	}
}

// massRemovalPermille is the share of a service's instances in a scope, in thousandths, above which an
// unexpected disappearance needs confirmation. It matches the fraction guard's default.
const massRemovalPermille = 500

// removeUnlisted marks the instances that a scope's listing omits as gone. If most of a service's instances there
// vanish unexpectedly, another listing must confirm it, or a watched listing must stay so for source.ConfirmTicks.
func (inv *Inventory) removeUnlisted(sc *scope, l *source.Listing) {
	var missing, gone []*registry.Instance
	running, unexplained := map[string]int{}, map[string]int{} // by service
	for _, x := range sc.instances {
		if x.Gone {
			continue
		}
		switch running[x.Service]++; {
		case !inv.noteOf(x).unlisted:
		case x.Terminating || sc.traits.Deployed && inv.noteOf(x).awaitingReport || l.ExitExpected != nil && l.ExitExpected(*x):
			gone = append(gone, x)
		default:
			missing = append(missing, x)
			unexplained[x.Service]++
		}
	}
	now, deferredBefore := inv.cfg.Eval.Now()+1, inv.deferredRemovals
	for _, x := range missing {
		switch n := inv.notes[x.NumericID]; {
		case unexplained[x.Service]*1000 <= massRemovalPermille*running[x.Service],
			n.missingSince != 0 && (n.missingSerial != sc.serial || l.Watching && now-n.missingSince >= source.ConfirmTicks):
			gone = append(gone, x)
		case n.missingSince == 0:
			n.missingSince, n.missingSerial = now, sc.serial
			inv.deferredRemovals++
			inv.cfg.Log.Warn("instance is no longer reported; keeping it until a second check confirms that it is gone",
				"source", sc.source, "scope", sc.name, "service", x.Service, "instance", x.ID)
		}
	}
	if inv.deferredRemovals > deferredBefore && l.Confirm != nil {
		l.Confirm()
	}
	for _, x := range gone {
		inv.modify(x, markGone)
	}
	// An intended or confirmed removal may empty the view. Clients would otherwise keep its last endpoints, and send
	// traffic to addresses that were given up.
	for i := 0; i < len(gone) && !sc.traits.Deployed; i++ {
		inv.cfg.Eval.ConfirmRemoval(gone[i].Service)
	}
}

// PendingRemovals counts a service's instances that their source has stopped reporting. They stay
// registered until a second check confirms that they are gone.
type PendingRemovals struct {
	Missing, Total int      // Total counts all of the service's running instances
	Scopes         []string // where they are missing, such as "host h1"; sorted
}

// PendingRemovals counts, by service, the instances that are missing but not confirmed as gone.
func (inv *Inventory) PendingRemovals() map[string]PendingRemovals {
	out := map[string]PendingRemovals{}
	for id, n := range inv.notes {
		if n.missingSince != 0 {
			x := inv.cfg.Eval.Instance(id)
			h := out[x.Service]
			out[x.Service] = PendingRemovals{Missing: h.Missing + 1, Scopes: append(h.Scopes, string(x.Source)+" "+x.Scope)}
		}
	}
	for name, h := range out {
		for x := range inv.cfg.Eval.Health(name).Records {
			if !x.Gone {
				h.Total++
			}
		}
		slices.Sort(h.Scopes)
		h.Scopes = slices.Compact(h.Scopes)
		out[name] = h
	}
	return out
}

// DeferredRemovals returns how often this leader kept a missing instance to await a second check.
func (inv *Inventory) DeferredRemovals() uint64 { return inv.deferredRemovals }

// Readiness returns the details of an instance's latest readiness report.
func (inv *Inventory) Readiness(x *registry.Instance) source.Readiness {
	return *cmp.Or(inv.noteOf(x).readiness, &source.Readiness{})
}

// setReadiness submits an instance's readiness as evidence. heartbeat, which may be nil, repeats it.
func (inv *Inventory) setReadiness(x *registry.Instance, r source.Readiness, heartbeat *evidence.Heartbeat) {
	self := eligibility.SelfReport{
		Ready:    !r.State.Unready() && !r.SelfReport.Unready,
		Draining: r.State == fleet.InstanceDraining || r.SelfReport.Draining,
	}
	if len(r.SelfReport.Dependencies) > 0 { // only those that the health contract declares count
		for k, declared := range inv.cfg.Owner.Contract(x.Service).Dependencies {
			self.Dependencies = append(self.Dependencies, 0)
			for _, d := range r.SelfReport.Dependencies {
				if d.Name == declared.Name {
					self.Dependencies[k] = eligibility.Permille(min(max(d.Degraded, 0), 1000))
				}
			}
		}
	}
	if x.EverReady && (!self.Ready || self.Draining) {
		inv.cfg.Owner.Unready(x.NumericID)
	}
	inv.cfg.Ingest.AddSelfReport(x.NumericID, self, heartbeat)
	degraded := slices.ContainsFunc(self.Dependencies, func(p eligibility.Permille) bool { return p > 0 })
	if inv.cfg.Eval.SetReportedReady(x.NumericID, self.Ready && !self.Draining && !degraded) {
		inv.cfg.Owner.PublishNow()
	}
	inv.edit(x, func(n *note) {
		if n.readiness, n.standing = nil, false; r.Detail != "" && r.State.Unready() || len(r.SelfReport.Dependencies) > 0 {
			n.readiness, n.standing = new(r), heartbeat != nil
		}
		if n.renewedAt != 0 {
			n.renewedAt = inv.cfg.Eval.Now()
		}
	})
}

// ApplyContract interprets an instance's readiness again, after its health contract has changed.
func (inv *Inventory) ApplyContract(x *registry.Instance) {
	if n := inv.noteOf(x); n.standing && !n.unlisted && !x.Gone {
		inv.setReadiness(x, *n.readiness, &inv.scopes[scopeOf(x)].heartbeat)
	}
}
