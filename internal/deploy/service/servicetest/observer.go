package servicetest

import (
	"cmp"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// FakeObserver answers with its functions.
type FakeObserver struct {
	service.Observer
	OnReports            func(name string) *service.Reports
	OnEjected            func(name, id string) bool
	OnUnverified         func(name, id string) bool
	OnUnhealthyReason    func(host string) string
	OnAssignedSlots      func() map[string]int
	OnReservations       func() *service.Reservations
	OnShortage           func(name string) error
	OnRetryDue           func(r saga.Record) bool
	OnCannotResumeReason func(r saga.Record) string
	OnWarmExpired        func(revision string) bool
	OnUnusedDuration     func(revision string) time.Duration
	OnStrayDuration      func(key string) time.Duration
	OnExitsToRecord      func(key string, all int) int
}

// Fake gives cs an observer whose answers a test can replace.
func Fake(cs *service.ClusterState) *FakeObserver {
	o := cmp.Or[service.Observer](cs.Observer, service.ReportsOnly{})
	f := &FakeObserver{
		Observer:             o,
		OnReports:            o.Reports,
		OnEjected:            o.Ejected,
		OnUnverified:         o.Unverified,
		OnUnhealthyReason:    o.UnhealthyReason,
		OnAssignedSlots:      o.AssignedSlots,
		OnReservations:       o.Reservations,
		OnShortage:           o.Shortage,
		OnRetryDue:           o.RetryDue,
		OnCannotResumeReason: o.CannotResumeReason,
		OnWarmExpired:        o.WarmExpired,
		OnUnusedDuration:     o.UnusedDuration,
		OnStrayDuration:      o.StrayDuration,
		OnExitsToRecord:      o.ExitsToRecord,
	}
	cs.Observer = f
	return f
}

func (f *FakeObserver) Reports(name string) *service.Reports { return f.OnReports(name) }

func (f *FakeObserver) Ejected(name, id string) bool { return f.OnEjected(name, id) }

func (f *FakeObserver) Unverified(name, id string) bool { return f.OnUnverified(name, id) }

func (f *FakeObserver) UnhealthyReason(host string) string { return f.OnUnhealthyReason(host) }

func (f *FakeObserver) AssignedSlots() map[string]int { return f.OnAssignedSlots() }

func (f *FakeObserver) Reservations() *service.Reservations { return f.OnReservations() }

func (f *FakeObserver) Shortage(name string) error { return f.OnShortage(name) }

func (f *FakeObserver) RetryDue(r saga.Record) bool { return f.OnRetryDue(r) }

func (f *FakeObserver) CannotResumeReason(r saga.Record) string { return f.OnCannotResumeReason(r) }

func (f *FakeObserver) WarmExpired(revision string) bool { return f.OnWarmExpired(revision) }

func (f *FakeObserver) UnusedDuration(revision string) time.Duration {
	return f.OnUnusedDuration(revision)
}

func (f *FakeObserver) StrayDuration(key string) time.Duration { return f.OnStrayDuration(key) }

func (f *FakeObserver) ExitsToRecord(key string, all int) int { return f.OnExitsToRecord(key, all) }
