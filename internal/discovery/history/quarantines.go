package history

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// Quarantine is a period for which a flapping instance was kept out of rotation.
type Quarantine struct {
	Record // the transition that started it
	// Seconds is the planned duration.
	Seconds int64
	// Causes lists the transitions that led to it, oldest first and ending with Record.
	Causes []Record
}

// Quarantines returns the quarantines found in a service's transitions, newest first.
func Quarantines(all []Record) (out []Quarantine) {
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b Record) int { return cmp.Compare(a.Tick, b.Tick) })
	moves := map[string][]Record{} // flaps since the last quarantine, by instance ID
	for _, r := range all {
		switch {
		case r.Quarantined:
			causes := append(moves[r.Instance], r)
			causes = slices.DeleteFunc(causes, func(x Record) bool { return r.Tick-x.Tick >= eligibility.FlapWindow })
			out = append(out, Quarantine{Record: r, Seconds: r.State.Quarantine.Until - r.Tick, Causes: causes})
			delete(moves, r.Instance)
		case r.isFlap():
			moves[r.Instance] = append(moves[r.Instance], r)
		}
	}
	slices.Reverse(out)
	return out
}

// isFlap reports whether r is an ejection or recovery caused by evidence.
func (r Record) isFlap() bool {
	out := (r.From == eligibility.Ineligible) != (r.To == eligibility.Ineligible)
	return out && r.FromRule != eligibility.Starting && r.FromRule.IsEvidenceBased() && r.Rule.IsEvidenceBased()
}
