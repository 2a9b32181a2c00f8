package service

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
)

// Sagas, revisions, rollouts and the catalog each record the generation in which they were made. Code outside the
// change*.go files never compares those numbers. It asks what the later changes mean for the record.

// Standing is what later changes have done to the work that began in some generation.
type Standing int

const (
	Current  Standing = iota // no change has followed
	Adjusted                 // those that followed leave the requested release alone, as a scale or a new split does
	Replaced                 // one of them has said which release should run
	Aborted                  // one of them is an abort, and no release has been requested since
)

// SameRelease reports whether the release that was requested then still is.
func (s Standing) SameRelease() bool { return s == Current || s == Adjusted }

// ChangeIndex locates the changes that decide a [Standing]. [Desired.Changes] cannot, because it is trimmed, and
// release 0.1.0 does not write it.
type ChangeIndex struct {
	// AbortedGeneration is the generation before the abort that still holds, or zero.
	AbortedGeneration int32 `json:"aborted,omitempty"`
	// RequestedGeneration is that of the last change that replaces the release, or zero if that is the newest one.
	RequestedGeneration int32 `json:"requestedGeneration,omitempty"`
	// TrafficGeneration is that of the last change about the split.
	TrafficGeneration int32 `json:"trafficGeneration,omitempty"`
}

// with returns the index after a change that follows the given generation.
func (x ChangeIndex) with(rule changeRule, previous int32) ChangeIndex {
	x.RequestedGeneration = cmp.Or(x.RequestedGeneration, previous)
	if rule.replaces&release != 0 {
		x.RequestedGeneration = 0
	}
	if rule.about&split != 0 {
		x.TrafficGeneration = previous + 1
	}
	switch rule.abort {
	case beginsAbort:
		x.AbortedGeneration = previous
	case endsAbort:
		x.AbortedGeneration = 0
	}
	return x
}

// StandingOf returns the standing of the work that began in the given generation.
func (d *Desired) StandingOf(generation int32) Standing {
	switch {
	case d.AbortHolds() && generation <= d.AbortedGeneration:
		return Aborted
	case generation < d.lastRequest():
		return Replaced
	case generation < d.Generation:
		return Adjusted
	}
	return Current
}

// SplitChangedSince reports whether a traffic command or a rollback has followed the given generation.
func (d *Desired) SplitChangedSince(generation int32) bool { return generation < d.TrafficGeneration }

// SplitStanding returns the standing of the last traffic command or rollback.
func (d *Desired) SplitStanding() Standing { return d.StandingOf(d.TrafficGeneration) }

// IsApplied reports whether the catalog records that every change has taken effect.
func (d *Desired) IsApplied(c *Catalog) bool { return c.ObservedGeneration >= d.Generation }

// unappliedChanges returns the changes after the last one that the catalog records as applied.
func (d *Desired) unappliedChanges(c *Catalog) []Change {
	return list.Filter(d.Changes, func(x Change) bool { return x.Generation > c.ObservedGeneration })
}

// CountForTraffic returns how many instances must be running before a revision gains traffic, given that it should have n.
// While a scale-up is unfinished, that is the count from before it: the scale-up may never succeed, and must not hold up a rollback.
func (d *Desired) CountForTraffic(c *Catalog, n int) int {
	resizes := func(x Change) bool { return x.isAbout(size) || x.SameRelease }
	hadFixedCount := c.Instances > 0 && !c.Autoscaling.Enabled()
	if hadFixedCount && slices.ContainsFunc(d.unappliedChanges(c), resizes) {
		return min(n, c.Instances)
	}
	return n
}

// lastRequest returns the generation of the last change that replaces the release.
func (d *Desired) lastRequest() int32 { return cmp.Or(d.RequestedGeneration, d.Generation) }

// lastRequestSetSplit reports whether that change is a rollback, and is also the last one about the split.
func (d *Desired) lastRequestSetSplit() bool { return d.TrafficGeneration == d.lastRequest() }

// AbortHolds reports whether an operator has aborted, and has not requested a release since.
func (d *Desired) AbortHolds() bool { return d.AbortedGeneration > 0 }

// abortGeneration returns the generation of the abort that holds.
func (d *Desired) abortGeneration() int32 { return d.AbortedGeneration + 1 }

// justAborted reports whether the newest change is an abort.
func (d *Desired) justAborted() bool {
	return d.AbortHolds() && d.StandingOf(d.abortGeneration()) == Current
}
