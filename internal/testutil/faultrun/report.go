package faultrun

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// Report is the result of a run.
type Report struct {
	Checks []Check
	// Memory is empty without [Config.CheckMemory].
	Memory []Memory
	// Load counts the simulator's activity.
	Load regionsim.Counters
}

// Check is the result of checking one rule.
type Check struct {
	Rule string
	// Evidence describes what was examined.
	Evidence string
	// Problems is empty if the rule held.
	Problems []string
}

// Err returns the problems of all checks, or nil if there are none.
func (r *Report) Err() error {
	var errs []error
	for _, c := range r.Checks {
		for _, problem := range c.Problems {
			errs = append(errs, fmt.Errorf("%s: %s", c.Rule, problem))
		}
	}
	return errors.Join(errs...)
}

// The rules that a run checks.
const (
	ruleDurable      = "no acknowledged write is lost"
	ruleLinearizable = "the history is linearizable"
	ruleVersions     = "no view version decreases"
	ruleNotEmptied   = "no service is emptied"
	ruleWithdrawals  = "no healthy instance is withdrawn"
	ruleViewContents = "views match their digests and subscriptions"
	ruleMemory       = "memory stays flat"
	ruleNoCrash      = "no process crashes"
	ruleConverges    = "the region converges"
)

// observations holds everything that a run recorded.
type observations struct {
	histories   map[string]history // by recorder; nil if the final read failed
	violations  map[regionsim.ViolationKind]regionsim.Violation
	counters    regionsim.Counters
	memory      memorySamples // nil if it was not sampled
	crashes     []string
	convergence time.Duration
	recoveryErr error // the first failure to repair a fault or to converge
}

func (o *observations) addRecoveryError(err error) {
	if o.recoveryErr == nil {
		o.recoveryErr = err
	}
}

// report checks every rule. It saves histories that are not linearizable in dir.
func (o *observations) report(dir string) *Report {
	r := &Report{Load: o.counters}
	for _, name := range slices.Sorted(maps.Keys(o.histories)) {
		r.Checks = append(r.Checks, checkHistory(name, o.histories[name], filepath.Join(dir, name+"-history.html"))...)
	}
	r.Checks = append(r.Checks,
		o.checkViews(ruleVersions, regionsim.VersionDecreased),
		o.checkViews(ruleNotEmptied, regionsim.ServiceEmptied),
		o.checkViews(ruleWithdrawals, regionsim.FalseWithdrawal),
		o.checkViews(ruleViewContents, regionsim.DigestMismatch, regionsim.UnrequestedView))
	if o.memory != nil {
		c := Check{Rule: ruleMemory, Evidence: fmt.Sprintf("%d samples of the leader", len(o.memory["leader"]))}
		r.Memory, c.Problems = o.memory.compare()
		r.Checks = append(r.Checks, c)
	}
	converged := Check{Rule: ruleConverges, Evidence: fmt.Sprintf("%s after the load stopped", o.convergence.Round(100*time.Millisecond))}
	if o.recoveryErr != nil {
		converged.Problems = []string{o.recoveryErr.Error()}
	}
	r.Checks = append(r.Checks, Check{Rule: ruleNoCrash, Evidence: "the logs of all processes", Problems: o.crashes}, converged)
	return r
}

func checkHistory(name string, h history, htmlFile string) []Check {
	durable := Check{Rule: ruleDurable + " (" + name + ")", Evidence: fmt.Sprintf("%d acknowledged writes", h.countWrites(succeeded))}
	linearizable := Check{Rule: ruleLinearizable + " (" + name + ")", Evidence: fmt.Sprintf(
		"%d operations, with %d conflicts and %d indeterminate writes", len(h), h.countWrites(conflicted), h.countWrites(indeterminate))}
	if len(h) == 0 {
		durable.Problems = []string{"the history is incomplete"}
		linearizable.Problems = durable.Problems
		return []Check{durable, linearizable}
	}
	if lost := h.lostWrites(); len(lost) > 0 {
		durable.Problems = []string{fmt.Sprintf("%d were lost, including the %s", len(lost), lost[0])}
	}
	if err := h.checkLinearizable(htmlFile); err != nil {
		linearizable.Problems = []string{err.Error()}
	}
	return []Check{durable, linearizable}
}

func (o *observations) checkViews(rule string, kinds ...regionsim.ViolationKind) Check {
	c := Check{Rule: rule, Evidence: fmt.Sprintf("%d view changes delivered", o.counters.Deliveries)}
	for _, kind := range kinds {
		if v := o.violations[kind]; v.Count > 0 {
			c.Problems = append(c.Problems, fmt.Sprintf("%s %d times, first at %s", kind, v.Count, v.First))
		}
	}
	return c
}
