package history

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Record is a stored change of an instance's health verdict. It includes an explanation for operators
// and the state from which a new leader resumes.
type Record struct {
	Service  string    `json:"service"`
	Instance string    `json:"instance"`
	At       time.Time `json:"at"`   // for display only
	Tick     int64     `json:"tick"` // tick in which the verdict changed

	From     eligibility.Verdict  `json:"from"`
	FromRule eligibility.Rule     `json:"fromRule"`
	To       eligibility.Verdict  `json:"to"`
	Rule     eligibility.Rule     `json:"rule"`
	Weight   eligibility.Permille `json:"weight"`
	// Quarantined is true if this change started a quarantine.
	Quarantined bool `json:"quarantined,omitempty"`

	Reason          string   `json:"reason"`
	EvidenceSummary []string `json:"classes"` // one line each on probes, self-reports and outcomes
	Next            string   `json:"next"`    // describes what would change the verdict again

	// StoredLate is true if the change was stored over a second after it took effect, because the store was slow.
	StoredLate bool `json:"late,omitempty"`

	// RecomputedAfter is set if a recomputation made the change. It replayed the evidence after this tick.
	RecomputedAfter int64 `json:"recomputedAfter,omitempty"`

	Registration registry.Instance `json:"row"`
	State        eligibility.State `json:"state"`
}

// NewRecord returns the record of a change to inst's verdict.
func NewRecord(change evaluate.Transition, inst registry.Instance, at time.Time) Record {
	explanation := change.Explain()
	return Record{
		Service: change.Service, Instance: change.Instance, At: at, Tick: change.Tick,
		From: change.From, FromRule: change.FromRule, To: change.To, Rule: change.Rule, Weight: change.Weight, Quarantined: change.Quarantined,
		Reason: explanation.Reason, EvidenceSummary: explanation.Signals, Next: explanation.Next,
		Registration: inst, State: change.State, RecomputedAfter: change.RecomputedAfter,
	}
}

// CauseRecomputed is the [Record.Cause] of a change that a recomputation made.
const CauseRecomputed = "Recomputed"

// Cause returns the reason code of a change that new evidence did not cause, or "".
func (r Record) Cause() string {
	if r.RecomputedAfter != 0 {
		return CauseRecomputed
	}
	return ""
}

// Key returns the record's store key. Keys sort chronologically within a service, and are unique
// because an instance's verdict changes at most once per second.
func (r Record) Key() store.Key {
	return recordRef{tick: r.Tick, numericID: r.Registration.NumericID}.key(r.Service)
}

// PolicyChange is the audit record of a change to a service's health contract or policy. With Kind
// "guard", it records an operator's decision on ejections that the fraction guard blocked.
type PolicyChange struct {
	Service string        `json:"service"`
	At      time.Time     `json:"at"`
	By      string        `json:"by,omitempty"`
	Kind    string        `json:"kind"` // "contract", "policy" or "guard"
	Changes []FieldChange `json:"changes"`
	// OldContract is the previously declared contract, if Kind is "contract".
	OldContract json.RawMessage `json:"before,omitempty"`
}

// Kinds of stored records.
var (
	KindTransition   = kind.Define(kind.Of[Record]{Name: "transition", Uncached: true})          // verdict changes, by Record.Key
	KindPolicyChange = kind.New[PolicyChange]("policychange")                                    // by SERVICE.ULID
	KindInstance     = kind.Define(kind.Of[registry.Instance]{Name: "instance", Uncached: true}) // by ID
)

// FieldChange is a changed setting. An empty value means unset.
type FieldChange struct {
	Field string `json:"field"`
	Old   string `json:"old"`
	New   string `json:"new"`
}

// Quarantine is a period for which a flapping instance was kept out of rotation.
type Quarantine struct {
	Record // the verdict change that started the quarantine
	// Seconds is the planned duration.
	Seconds int64
	// Causes lists the verdict changes that led to the quarantine, oldest first. The last is Record.
	Causes []Record
}

// FindQuarantines returns the periods for which instances were kept out of rotation for flapping,
// newest first. records is one service's history.
func FindQuarantines(records []Record) (out []Quarantine) {
	records = slices.Clone(records)
	slices.SortStableFunc(records, func(a, b Record) int { return cmp.Compare(a.Tick, b.Tick) })
	flaps := map[string][]Record{} // flaps since the last quarantine, by instance ID
	for _, r := range records {
		switch {
		case r.Quarantined:
			causes := append(flaps[r.Instance], r)
			causes = slices.DeleteFunc(causes, func(x Record) bool { return r.Tick-x.Tick >= eligibility.FlapWindow })
			out = append(out, Quarantine{Record: r, Seconds: r.State.Quarantine.Until - r.Tick, Causes: causes})
			delete(flaps, r.Instance)
		case r.IsFlap():
			flaps[r.Instance] = append(flaps[r.Instance], r)
		}
	}
	slices.Reverse(out)
	return out
}

// IsFlap reports whether r counts as flapping: an ejection or recovery caused by health signals.
func (r Record) IsFlap() bool {
	out := (r.From == eligibility.Ineligible) != (r.To == eligibility.Ineligible)
	return out && r.RecomputedAfter == 0 && r.FromRule != eligibility.Starting && eligibility.CountsAsFlap(r.FromRule, r.Rule)
}
