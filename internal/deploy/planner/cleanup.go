package planner

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	maxCollectBacklog = 10 // with more unused revisions, cleanup runs before deploys
	historySlack      = 5  // extra revisions or sagas allowed, so that deletes are batched
	eventSlack        = 50 // extra events allowed, so that deletes are batched
)

// planExpireWarm plans to release the warm revision once its time is up or it has no room.
// The warm revision is the previous one, which is kept running for a fast rollback.
func (p planner) planExpireWarm() Work {
	s, cs := p.snapshot, p.cluster
	name := s.Catalog.Value.Warm
	if name == "" {
		return Work{}
	}
	r := s.Revision(name).Value
	work := Work{Kind: WorkExpireWarm, Revision: name}
	switch {
	case placement.OnOvercommittedHost(r, cs):
		work.Reason = "other instances need the memory of " + name
	case s.Stopped():
		work.Reason = "the service is stopped"
	case cs.WarmExpired(name):
		work.Reason = "the fast rollback window for " + name + " has expired"
	case errors.Is(placement.Place(r, placement.WarmGoal(s, r, cs), cs).Shortage, placement.ErrNoCapacity):
		work.Reason = "no other host has room for " + name
	default:
		return Work{}
	}
	return work
}

// planRevisionCleanup plans to stop and retire a revision that nothing uses or routes to any more.
func (p planner) planRevisionCleanup() Work {
	for _, work := range p.pendingCleanups(1) {
		return work
	}
	return Work{}
}

// pendingCleanups returns one Work per revision that has unused instances to stop, up to limit.
func (p planner) pendingCleanups(limit int) (cleanups []Work) {
	var reach *service.Reachability
	for _, doc := range p.snapshot.Revisions {
		if len(cleanups) == limit {
			break
		}
		r := doc.Value
		if p.snapshot.Catalog.Value.KeepsRunning(r.Name) {
			continue
		}
		done := r.State == service.RevisionRetired && len(r.Slots)+len(r.Leaving) == 0
		if done || p.snapshot.RetentionReason(r) != "" || p.cluster.UnusedDuration(r.Name) < p.snapshot.CollectDelay() {
			continue
		}
		if slices.Contains(p.snapshot.Catalog.Value.Former, r.Name) { // it must leave the routes and views first
			cleanups = append(cleanups, Work{Kind: WorkExpireWarm, Revision: r.Name, Reason: "the revision is about to be stopped"})
			continue
		}
		if (r.State == service.RevisionRetired || p.snapshot.Operations().IsFailedRelease(r.Name)) && !r.HasStoppableSlots(p.cluster) && len(r.Slots) == 0 {
			continue // its hosts are disconnected
		}
		if reach == nil {
			reach = new(p.snapshot.Routing().Reachability(p.cluster))
		}
		if _, reached := reach.MayRouteToRevision(r.Name); reached {
			continue
		}
		callers, limit := p.snapshot.Routing().StaleCallers(r.Name, p.cluster), service.CollectAfter+routing.AckGracePeriod
		if callers.Reason == "" { // the view is published, so clients expire by their own deadlines
			limit = routing.AckGracePeriod + routing.MaxGraceExtension
		}
		if !callers.Empty() && p.cluster.UnusedDuration(r.Name) < limit {
			continue // avoid blocking the service's worker on these clients
		}
		cleanups = append(cleanups, Work{Kind: service.WorkCollect, Revision: r.Name, Reason: "the revision has been unused for " + p.snapshot.CollectDelay().String()})
	}
	return cleanups
}

// planStopStrays plans to stop processes that have no slot in any revision. Typically, their host was
// disconnected when the slot was removed.
func (p planner) planStopStrays() Work {
	if strays := StraysToStop(p.snapshot, p.cluster); len(strays) > 0 {
		return Work{Kind: WorkStopStrays, Reason: fmt.Sprintf("instance %s is running on host %s but is no longer needed", strays[0].Slot, strays[0].Host)}
	}
	return Work{}
}

// planStopRelease plans to end a release command that is cancelled, or whose result can no longer arrive.
func (p planner) planStopRelease() Work {
	r, ok := p.snapshot.RunningRelease()
	if !ok {
		return Work{}
	}
	run, cs := r.Release, p.cluster
	due := cs.Hosts[run.Slot.Host].Reachable()
	if run.State == service.ReleaseRunning {
		launched := cs.Now.Sub(run.StartedAt) >= service.ReleaseLaunchTimeout || cs.LostPeriod.EndedAfter(run.StartedAt)
		due = p.snapshot.ReleaseCancelled(r) || launched && run.Absent(cs)
		if w := r.ReleasePodWait(cs); w.Blocked() && cs.PauseReason(run.Slot.Host) == "" {
			blocked := cs.StrayDuration(service.SlotKey(run.Slot.ID+string(w.Reason), r.UID))
			due = due || blocked >= r.Template.EffectiveReadyTimeout() && (!w.Expected || blocked >= workload.MaxPodDelay)
		}
	}
	switch {
	case due, run.HostGone(cs):
		return Work{Kind: WorkStopRelease, Revision: r.Name, Reason: "the release command is cancelled, or its result is lost"}
	case cs.Lost(run.Slot.Host):
		return Work{NeedsOperator: r.LostReleaseAdvice()}
	}
	return Work{}
}

// planExitEvents plans to add unexpected process exits to the service's event history.
// Some instance of a large service is always exiting, so its exits are collected for a while.
func (p planner) planExitEvents() Work {
	instances := p.cluster.InstancesOf(p.snapshot.Service)
	period := min(time.Duration(len(instances)/10)*10*time.Second, service.ExitEventInterval)
	if p.cluster.RecentExitEvents(p.snapshot.Service, period) {
		return Work{}
	}
	if !slices.ContainsFunc(instances, func(i fleet.Instance) bool { return i.Restarts > 0 || i.State == fleet.InstanceExited }) {
		return Work{} // fast path
	}
	if exits := p.snapshot.UnrecordedExits(p.cluster); len(exits) > 0 {
		return Work{Kind: WorkRecordExits, Revision: exits[0].Revision.Name, Reason: exits[0].Text()}
	}
	return Work{}
}

func (p planner) planHistoryCleanup() Work {
	if len(p.snapshot.Revisions) <= service.MaxRetiredRevisions && len(p.snapshot.Sagas) <= service.MaxFinishedSagas+1 && len(p.snapshot.Events) <= service.MaxEvents {
		return Work{} // fast path
	}
	e := p.snapshot.ExcessHistory()
	if len(e.Revisions) <= historySlack && len(e.Sagas) <= historySlack && len(e.Events) <= eventSlack {
		return Work{}
	}
	return Work{Kind: WorkTrimHistory, Reason: "history exceeds the retention limits"}
}
