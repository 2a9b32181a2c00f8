package service

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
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
	// RestartGeneration is the requested restart from which Total counts.
	RestartGeneration int32
	// LiveSince is when the slot's current process became live, or the present if it is not.
	LiveSince time.Time
}

// ReasonInstancesExited is the event that counts the exits for which a batch had no room.
const ReasonInstancesExited alert.Reason = "InstancesExited"

// Details returns the details of the event.
func (e SlotExit) Details() map[string]string {
	return map[string]string{
		"slot": e.Slot.ID, "host": e.Slot.Host, "exits": strconv.Itoa(e.Total), "restart_generation": fmt.Sprint(e.RestartGeneration),
	}
}

// NotIn returns how many of the exits the service's events, oldest first, do not cover.
func (e SlotExit) NotIn(events []alert.Event) int {
	own := e.Details()
	for i, event := range slices.Backward(events) {
		if d := event.Details; d["slot"] == own["slot"] && d["restart_generation"] == own["restart_generation"] {
			recorded, _ := strconv.Atoi(d["exits"])
			if recorded > e.Total { // the host has lost its count
				break
			}
			return e.Total - recorded
		}
		trimmed := i == 0 && len(events) >= MaxEvents
		if (trimmed || event.Reason == ReasonInstancesExited) && e.LiveSince.Before(event.At) {
			return 0
		}
	}
	return e.Total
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
			i, all, ok := latestProcess(r.Value.Processes(slot, cs))
			if !ok || all == 0 && i.RestartGeneration == 0 {
				continue
			}
			if n := cs.ExitsToRecord(SlotKey(slot.ID, r.Value.UID), all); n > 0 {
				out = append(out, SlotExit{
					Slot: slot, Revision: r.Value, New: n, Total: all, LastStatus: lastExitText(i), LastReason: i.ExitReason,
					RestartGeneration: i.RestartGeneration, LiveSince: cs.Now.Add(-cs.LiveFor(i)),
				})
			}
		}
	}
	return out
}

// latestProcess returns the newest of a slot's processes, and the number of unexpected exits
// since the last requested restart.
func latestProcess(list []fleet.Instance) (last fleet.Instance, exits int, ok bool) {
	for _, i := range list {
		if ok && cmp.Or(cmp.Compare(i.RestartGeneration, last.RestartGeneration), cmp.Compare(i.Restarts, last.Restarts)) < 0 {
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
	i, exits, _ := latestProcess(r.Processes(slot, r.Cluster))
	if exits -= i.FailedLaunches; i.HostError {
		exits--
	}
	return exits, r.Cluster.LiveFor(i), lastExitText(i)
}

func lastExitText(i fleet.Instance) string {
	if i.State == fleet.InstanceExited {
		return workload.ExitText(cmp.Or(i.Detail, i.ExitStatus), i.LastLines)
	}
	return i.PreviousExit
}
