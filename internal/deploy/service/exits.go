package service

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// ExitEventInterval is the minimum time between history events about one instance's crashes.
const ExitEventInterval = time.Minute

// SlotExit summarizes the unexpected process exits in one slot of a serving revision.
type SlotExit struct {
	Slot       Slot
	Revision   Revision
	New        int    // exits since the last event
	Total      int    // exits since the last requested restart
	LastStatus string // description of the most recent exit
	LastReason fleet.ExitReason
}

// Text returns the event message.
func (e SlotExit) Text() string {
	verb := "exited unexpectedly"
	if e.LastReason != "" {
		verb = "was terminated"
	}
	text := fmt.Sprintf("instance %s on host %s %s", e.Slot.ID, e.Slot.Host, verb)
	if e.LastStatus != "" {
		text += ": " + e.LastStatus
	}
	if e.New > 1 {
		text += fmt.Sprintf(" (%d exits since the last event)", e.New)
	}
	return text
}

// UnrecordedExits returns the unexpected process exits that should now be added to the event history.
// It covers only deployed revisions, because a deploy in progress reports its own exits.
func (s *Snapshot) UnrecordedExits(cs *ClusterState) []SlotExit {
	var out []SlotExit
	for _, r := range s.ActiveRevisions() {
		for _, slot := range r.Value.Slots {
			i, all, ok := latestProcess(r.Value.Processes(slot.ID, cs), slot.Host)
			if !ok || all == 0 && i.RestartGeneration == 0 {
				continue
			}
			if n := cs.ExitsToRecord(SlotKey(slot.ID, r.Value.UID), all); n > 0 {
				out = append(out, SlotExit{Slot: slot, Revision: r.Value, New: n, Total: all, LastStatus: lastExitText(i), LastReason: i.ExitReason})
			}
		}
	}
	return out
}

// latestProcess returns the newest of a slot's processes on host, and the number of unexpected exits
// since the last requested restart.
func latestProcess(list []fleet.Instance, host string) (last fleet.Instance, exits int, ok bool) {
	for _, i := range list {
		if i.Host != host || ok && cmp.Or(cmp.Compare(i.RestartGeneration, last.RestartGeneration), cmp.Compare(i.Restarts, last.Restarts)) < 0 {
			continue
		}
		last, ok = i, true
	}
	exits = last.Restarts
	if last.State == fleet.InstanceExited && !last.Displaced() {
		exits++
	}
	return last, exits, ok
}

// SlotExits returns a slot's unexpected exits since the last requested restart, how long its current process has
// been live, and a description of the last exit. Launches that failed because of the host are not exits.
func (r RunningRevision) SlotExits(slot Slot) (exits int, liveFor time.Duration, last string) {
	i, exits, _ := latestProcess(r.Processes(slot.ID, r.cluster), slot.Host)
	if exits -= i.FailedLaunches; i.HostError {
		exits--
	}
	return exits, r.cluster.LiveFor(i), lastExitText(i)
}

func lastExitText(i fleet.Instance) string {
	if i.State == fleet.InstanceExited {
		return ExitText(cmp.Or(i.Detail, i.ExitStatus), i.LastLines)
	}
	return i.PreviousExit
}

// planExitEvents plans to add unexpected process exits to the service's event history.
// Some instance of a large service is always exiting, so its exits are collected for a while.
func (p planner) planExitEvents() Work {
	instances := p.cluster.InstancesOf(p.snapshot.Service)
	period := min(time.Duration(len(instances)/10)*10*time.Second, ExitEventInterval)
	if p.cluster.RecentExitEvents(p.snapshot.Service, period) {
		return Work{}
	}
	if !slices.ContainsFunc(instances, func(i fleet.Instance) bool { return i.Restarts > 0 || i.State == fleet.InstanceExited }) {
		return Work{} // fast path
	}
	if exits := p.snapshot.UnrecordedExits(p.cluster); len(exits) > 0 {
		return Work{Kind: WorkRecordExits, Revision: exits[0].Revision.Name, Reason: exits[0].Text()}
	}
	return Work{}
}
