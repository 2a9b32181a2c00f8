package dispatch

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// EvaluatePenalties decides which instances receive only a trickle of requests because they are slower
// or fail more than the others of their revision and priority. d must have recorded the instances'
// results. A penalty never makes a request wait, so there are no commands.
func (q *Queue) EvaluatePenalties(d *outlier.Detector, slow view.SlowThreshold, uptime time.Duration) {
	d.Evaluate(q.members, outlier.Policy{Slow: slow}, uptime)
}

// members yields the selectable instances and those that this gateway has ejected.
func (q *Queue) members(yield func(outlier.Member) bool) {
	member := func(inst *Instance) outlier.Member {
		group := outlier.Group{Revision: inst.Revision, Tier: int(inst.priority)}
		return outlier.Member{History: &inst.History, Group: group, Ejected: !inst.selectable}
	}
	for _, inst := range q.selectable {
		if !yield(member(inst)) {
			return
		}
	}
	for id, r := range q.histories {
		if inst := q.instances[id]; r.ejected && inst != nil && !inst.selectable && !yield(member(inst)) {
			return
		}
	}
}
