package service

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// displaced reports whether r must stay stopped because another revision has the traffic and one of
// the two forbids running alongside other revisions.
func (s *Snapshot) displaced(r Revision) bool {
	primary := Primary(s.Catalog.Value.Traffic)
	return primary != "" && primary != r.Name && (r.Exclusive() || s.Revision(primary).Value.Exclusive())
}

// Predecessors returns the service's processes that are not current instances of r. If revisions must
// not overlap, these have to exit before r starts. Processes on retired hosts are assumed to have
// exited.
func (r Revision) Predecessors(w *World) []fleet.Instance {
	return slices.DeleteFunc(slices.Clone(w.ByService[r.Service]), func(i fleet.Instance) bool {
		current := r.Owns(i) && slices.ContainsFunc(r.Slots, func(s Slot) bool {
			return s.ID == i.Slot && s.Host == i.Host
		})
		return current || i.State == fleet.InstanceExited || w.IsRetired(i.Host)
	})
}

// exclusiveStrayAfter is how long an unassigned process may run in a service that forbids overlap.
// The delay lets the host report that the process is already stopping, because a second stop command
// would override its drain timeout.
const exclusiveStrayAfter = 2 * time.Second

// strayDelay returns how long the unassigned process i may keep running before it is stopped.
func (f strayFinder) strayDelay(i fleet.Instance) time.Duration {
	switch primary := f.s.Revision(Primary(f.s.Catalog.Value.Traffic)).Value; {
	case f.s.startBlocked(primary, f.w):
		return 0 // requests are queued until the strays have stopped
	case primary.Exclusive() && i.State != fleet.InstanceDraining:
		return exclusiveStrayAfter
	}
	return StrayAfter
}

// ReplaceSlots marks each instance in old to be stopped, and places a new one on the same host.
func (r Revision) ReplaceSlots(old []Slot) Revision {
	r.Leaving, r.Slots = slices.Concat(r.Leaving, old), slices.Clone(r.Slots)
	for i, s := range r.Slots {
		if slices.Contains(old, s) {
			r.Slots[i].ID = fleet.SlotID(r.Name, r.NextIndex)
			r.NextIndex++
		}
	}
	return r
}

// CheckExclusive rejects a deploy that must stop the old revisions before it starts the new one, if
// traffic or a tag is still pinned to one of them.
func (d Desired) CheckExclusive(c Catalog, revs []Revision) error {
	primary, _ := findRevision(revs, Primary(c.Traffic))
	if !d.rolloutPending(c, revs) || d.Template.Handover != HandoverExclusive && !primary.Exclusive() {
		return nil
	}
	for _, t := range d.Traffic {
		r, pinned := findRevision(revs, t.Revision)
		rollback := d.pinnedTo(r.Name) && r.Force == d.Force && r.Template.equal(d.Template)
		if pinned && !rollback && (t.Percent > 0 || t.Tag != "") {
			return naming.Invalidf("run `"+d.UnpinCommand()+"`, then deploy again without pinning traffic",
				"traffic is pinned to %s, which an exclusive handover must stop; nothing was changed",
				r.Name)
		}
	}
	return nil
}

// UnpinCommand returns the command that makes all traffic and tags follow the latest revision.
func (d Desired) UnpinCommand() string {
	command := fmt.Sprintf("fairlead traffic %s %s=100", d.Service, LatestRevision)
	for _, t := range d.Traffic {
		if t.Revision != "" && t.Tag != "" {
			command += fmt.Sprintf(" --tag %s=%s", t.Tag, LatestRevision)
		}
	}
	return command
}

// planLostExclusive asks for an operator if an instance that must not overlap with its replacement
// may still be running on an unreachable or revoked host.
func (p planner) planLostExclusive() Work {
	r := p.s.Revision(Primary(p.s.Catalog.Value.Traffic)).Value
	if !r.Exclusive() {
		return Work{}
	}
	for _, slot := range slices.Concat(r.Slots, r.Leaving) {
		if p.w.Revoked[slot.Host] && !p.w.IsRetired(slot.Host) {
			return Work{NeedsOperator: fmt.Sprintf(
				"the exclusive instance %s may still run, so it is not replaced: %s",
				slot.ID, RevokedHostAdvice(slot.Host))}
		}
		if p.w.Expired[slot.Host] && !p.w.IsRetired(slot.Host) {
			return Work{NeedsOperator: fmt.Sprintf(
				"host %s is unreachable and may still run the exclusive instance %s, so it is not "+
					"replaced. Restore the host, or shut it down and run `fairlead hosts retire %[1]s`",
				slot.Host, slot.ID)}
		}
	}
	return Work{}
}

// EffectQueueUntil is a key in saga.Record.Effects. It is set when gateways must queue requests while
// the old instances stop. Its value is the deadline for that stop, in RFC 3339 format.
const EffectQueueUntil = "queue until"

// Process is an instance labeled with its revision.
type Process struct {
	fleet.Instance
	// RevisionLabel is the revision's name, with a suffix if the name has since been reused.
	RevisionLabel string
}

// OtherProcesses returns the processes that may be running and do not belong to the named revision.
// Processes on retired hosts are assumed to have exited.
func (s *Snapshot) OtherProcesses(name string, w *World) []Process {
	var out []Process
	for _, i := range w.ByService[s.Service] {
		if w.IsRetired(i.Host) || i.State == fleet.InstanceExited {
			continue
		}
		label := i.Revision
		if r := s.Revision(label); r.Exists() && !r.Value.Owns(i) {
			label += " (an older revision with the same name)" // will be stopped as a stray
		}
		if label != name {
			out = append(out, Process{i, label})
		}
	}
	return out
}
