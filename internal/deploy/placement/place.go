// Package placement decides which slots a revision has, and on which hosts. A [Goal] says what is wanted, [Place] turns it into
// slots, and each slot's [SlotState] names its next operation. The package uses no clock, I/O or goroutines.
package placement

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Goal says which slots a revision should have. goals.go has the goal for each use of a revision.
type Goal struct {
	// Count is the number of slots.
	Count int
	// Routed is set if the slots receive requests. One that is replaced then serves until its replacement is ready.
	Routed bool
	// AwaitRemaining makes surplus slots serve until all of the remaining ones are ready.
	AwaitRemaining bool
	// Predecessors are the slots that must exit before the revision starts. One new slot is put on a host of theirs, which
	// can then complete the handover without a leader. It is nil unless the handover is exclusive.
	Predecessors []service.Slot
	// DiskReserves is the set of hosts that may take slots although they are low on disk space, if no other host can.
	DiskReserves map[string]bool

	unwanted []Removal
}

// Removal is a slot that leaves its revision.
type Removal struct {
	service.Slot
	Cause RemovalCause
}

// RemovalCause is why a slot leaves. Its values are also labels of metrics.
type RemovalCause string

const (
	CauseSurplus   RemovalCause = "surplus"   // the count is lower
	CauseUnusable  RemovalCause = "unusable"  // it cannot stay, even if nothing can replace it
	CauseAbandoned RemovalCause = "abandoned" // it has failed to replace a slot that still serves
	CauseLost      RemovalCause = "lost"      // its host is lost
	CauseDraining  RemovalCause = "draining"  // its host is draining
	CauseFailing   RemovalCause = "failing"   // the program fails on its host, which is then avoided
	CauseUnfit     RemovalCause = "unfit"     // its host should not start another process
	CauseCrowded   RemovalCause = "crowded"   // its zone or host has more than its share
	CauseRenewed   RemovalCause = "renewed"   // it needs a new process
)

// destination says what replaces a slot. A slot stays if its destination has no room.
type destination int

const (
	toPredecessor destination = iota // the outgoing slot that it was to replace
	toAnyHost                        // if none has room, that is a shortage
	toBetterHost                     // another host, which the revision does not avoid
	toSameHost
)

// replacements lists the causes for which a slot is replaced, the most urgent first.
var replacements = []struct {
	cause RemovalCause
	to    destination
}{
	{CauseAbandoned, toPredecessor},
	{CauseLost, toAnyHost},
	{CauseDraining, toAnyHost},
	{CauseFailing, toBetterHost},
	{CauseUnfit, toBetterHost},
	{CauseCrowded, toBetterHost},
	{CauseRenewed, toSameHost},
}

// Without returns g with the slots unwanted. If a slot has several causes, the first that can be acted on applies.
func (g Goal) Without(cause RemovalCause, slots ...service.Slot) Goal {
	g.unwanted = slices.Clip(g.unwanted)
	for _, s := range slots {
		g.unwanted = append(g.unwanted, Removal{s, cause})
	}
	return g
}

// ReasonToMove says why the first unwanted slot must leave, or returns "" if none must.
func (g Goal) ReasonToMove(cs *service.ClusterState) string {
	if len(g.unwanted) == 0 {
		return ""
	}
	return g.unwanted[0].describe(cs)
}

// Result is a revision with the slots that come closest to a goal.
type Result struct {
	Revision service.Revision
	Added    []service.Slot
	Removed  []Removal
	// Shortage says why the goal is not met, if hosts lack room. It wraps [ErrNoHost] or [ErrNoCapacity].
	Shortage error
}

// Changed reports whether a slot was added or removed.
func (p Result) Changed() bool { return len(p.Added)+len(p.Removed) > 0 }

// RemovedFor returns the slots that were removed for one of the causes.
func (p Result) RemovedFor(causes ...RemovalCause) (slots []service.Slot) {
	for _, r := range p.Removed {
		if slices.Contains(causes, r.Cause) {
			slots = append(slots, r.Slot)
		}
	}
	return slots
}

// Interrupts reports whether working instances must exit before their replacements start, so that gateways must
// queue requests meanwhile.
func (p Result) Interrupts() bool {
	return p.Revision.Exclusive() && len(p.RemovedFor(CauseDraining, CauseUnfit, CauseRenewed)) > 0
}

// Describe says why the slots change. It names only the first one that leaves.
func (p Result) Describe(cs *service.ClusterState) string {
	if len(p.Removed) == 0 {
		return fmt.Sprintf("%s lacks %d instances", p.Revision.Name, len(p.Added))
	}
	return p.Removed[0].describe(cs)
}

