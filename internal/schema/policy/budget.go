package policy

import (
	"cmp"
	"errors"
	"fmt"
)

// DefaultBudgetPercent is the budget of a service whose policy sets none.
const DefaultBudgetPercent = 25

// Budget limits how many of a service's instances may be unavailable after a voluntary disruption.
// At most one field is set.
type Budget struct {
	MaxUnavailable        *int `json:"maxUnavailable,omitempty"`
	MaxUnavailablePercent *int `json:"maxUnavailablePercent,omitempty"`
}

// Validate returns an error if both fields are set, or one is out of range.
func (b Budget) Validate() error {
	switch n, percent := b.MaxUnavailable, b.MaxUnavailablePercent; {
	case n != nil && percent != nil:
		return errors.New("disruptionBudget has both maxUnavailable and maxUnavailablePercent: set only one")
	case n != nil && *n < 0:
		return fmt.Errorf("disruptionBudget.maxUnavailable is %d: use 0 or more", *n)
	case percent != nil && (*percent < 1 || *percent > 100):
		return fmt.Errorf("disruptionBudget.maxUnavailablePercent is %d: use 1 to 100", *percent)
	}
	return nil
}

// Limit returns how many of the instances may be unavailable. A percentage allows at least one.
func (b Budget) Limit(instances int) int {
	if b.MaxUnavailable != nil {
		return *b.MaxUnavailable
	}
	percent := *cmp.Or(b.MaxUnavailablePercent, new(DefaultBudgetPercent))
	return max(instances*percent/100, 1)
}

// InstanceState is the availability of one target. Higher values are better, except for Overridden.
type InstanceState int

// States of a target.
const (
	InstanceStarting InstanceState = iota // not running, or not ready yet
	InstanceUnhealthy
	InstanceAvailable
	InstanceOverridden
)

// BudgetGroup is a set of interchangeable instances: one revision of a deployed service, or all instances
// of another service.
type BudgetGroup struct {
	// Desired is how many instances the group should have. While instances are being replaced, it has
	// more targets than that.
	Desired int
	Targets map[string]InstanceState
}

// count returns the number of targets in each state, supposing that target is overridden.
func (g BudgetGroup) count(target string) map[InstanceState]int {
	n := map[InstanceState]int{}
	for name, state := range g.Targets {
		if name == target {
			state = InstanceOverridden
		}
		n[state]++
	}
	return n
}

// unavailable returns how many instances count against the budget if target is overridden too. A
// replacement that runs next to its predecessor costs nothing while it starts. It also does not make
// up for an unavailable instance, because the predecessor is about to stop.
func (g BudgetGroup) unavailable(target string) int {
	n := g.count(target)
	return max(n[InstanceUnhealthy]+n[InstanceOverridden], g.Desired-n[InstanceAvailable])
}

// Assessment describes the effect of one more override on a service.
type Assessment struct {
	Instances, Limit int
	// Before and After are the numbers of unavailable instances without and with the override.
	Before, After int
	// Last is true if the override leaves its group with nothing to route to.
	Last bool
}

// Assess returns the effect of overriding target.
func (b Budget) Assess(groups []BudgetGroup, target string) (a Assessment) {
	for _, g := range groups {
		before, after := g.unavailable(""), g.unavailable(target)
		a.Instances, a.Before, a.After = a.Instances+g.Desired, a.Before+before, a.After+after
		if _, member := g.Targets[target]; member {
			// If no instance is healthy, the fraction guard still routes to the unhealthy ones.
			n := g.count(target)
			a.Last = after >= g.Desired && (after > before || n[InstanceUnhealthy]+n[InstanceAvailable] == 0)
		}
	}
	a.Limit = b.Limit(a.Instances)
	return a
}

// Allowed reports whether the override needs no approval. Overriding an instance that is already
// unavailable costs nothing.
func (a Assessment) Allowed() bool { return !a.Last && (a.After <= a.Limit || a.After <= a.Before) }
