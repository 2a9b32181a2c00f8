package controller

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// applications is the part of the [storeCache] that derives each workload's [service.Hold] from the records of its
// application. The cache's lock guards it.
type applications struct {
	members  map[string]map[string]bool      // by application; may include former members
	jobs     map[string]service.Doc[job.Job] // those that belong to an application
	stale    map[string]bool                 // applications whose records have changed
	heldJobs map[string]service.Doc[job.Job] // the records that their holds require, until they are stored
	wake     chan struct{}                   // signaled when heldJobs gets an entry
}

func newApplications() *applications {
	return &applications{
		members: map[string]map[string]bool{}, jobs: map[string]service.Doc[job.Job]{}, stale: map[string]bool{},
		heldJobs: map[string]service.Doc[job.Job]{}, wake: make(chan struct{}, 1),
	}
}

func (a *applications) reset() {
	clear(a.members)
	clear(a.jobs)
	clear(a.heldJobs)
}

// touch notes a change of a workload that belongs or belonged to the application, which may be empty.
func (a *applications) touch(application, name string) {
	if application == "" {
		return
	}
	if a.members[application] == nil {
		a.members[application] = map[string]bool{}
	}
	a.members[application][name], a.stale[application] = true, true
}

func (a *applications) putJob(d store.Document) {
	var j job.Job // the job controller reports one that is corrupt
	if json.Unmarshal(d.Body, &j) == nil && j.Spec.Template.Application != "" && !j.Deleted {
		a.jobs[d.Name] = service.Doc[job.Job]{Value: j, Version: d.Version}
		a.touch(j.Spec.Template.Application, d.Name)
	}
}

func (a *applications) removeJob(name string) {
	a.touch(a.jobs[name].Value.Spec.Template.Application, name)
	delete(a.jobs, name)
	delete(a.heldJobs, name)
}

// deriveHoldsLocked updates the holds in the applications that have changed.
func (sc *storeCache) deriveHoldsLocked() {
	a := sc.applications
	for application := range a.stale {
		var members service.Application
		for name := range a.members[application] {
			if j := a.jobs[name]; j.Value.Spec.Template.Application == application {
				members = append(members, j.Value.Member(j.Version))
			} else if s := sc.services[name]; s != nil && s.Desired.Value.Template.Application == application && !s.Desired.Value.Deleted {
				members = append(members, s.Member())
			} else {
				delete(a.members[application], name)
			}
		}
		if members.Sort(); len(members) == 0 {
			delete(a.members, application)
		}
		for _, m := range members {
			sc.setHoldLocked(m.Name, members.Hold(m), members.Dependencies(m))
		}
	}
	clear(a.stale)
}

func (sc *storeCache) setHoldLocked(name string, h service.Hold, dependencies []string) {
	a := sc.applications
	if j, isJob := a.jobs[name]; isJob {
		delete(a.heldJobs, name)
		if next, changed := j.Value.Obey(h); changed {
			a.heldJobs[name] = service.Doc[job.Job]{Value: next, Version: j.Version}
			notify.Signal(a.wake)
		}
	} else if s := sc.services[name]; s.Hold != h || !slices.Equal(s.Dependencies, dependencies) {
		next := *s
		next.Hold, next.Dependencies, sc.services[name] = h, dependencies, &next
		sc.markChangedLocked(name)
	}
}

func (sc *storeCache) heldJobs() map[string]service.Doc[job.Job] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return maps.Clone(sc.applications.heldJobs)
}

// storeJobHolds writes the holds of jobs to their records, where the job controller finds them, until ctx is done.
func (sh *shared) storeJobHolds(ctx context.Context) {
	for {
		var again <-chan time.Time
		for name, j := range sh.cache.heldJobs() {
			if err := sh.commit(ctx, put(job.KindJob, name, j.Version, j.Value)); err != nil {
				sh.warn(ctx, ignoreError(err, saga.ErrStale, leader.ErrDeposed), "cannot store the release of a job; retrying", "job", name)
				again = time.After(resyncInterval)
			}
		}
		select {
		case <-sh.cache.applications.wake:
		case <-again:
		case <-ctx.Done():
			return
		}
	}
}

func (ds *deploySaga) hasDependencies() bool {
	return len(ds.op.snapshot().Desired.Value.Release.Dependencies()) > 0
}

// awaitDependencies suspends the deploy until the workloads that must come first have succeeded.
func (ds *deploySaga) awaitDependencies(ctx context.Context, r *saga.Run) error {
	switch h := ds.op.snapshot().Hold; {
	case h.Code != "":
		return newFailure(h.Code, "%s", h.Cause)
	case h.Waiting != "":
		return r.Suspend(ctx, h.Waiting)
	}
	r.SetText("what had to come first has succeeded")
	return r.Interrupted() // a newer request has another hold
}

// releaseFailure returns the failure that the rest of its application requires of saga r, or nil.
func releaseFailure(s *service.Snapshot, r saga.Record) error {
	// A saga that is not stored yet would leave no record of the failure.
	if s.Hold.Code == "" || r.Kind != service.WorkDeploy || r.State == saga.Compensating || !s.Saga(r.ID).Exists() {
		return nil
	}
	return newFailure(s.Hold.Code, "%s", s.Hold.Cause)
}