func (r Removal) describe(cs *service.ClusterState) string {
	switch r.Cause {
	case CauseLost:
		return fmt.Sprintf("host %s, which ran instance %s, is lost", r.Host, r.ID)
	case CauseDraining:
		return fmt.Sprintf("instance %s must move off host %s (%s)", r.ID, r.Host, cs.DrainReason(r.Host))
	case CauseFailing:
		return fmt.Sprintf("%s keeps failing on host %s", r.ID, r.Host)
	case CauseAbandoned:
		return fmt.Sprintf("%s has failed on host %s, and %s still serves", r.ID, r.Host, r.Replaces)
	case CauseCrowded:
		return fmt.Sprintf("the instances are spread more evenly if %s moves off host %s", r.ID, r.Host)
	default:
		return fmt.Sprintf("instance %s on host %s is no longer needed", r.ID, r.Host)
	}
}

// Place returns the slots that r should have. It removes the surplus, replaces unwanted slots as far as hosts have room,
// and adds what is missing. Other slots never move.
func Place(r service.Revision, g Goal, cs *service.ClusterState) Result {
	if len(r.Slots) == g.Count && len(g.unwanted) == 0 {
		return Result{Revision: r}
	}
	p := place(r, g, cs)
	if errors.Is(p.Shortage, ErrNoCapacity) && len(g.DiskReserves) > 0 {
		if lastResort := place(r, g, withDiskReserves(cs, g.DiskReserves)); lastResort.Shortage == nil {
			return lastResort
		}
	}
	return p
}

func place(r service.Revision, g Goal, cs *service.ClusterState) Result {
	p := placing{Result: Result{Revision: r}, goal: g, cluster: cs}
	p.remove(CauseUnusable, p.unwanted(CauseUnusable))
	p.shrink()
	for _, rule := range replacements {
		p.replace(rule.cause, rule.to)
	}
	p.grow()
	if g.Predecessors != nil && p.Revision.NextIndex > r.NextIndex {
		p.joinPredecessor()
	}
	p.Added = service.SlotsExcept(p.Revision.Slots, slices.Concat(r.Slots, r.Leaving))
	return p.Result
}

// placing is a placement in the making.
type placing struct {
	Result
	goal    Goal
	cluster *service.ClusterState
}

// unwanted returns the current slots that the goal rejects for the cause.
func (p *placing) unwanted(cause RemovalCause) []service.Slot {
	set := service.SlotSet{}
	for _, r := range p.goal.unwanted {
		if r.Cause == cause {
			set[r.ID] = r.Host
		}
	}
	if len(set) == 0 {
		return nil
	}
	return list.Filter(p.Revision.Slots, func(s service.Slot) bool { return set.Has(s.ID, s.Host) })
}

// keepsServing reports whether a slot that is removed for the cause becomes [SlotOutgoing].
func (p *placing) keepsServing(s service.Slot, cause RemovalCause) bool {
	switch cause {
	case CauseSurplus:
		return p.goal.AwaitRemaining
	case CauseUnusable, CauseAbandoned:
		return false
	case CauseFailing:
		return p.goal.Routed && mayServe(new(p.Revision.In(p.cluster)), s)
	}
	return p.goal.Routed
}

func (p *placing) remove(cause RemovalCause, slots []service.Slot) {
	serving := list.Filter(slots, func(s service.Slot) bool { return p.keepsServing(s, cause) })
	p.Revision = Evict(p.Revision, slots).Withdraw(slots).ServeUntilStopped(serving)
	for _, s := range slots {
		p.Removed = append(p.Removed, Removal{s, cause})
	}
}

// shrink removes the surplus, beginning with the slots that would otherwise need a replacement.
func (p *placing) shrink() {
	surplus := func() int { return max(len(p.Revision.Slots)-p.goal.Count, 0) }
	for _, cause := range []RemovalCause{CauseLost, CauseDraining} {
		slots := p.unwanted(cause)
		p.remove(cause, slots[:min(len(slots), surplus())])
	}
	if surplus() > 0 {
		shrunk := ShrinkUnhealthyFirst(p.Revision, p.goal.Count, p.cluster)
		p.remove(CauseSurplus, shrunk.Leaving[len(p.Revision.Leaving):])
	}
}

func (p *placing) replace(cause RemovalCause, to destination) {
	slots := p.unwanted(cause)
	if len(slots) == 0 {
		return
	}
	r := &p.Revision
	r.Slots = slices.Clone(r.Slots)
	switch to {
	case toPredecessor:
		slots = list.Filter(slots, p.takeBackPredecessor)
	case toSameHost:
		for _, s := range slots {
			p.addReplacement(s, cause, s.Host, s.Zone)
		}
	default:
		slots = p.replaceElsewhere(slots, cause, to)
	}
	p.remove(cause, slots)
	switch {
	case cause == CauseFailing:
		p.rememberFailures(slots)
	case cause == CauseDraining && r.Exclusive():
		r.DrainedFrom = HostsOf(slots)
	}
}

