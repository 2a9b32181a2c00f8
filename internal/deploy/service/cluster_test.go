package service

import (
	"cmp"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// fakeObserver answers with its functions.
type fakeObserver struct {
	Observer
	reports            func(name string) *Reports
	ejected            func(name, id string) bool
	unverified         func(name, id string) bool
	unhealthyReason    func(host string) string
	assignedSlots      func() map[string]int
	reservations       func() *Reservations
	shortage           func(name string) error
	retryDue           func(r saga.Record) bool
	cannotResumeReason func(r saga.Record) string
	warmExpired        func(revision string) bool
	unusedDuration     func(revision string) time.Duration
	strayDuration      func(key string) time.Duration
	exitsToRecord      func(key string, all int) int
}

// fake gives cs an observer whose answers a test can replace.
func fake(cs *ClusterState) *fakeObserver {
	o := cmp.Or[Observer](cs.Observer, ReportsOnly{})
	f := &fakeObserver{
		Observer:           o,
		reports:            o.Reports,
		ejected:            o.Ejected,
		unverified:         o.Unverified,
		unhealthyReason:    o.UnhealthyReason,
		assignedSlots:      o.AssignedSlots,
		reservations:       o.Reservations,
		shortage:           o.Shortage,
		retryDue:           o.RetryDue,
		cannotResumeReason: o.CannotResumeReason,
		warmExpired:        o.WarmExpired,
		unusedDuration:     o.UnusedDuration,
		strayDuration:      o.StrayDuration,
		exitsToRecord:      o.ExitsToRecord,
	}
	cs.Observer = f
	return f
}

func (f *fakeObserver) Reports(name string) *Reports            { return f.reports(name) }
func (f *fakeObserver) Ejected(name, id string) bool            { return f.ejected(name, id) }
func (f *fakeObserver) Unverified(name, id string) bool         { return f.unverified(name, id) }
func (f *fakeObserver) UnhealthyReason(host string) string      { return f.unhealthyReason(host) }
func (f *fakeObserver) AssignedSlots() map[string]int           { return f.assignedSlots() }
func (f *fakeObserver) Reservations() *Reservations             { return f.reservations() }
func (f *fakeObserver) Shortage(name string) error              { return f.shortage(name) }
func (f *fakeObserver) RetryDue(r saga.Record) bool             { return f.retryDue(r) }
func (f *fakeObserver) CannotResumeReason(r saga.Record) string { return f.cannotResumeReason(r) }
func (f *fakeObserver) WarmExpired(revision string) bool        { return f.warmExpired(revision) }
func (f *fakeObserver) UnusedDuration(revision string) time.Duration {
	return f.unusedDuration(revision)
}
func (f *fakeObserver) StrayDuration(key string) time.Duration { return f.strayDuration(key) }
func (f *fakeObserver) ExitsToRecord(key string, all int) int  { return f.exitsToRecord(key, all) }
