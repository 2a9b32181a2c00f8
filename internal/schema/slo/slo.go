// Package slo defines and measures the objectives for view propagation. Urgent changes, which move
// traffic away from failures, are sent immediately. Other changes are deferred and batched, for
// longer under load.
//
// [Tracker] measures latency from acknowledgements, [Pacer] sizes the batch window, and [DeferredChanges]
// tracks pending changes. The caller supplies the time.
package slo

import (
	"cmp"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Kind classifies a change to a service's endpoints, for measuring how fast it reaches clients.
type Kind int

const (
	Withdrawal Kind = iota // moves traffic away from failing endpoints
	Removal                // removes endpoints on purpose, as in a deploy
	Addition               // any other change
	numKinds
)

// Kinds returns every Kind.
func Kinds() []Kind { return []Kind{Withdrawal, Removal, Addition} }

func (k Kind) String() string { return [...]string{"withdrawal", "removal", "addition"}[k] }

// matches reports whether a view change with the given flags is of kind k.
func (k Kind) matches(flags viewdiff.ChangeKind) bool {
	switch k {
	case Withdrawal:
		return flags&viewdiff.Withdraws != 0
	case Removal:
		return flags&viewdiff.Removes != 0
	}
	return flags&viewdiff.Adds != 0 || flags == 0
}

// Objective requires a fraction of subscribers to acknowledge a kind of change within a deadline.
type Objective struct {
	Kind     Kind
	Fraction float64
	Within   time.Duration
}

// Objectives returns the targets for how fast endpoint changes must reach clients. Intentional
// removals have no target, because stopping an instance already waits for clients to learn of it.
func Objectives() []Objective { return objectives[:] }

// objectives sets the fraction of clients that must acknowledge each kind of view change in time.
var objectives = [...]Objective{
	{Kind: Withdrawal, Fraction: 0.99, Within: 5 * time.Second},
	{Kind: Withdrawal, Fraction: 0.999, Within: 15 * time.Second},
	{Kind: Addition, Fraction: 0.99, Within: 30 * time.Second},
}

// VersionKey is the sortable part of a view version: the leader's epoch and the version counter.
type VersionKey struct{ Epoch, Counter uint64 }

// VersionKeyOf returns the epoch and counter of v.
func VersionKeyOf(v view.Version) VersionKey { return VersionKey{v.Epoch, v.Counter} }

// Before reports whether k is an older version than m.
func (k VersionKey) Before(m VersionKey) bool {
	return k.Epoch < m.Epoch || k.Epoch == m.Epoch && k.Counter < m.Counter
}

// Compare orders versions by epoch and then by counter. It returns -1, 0 or +1.
func (k VersionKey) Compare(m VersionKey) int {
	return cmp.Or(cmp.Compare(k.Epoch, m.Epoch), cmp.Compare(k.Counter, m.Counter))
}