// takeBackPredecessor makes the outgoing slot that s replaces a current one again, and reports whether there is one.
func (p *placing) takeBackPredecessor(s service.Slot) bool {
	predecessor, found := predecessor(p.Revision, s)
	if found {
		p.Revision = TakeBack(p.Revision, predecessor)
	}
	return found
}

// replaceElsewhere adds a replacement for as many of the slots as it can, and returns those slots.
func (p *placing) replaceElsewhere(slots []service.Slot, cause RemovalCause, to destination) []service.Slot {
	hosts := newPlacer(Evict(p.Revision, slots), p.cluster)
	for i, s := range slots {
		h, err := hosts.next()
		if err != nil && to == toAnyHost {
			p.Shortage = fmt.Errorf("cannot place an instance of %s: %w", p.Revision.Name, err)
		}
		noBetter := h.Name == s.Host || hosts.filter.avoids(h.Name) || hosts.filter.lacksRuntime(h.Name)
		if err != nil || to == toBetterHost && noBetter {
			return slots[:i]
		}
		p.addReplacement(s, cause, h.Name, h.Zone)
	}
	return slots
}

func (p *placing) addReplacement(s service.Slot, cause RemovalCause, host, zone string) {
	replaces := s.Replaces // the slot that waited for s now waits for its replacement
	if p.keepsServing(s, cause) {
		replaces = s.ID
	}
	addSlot(&p.Revision, service.Slot{Host: host, Zone: zone, Replaces: replaces})
}

// rememberFailures adds the hosts of the failed slots to [service.Revision.FailedHosts], and drops the expired ones.
func (p *placing) rememberFailures(failed []service.Slot) {
	r, cs := &p.Revision, p.cluster
	hosts := map[string]time.Time{}
	maps.Copy(hosts, r.FailedHosts)
	maps.DeleteFunc(hosts, func(_ string, at time.Time) bool { return cs.Now.Sub(at) >= service.FailureMemory })
	for _, s := range failed {
		if !cs.Failures.OnlySuspects(*r, s.Host) {
			hosts[s.Host] = cs.Now
		}
	}
	r.FailedHosts = hosts
}

func (p *placing) grow() {
	var err error
	p.Revision, err = Grow(p.Revision, p.goal.Count, p.cluster)
	if p.Shortage == nil {
		p.Shortage = err
	}
}

// joinPredecessor moves the last new slot to the host of a predecessor, unless a slot is on such a host already. It
// leaves out hosts on which the revision fails, and evacuated zones.
func (p *placing) joinPredecessor() {
	r, cs := &p.Revision, p.cluster
	predecessors := slices.Concat(r.Leaving, p.goal.Predecessors)
	_, hosts := countSlots(predecessors)
	if p.Shortage != nil || slices.ContainsFunc(r.Slots, func(s service.Slot) bool { return hosts[s.Host] > 0 }) {
		return
	}
	last := &r.Slots[len(r.Slots)-1]
	f := newHostFilter(Evict(*r, []service.Slot{*last}), cs)
	worstPenalty := max(f.penalty(last.Host), maxMinorPenalty)
	for _, old := range predecessors {
		h := cs.Hosts[old.Host]
		if h.Reachable() && f.rejection(old.Host, 0) == "" && f.penalty(old.Host) <= worstPenalty {
			last.Host, last.Zone = old.Host, h.Zone
			return
		}
	}
}

// predecessor returns the leaving slot that serves until s is ready, if any.
func predecessor(r service.Revision, s service.Slot) (service.Slot, bool) {
	if s.Replaces == "" || !slices.Contains(r.AwaitingReplacement, s.Replaces) {
		return service.Slot{}, false
	}
	return list.Find(r.Leaving, func(old service.Slot) bool { return old.ID == s.Replaces })
}

// TakeBack returns r with the leaving slot that has the ID and host of s as a current slot again.
func TakeBack(r service.Revision, s service.Slot) service.Revision {
	kept := list.Filter(r.Leaving, func(old service.Slot) bool { return old.ID == s.ID && old.Host == s.Host })
	r.Slots = slices.Concat(r.Slots, kept)
	return r.RemoveLeaving(kept)
}

// withDiskReserves returns cs with placement allowed on the hosts although they are low on disk space.
func withDiskReserves(cs *service.ClusterState, hosts map[string]bool) *service.ClusterState {
	next := *cs
	next.Hosts = maps.Clone(cs.Hosts)
	for name, h := range next.Hosts {
		if hosts[name] {
			h.UnschedulableReason = ""
			next.Hosts[name] = h
		}
	}
	return &next
}

// HostsOf returns the distinct hosts of the slots, in their order.
func HostsOf(slots []service.Slot) (hosts []string) {
	seen := map[string]bool{}
	for _, s := range slots {
		if !seen[s.Host] {
			seen[s.Host] = true
			hosts = append(hosts, s.Host)
		}
	}
	return hosts
}
