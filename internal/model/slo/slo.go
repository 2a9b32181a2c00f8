// Package slo defines and measures the objectives for view propagation. Urgent changes, which move
// traffic away from failures, are sent immediately. Other changes are deferred and batched, for
// longer under load.
//
// [Tracker] measures latency from acknowledgements, [Pacer] sizes the batch window, and [Deferred]
// tracks pending changes. The caller supplies the time.
package slo

import (
	"cmp"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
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

// matches reports whether an endpoint change with flags n counts toward the latency of kind k.
func (k Kind) matches(n viewdiff.ChangeKind) bool {
	switch k {
	case Withdrawal:
		return n&viewdiff.Withdraws != 0
	case Removal:
		return n&viewdiff.Removes != 0
	}
	return n&viewdiff.Adds != 0 || n == 0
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

var objectives = [...]Objective{
	{Withdrawal, 0.99, 5 * time.Second},
	{Withdrawal, 0.999, 15 * time.Second},
	{Addition, 0.99, 30 * time.Second},
}

// Number is the sortable part of a view version: the leader's epoch and the version counter.
type Number struct{ Epoch, Counter uint64 }

// NumberOf returns the epoch and counter of v.
func NumberOf(v view.Version) Number { return Number{v.Epoch, v.Counter} }

// Before reports whether n is lower than m.
func (n Number) Before(m Number) bool {
	return n.Epoch < m.Epoch || n.Epoch == m.Epoch && n.Counter < m.Counter
}

// Compare orders numbers, as cmp.Compare does.
func (n Number) Compare(m Number) int {
	return cmp.Or(cmp.Compare(n.Epoch, m.Epoch), cmp.Compare(n.Counter, m.Counter))
}
