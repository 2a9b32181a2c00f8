package history

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Record is a stored change of an instance's health verdict. It includes an explanation for operators
// and the state from which a new leader resumes.
type Record struct {
	Service  string    `json:"service"`
	Instance string    `json:"instance"`
	At       time.Time `json:"at"` // for display only
	Tick     int64     `json:"tick"`

	From     eligibility.Verdict  `json:"from"`
	FromRule eligibility.Rule     `json:"fromRule"`
	To       eligibility.Verdict  `json:"to"`
	Rule     eligibility.Rule     `json:"rule"`
	Weight   eligibility.Permille `json:"weight"`
	// Quarantined is true if the transition started a quarantine.
	Quarantined bool `json:"quarantined,omitempty"`

	Reason  string   `json:"reason"`
	Classes []string `json:"classes"` // one line each on probes, self-reports and requests
	Next    string   `json:"next"`    // the condition for the next transition

	// Late is true if the transition took effect before it was stored, because the store was slow.
	Late bool `json:"late,omitempty"`

	Row   registry.Instance `json:"row"`
	State eligibility.State `json:"state"`
}

// NewRecord returns the record of health change t, which happened to instance row at the given time.
func NewRecord(t evaluate.Transition, row registry.Instance, at time.Time) Record {
	explanation := t.Explain()
	return Record{
		Service: t.Service, Instance: t.Instance, At: at, Tick: t.Tick,
		From: t.From, FromRule: t.FromRule, To: t.To, Rule: t.Rule, Weight: t.Weight, Quarantined: t.Quarantined,
		Reason: explanation.Reason, Classes: explanation.Signals, Next: explanation.Next,
		Row: row, State: t.State,
	}
}

// Key returns the record's store key. Keys sort chronologically within a service, and are unique
// because an instance's verdict changes at most once per second.
func (r Record) Key() store.Key {
	return store.Key{Kind: KindTransition, Name: fmt.Sprintf("%s.%012d.%d", r.Service, r.Tick, r.Row.Handle)}
}

// write returns an idempotent write of r.
func (r Record) write() store.Write {
	b, err := json.Marshal(r)
	if err != nil { // unreachable
		panic("discovery: cannot encode a transition: " + err.Error())
	}
	return store.Write{Key: r.Key(), Unconditional: true, Body: b}
}

// PolicyChange is the audit record of a change to a service's health contract or policy, or of an
// operator's decision on ejections that needed approval (Kind "guard").
type PolicyChange struct {
	Service string        `json:"service"`
	At      time.Time     `json:"at"`
	By      string        `json:"by,omitempty"`
	Kind    string        `json:"kind"` // "contract", "policy" or "guard"
	Changes []FieldChange `json:"changes"`
	// Before is the previously declared contract, if Kind is "contract".
	Before json.RawMessage `json:"before,omitempty"`
}

// Store kinds of this package.
const (
	KindTransition   = "transition"   // a Record, keyed by SERVICE.TICK.HANDLE
	KindPolicyChange = "policychange" // a PolicyChange, keyed by SERVICE.ULID
	KindInstance     = "instance"     // a registry.Instance, keyed by ID
)

// FieldChange is a changed setting. An empty value means unset.
type FieldChange struct {
	Field string `json:"field"`
	Old   string `json:"old"`
	New   string `json:"new"`
}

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

// isFlap reports whether r counts as flapping: an ejection or recovery caused by health signals.
func (r Record) isFlap() bool {
	out := (r.From == eligibility.Ineligible) != (r.To == eligibility.Ineligible)
	return out && r.FromRule != eligibility.Starting && r.FromRule.IsEvidenceBased() && r.Rule.IsEvidenceBased()
}
