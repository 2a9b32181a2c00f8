package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// A revision is in a crash loop if it has had minCrashes exits, and a third of its instances have had two. The loop
// has ended once they have all been live for stableAfter.
const minCrashes, stableAfter = 3, 20 * time.Second

// exitsOnOneHost is how often an instance may exit while only its host is suspected. It is normally moved sooner.
const exitsOnOneHost = 7

// crashCount summarizes the state of a revision's instances, and their unexpected exits during a rollout.
type crashCount struct {
	revision     string
	slots, exits int
	repeated     int           // slots with at least two exits
	unreported   int           // slots on hosts that a new leader has yet to hear from
	young        int           // slots whose process is within the warm-up
	healthy      int           // slots whose process is live and healthy
	shortestLife time.Duration // of the current processes in slots that had an exit
	last         string        // describes one of the exits
	hostError    string        // describes a launch that failed because of a host
	dead         bool          // see [isDead]
	down         bool          // see [isDown]
	hostSuspect  bool          // see [release.suspectsHost]
	looped       bool          // this leader has seen it in a crash loop
	// incomplete is set if it was moved or stopped during a crash loop, and is not stable yet. Exits are counted by
	// slot, so some are missing.
	incomplete bool
}

func (c crashCount) looping() bool {
	widespread := c.exits >= minCrashes && 3*c.repeated >= c.slots
	return widespread && c.recovering(stableAfter) && !c.hostSuspect
}

func (c crashCount) allHealthy() bool { return c.slots > 0 && c.healthy == c.slots }

// stable reports whether no instance has exited recently, even in a former slot.
func (c crashCount) stable() bool {
	return !c.recovering(stableAfter) && !c.incomplete && c.unreported == 0
}

// recovering reports whether an instance has exited within about the given period.
func (c crashCount) recovering(period time.Duration) bool {
	return c.exits > 0 && c.shortestLife < period
}

// crashes returns the count for the named revision. Call it regularly.
func (r *release) crashes(revision string) crashCount {
	c, ok := r.counted[revision]
	if !ok {
		rev := r.revision(revision)
		c = r.withCrashHistory(rev, r.excuseExits(r.countExits(rev)))
		r.counted[revision] = c
	}
	return c
}

func (r *release) countExits(rev service.Revision) crashCount {
	c := crashCount{revision: rev.Name, slots: len(rev.Slots), dead: isDead(rev, r.cs), down: isDown(r.s, rev, r.cs)}
	failedLaunch := func(i fleet.Instance) bool { return i.HostError || i.FailedLaunches > 0 }
	for _, slot := range rev.Slots {
		exits, liveFor, last := rev.In(r.cs).SlotExits(slot)
		exits -= r.ExitsBefore[slot.ID]
		if slotHealth(rev, slot, r.cs) == service.InstanceHealthy {
			c.healthy++
		}
		if r.cs.AwaitsHost(slot.Host) {
			c.unreported++
		}
		if slices.ContainsFunc(rev.Processes(slot, r.cs), failedLaunch) {
			c.hostError = fmt.Sprintf("Host %s could not launch %s: %s", slot.Host, slot.ID, last)
		}
		if liveFor < r.Strategy.WarmUp {
			c.young++
		}
		if exits <= 0 {
			continue
		}
		if c.exits == 0 || liveFor < c.shortestLife {
			c.shortestLife = liveFor
		}
		c.exits, c.last = c.exits+exits, cmp.Or(c.last, last)
		if exits >= 2 {
			c.repeated++
		}
	}
	c.hostSuspect = c.exits > 0 && r.suspectsHost(rev)
	return c
}

func (r *release) withCrashHistory(rev service.Revision, c crashCount) crashCount {
	loopedAgo, looped := r.observer.Since(r.service, rev.Name+" crash loop", c.looping() || c.dead)
	changedAgo := r.timer(rev.Name+" slots", rev.UID, rev.NextIndex, len(rev.Slots))
	c.looped = looped
	if looped && max(loopedAgo, changedAgo) < restartTime {
		c.incomplete = len(rev.Slots) == 0 || slices.ContainsFunc(rev.Slots, func(s service.Slot) bool {
			_, liveFor, _ := rev.In(r.cs).SlotExits(s)
			return liveFor < stableAfter
		})
	}
	return c
}

// suspectsHost reports whether rev's instances exit only on one host, soon after they start, while they run
// on another. Moving them shows whether the host or the revision is at fault. If they cannot move, the suspicion
// ends, unless they are only replacements for instances that still work.
func (r *release) suspectsHost(rev service.Revision) bool {
	failing, working := map[string]bool{}, map[string]bool{}
	stuck, stable := false, 0
	for host := range rev.FailedHosts {
		failing[host] = true
	}
	for _, slot := range rev.Slots {
		exits, liveFor, _ := rev.In(r.cs).SlotExits(slot)
		exits -= r.ExitsBefore[slot.ID]
		early := slices.ContainsFunc(rev.Processes(slot, r.cs), func(i fleet.Instance) bool { return i.EarlyExits > 0 })
		switch {
		case exits > 0 && !early:
			return false
		case exits > 0:
			failing[slot.Host] = true
			stuck = stuck || exits >= exitsOnOneHost
		case liveFor > 0:
			working[slot.Host] = true
			stable++
		}
	}
	maps.DeleteFunc(working, func(host string, _ bool) bool { return failing[host] })
	if stuck && stable < r.s.Scaling().InstanceCount(rev) {
		return false
	}
	return len(failing) == 1 && len(working) > 0
}

// exitsBySlot returns the unexpected exits so far of the slots of the revision and its fallbacks, omitting zeros.
func (r *release) exitsBySlot() map[string]int {
	out := map[string]int{}
	for _, name := range append([]string{r.Revision, r.Baseline}, r.working...) {
		rev := r.revision(name)
		for _, slot := range rev.Slots {
			if exits, _, _ := rev.In(r.cs).SlotExits(slot); exits > 0 {
				out[slot.ID] = exits
			}
		}
	}
	return out
}
