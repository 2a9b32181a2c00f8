package history

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Record is one transition as the store keeps it: what a person reads of it,
// and the state that a rebuild starts from.
type Record struct {
	Service  string    `json:"service"`
	Instance string    `json:"instance"`
	At       time.Time `json:"at"` // shown, never decided by
	Tick     int64     `json:"tick"`

	From     eligibility.Verdict  `json:"from"`
	FromRule eligibility.Rule     `json:"fromRule"`
	To       eligibility.Verdict  `json:"to"`
	Rule     eligibility.Rule     `json:"rule"`
	Weight   eligibility.Permille `json:"weight"`
	// Quarantined says that this change began a quarantine.
	Quarantined bool `json:"quarantined,omitempty"`

	Why     string   `json:"why"`
	Classes []string `json:"classes"` // what each class of evidence said
	Next    string   `json:"next"`    // what would change it

	// Late says that it was in force before it was recorded: the store had not
	// answered in time.
	Late bool `json:"late,omitempty"`

	Row   registry.Instance `json:"row"`
	State eligibility.State `json:"state"`
}

// NewRecord returns the record of a transition.
func NewRecord(t evaluate.Transition, row registry.Instance, at time.Time) Record {
	why := t.Account()
	return Record{
		Service: t.Service, Instance: t.Instance, At: at, Tick: t.Tick,
		From: t.From, FromRule: t.FromRule, To: t.To, Rule: t.Rule, Weight: t.Weight, Quarantined: t.Quarantined,
		Why: why.Why, Classes: why.Classes, Next: why.Next,
		Row: row, State: t.State,
	}
}

// Key is in the order of ticks within a service; an instance has one change in
// a tick at most.
func (r Record) Key() store.Key {
	return store.Key{Kind: KindTransition, Name: fmt.Sprintf("%s.%012d.%d", r.Service, r.Tick, r.Row.Handle)}
}

// write may be repeated: the record says the same each time.
func (r Record) write() store.Write {
	b, err := json.Marshal(r)
	if err != nil { // it holds nothing that JSON cannot say
		panic("discovery: cannot encode a transition: " + err.Error())
	}
	return store.Write{Key: r.Key(), Any: true, Body: b}
}

// Policy is a change of what governs a service's health, as it is recorded with
// the change.
type Policy struct {
	Service string        `json:"service"`
	At      time.Time     `json:"at"`
	By      string        `json:"by,omitempty"`
	What    string        `json:"what"` // contract or policy
	Changes []FieldChange `json:"changes"`
	// Before is the contract that was in force until then, as it was declared.
	Before json.RawMessage `json:"before,omitempty"`
}

// Store kinds of this package.
const (
	KindTransition = "transition" // a Record, keyed by SERVICE.TICK.HANDLE
	KindPolicy     = "policy"     // a Policy, keyed by SERVICE.ULID
	KindInstance   = "instance"   // a registry.Instance, keyed by ID
)

// FieldChange is a changed setting. An empty value means unset.
type FieldChange struct {
	Field string `json:"field"`
	Old   string `json:"old"`
	New   string `json:"new"`
}
