package logs

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// maxRecent limits the ended instances that a query shows if it does not ask for history.
const maxRecent = 16

// selector decides which of the logs that have a workload's name belong to the answer to a query.
type selector struct{ workload.LogQuery }

// owns reports whether a log is the queried workload's, and not that of a deleted one with the same name.
func (q selector) owns(l *Log, running bool) bool {
	identified := q.WorkloadUID != "" && l.WorkloadUID != ""
	switch {
	case slices.Contains(q.RevisionUIDs, l.RevisionUID):
		return true
	case identified:
		return l.WorkloadUID == q.WorkloadUID && (running || q.ReadsHistory())
	default: // after a restore, a run can have the name of one that is still running
		return running && !l.IsTask
	}
}

// names reports whether a log has the revision, task and instance that the query names, if any.
func (q selector) names(l *Log) bool {
	switch {
	case q.Revision != "" && q.Revision != l.Revision:
		return false
	case q.Task != nil && (!l.IsTask || int(*q.Task) != l.Task):
		return false
	case q.Instance == "":
		return true
	case q.Previous:
		return slotOf(l.ID) == slotOf(q.Instance) && l.ID <= q.Instance
	default:
		return l.ID == q.Instance
	}
}

// slotOf returns the part of an instance's ID that all processes of its slot share.
func slotOf(id string) string { return id[max(len(id)-naming.SlotSuffixLength, 0):] }

// existing returns the logs to read at the start of a query, newest first.
func (q selector) existing(logs []*Log) (selected []*Log) {
	slices.SortFunc(logs, func(a, b *Log) int { return strings.Compare(b.ID, a.ID) }) // IDs begin with the time
	lastOfSlot := !q.ReadsHistory() || q.Previous && !q.Searches()
	slots := map[string]bool{}
	var lastGone *Log // stands for all that are gone
	var lastGoneState state
	for _, l := range logs {
		state, source := l.status()
		if !q.names(l) || !q.owns(l, source != nil) {
			continue
		}
		switch slot := slotOf(l.ID); {
		case q.Previous && (!state.Failed || l.IsTask):
		case source != nil && state.Ended.IsZero():
			selected = append(selected, l)
		case q.Tail < 0: // only new lines
		case state.gone():
			if lastGone == nil || state.Deleted.Until.After(lastGoneState.Deleted.Until) {
				lastGone, lastGoneState = l, state
			}
		case l.IsTask || !lastOfSlot:
			selected = append(selected, l)
		case !slots[slot] && len(slots) < maxRecent:
			slots[slot], selected = true, append(selected, l)
		}
	}
	if lastGone != nil && (q.ReadsHistory() || len(selected) == 0) {
		selected = append(selected, lastGone)
	}
	return selected
}

// started returns the logs to add to a query that is being followed, of those that began after it.
func (q selector) started(logs []*Log) []*Log {
	return slices.DeleteFunc(logs, func(l *Log) bool { return !q.names(l) || !q.owns(l, true) })
}
