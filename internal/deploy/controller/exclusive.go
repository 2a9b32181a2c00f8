package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// An exclusive handover: a hold is published and acknowledged by every known
// gateway, so that requests wait; what runs drains and stops; only then is the
// new one started. Going back is the same the other way round.

// exclusive says that the revision, or what serves by the catalog, cannot run
// beside another.
func (j *job) exclusive(name string) bool {
	s := j.snapshot()
	lead := service.Lead(s.Catalog.Value.Traffic)
	return s.Revision(name).Value.Exclusive() || s.Revision(lead).Value.Exclusive()
}

// mayRun refuses a revision that was to run beside another, where that cannot be.
func (j *job) mayRun(name string, parts []service.CatalogPart) error {
	lead := service.Lead(j.snapshot().Catalog.Value.Traffic)
	if lead == "" || lead == name || !j.exclusive(name) {
		return nil
	}
	for _, p := range parts {
		if p.Revision != name && (p.Percent > 0 || p.Tag != "") {
			return failure(service.FailureTrafficConflict,
				"%s cannot run beside %s, as the handover is exclusive. Run `%s`, or `fairlead abort %s`",
				name, p.Revision, j.snapshot().Desired.Value.UnpinCommand(), j.service)
		}
	}
	return nil
}

// others are the revisions beside the named one that may run.
func (j *job) others(name string) []string {
	s := j.snapshot()
	var out []string
	for _, r := range s.Revisions {
		if r.Value.Name != name && len(r.Value.Slots)+len(r.Value.Leaving) > 0 {
			out = append(out, r.Value.Name)
		}
	}
	for _, p := range s.Beside(name, j.world()) {
		if !slices.Contains(out, p.Of) {
			out = append(out, p.Of)
		}
	}
	return out
}

// giveWay stops whatever runs beside the named revision, under a hold of the
// plan that leads to it.
func (j *job) giveWay(ctx context.Context, r *saga.Run, name string, plan routetable.Route) error {
	if len(j.others(name)) == 0 {
		return nil
	}
	r.Effect(service.EffectHold, time.Now().Add(j.stopWithin(name)).UTC().Format(time.RFC3339))
	if err := j.queueRequests(ctx, r, name, plan); err != nil {
		return err
	}
	return j.stopOthers(ctx, r, name)
}

// queueRequests publishes plan with requests queued and waits for every gateway to acknowledge it.
// It first checks that all revisions except keep can be stopped.
func (j *job) queueRequests(ctx context.Context, r *saga.Run, keep string, plan routetable.Route) error {
	if err := j.awaitAllReports(ctx, r); err != nil {
		return err
	}
	if behind := j.behind(); len(behind) > 0 {
		return fmt.Errorf("the exclusive handover does not begin while gateway %s is behind: it may still route to what has to stop", strings.Join(behind, ", "))
	}
	if err := j.stoppable(keep); err != nil {
		return err
	}
	if err := j.publish(ctx, r, service.Held(plan)); err != nil {
		return err
	}
	settlement, err := j.settle(ctx, r)
	if err != nil {
		return err
	}
	if len(settlement.Behind) > 0 {
		return fmt.Errorf("the exclusive handover does not go on while gateway %s is behind: it may still route to what has to stop", strings.Join(settlement.Behind, ", "))
	}
	return nil
}

// stoppable refuses to hold requests for the end of what cannot be told to end.
func (j *job) stoppable(name string) error {
	w := j.world()
	var slots []service.Slot
	for _, rev := range j.snapshot().Revisions {
		slots = append(slots, rev.Value.Leaving...)
		if rev.Value.Name != name {
			slots = append(slots, rev.Value.Slots...)
		}
	}
	for _, p := range j.snapshot().Beside(name, w) {
		slots = append(slots, service.Slot{ID: p.Slot, Host: p.Host})
	}
	for _, s := range slots {
		if gateway := w.CutOff(s.Host); gateway != "" {
			return fmt.Errorf("the exclusive handover does not begin while host %s is not heard and polls gateway %s: it runs slot %s", s.Host, gateway, s.ID)
		}
		if !w.Hosts[s.Host].Heard() && !w.IsRetired(s.Host) {
			return stopUnconfirmed(s.Host, s.ID)
		}
	}
	return nil
}

func stopUnconfirmed(host, slot string) error {
	return failure(service.FailureHostUnreachable,
		"host %s is unreachable and may still run slot %s; if it is shut down permanently, "+
			"run `fairlead hosts retire %[1]s`", host, slot)
}

// awaitAllReports gives every host time to report its processes to a new leader. After a restore
// the store does not show where the service runs, so a missing report is a failure.
func (j *job) awaitAllReports(ctx context.Context, r *saga.Run) error {
	var hosts []service.Slot
	for _, name := range j.mirror.hostNames() {
		if !j.mirror.retired(name) {
			hosts = append(hosts, service.Slot{Host: name})
		}
	}
	if err := j.awaitReports(ctx, r, hosts); err != nil || !j.snapshot().Routes.Value.Withheld {
		return err
	}
	if missing := j.unreportedHosts(j.world()); len(missing) > 0 {
		return failure(service.FailureHostUnreachable, "%s", unreportedText(missing[0]))
	}
	return nil
}

// stopPredecessors stops the service's leaving slots and waits until no process runs outside
// rev's slots. Every assignment of an exclusive service passes through it, so an operation cannot
// overlap processes even when it follows one that was interrupted.
func (j *job) stopPredecessors(ctx context.Context, r *saga.Run, rev service.Revision) error {
	if err := j.awaitAllReports(ctx, r); err != nil {
		return err
	}
	for _, old := range j.snapshot().Revisions {
		if len(old.Value.Leaving) == 0 {
			continue
		}
		var err error
		if old.Value, err = j.stopWithdrawn(ctx, r, old.Value, "replaced"); err != nil {
			return err
		}
		if left := old.Value.Leaving; len(left) > 0 {
			return stopUnconfirmed(left[0].Host, left[0].ID)
		}
		if _, err := j.apply(ctx, essential{}, putRevision(old)); err != nil {
			return err
		}
	}
	return j.awaitExit(ctx, r, rev)
}

// awaitExit waits for rev's predecessors to exit, and stops those that belong to no slot.
func (j *job) awaitExit(ctx context.Context, r *saga.Run, rev service.Revision) error {
	limit := j.stopWithin("")
	var left []workload.Instance
	var lastStop time.Time
	err := j.await(ctx, r, limit, func() (bool, time.Duration, error) {
		w := j.world()
		if left = rev.Predecessors(w); len(left) == 0 {
			return true, 0, nil
		}
		for _, p := range left {
			if w.Gone[p.Host] {
				return false, 0, stopUnconfirmed(p.Host, p.Slot)
			}
		}
		if time.Since(lastStop) < reportWait {
			return false, 0, nil
		}
		lastStop = time.Now()
		return false, 0, j.endStrays(ctx)
	})
	if errors.Is(err, errDeadline) {
		return fmt.Errorf("slot %s on host %s has not stopped within %s", left[0].Slot, left[0].Host, limit)
	}
	return err
}

// behind names the gateways that are.
func (j *job) behind() []string {
	var out []string
	for _, g := range j.gateways() {
		if g.Behind() {
			out = append(out, g.Name)
		}
	}
	return out
}

// stopWithin is how long what runs beside the named revision is given to end.
// What no slot asks for counts as nobody's only after a while.
func (j *job) stopWithin(name string) time.Duration {
	limit := commandWait
	for _, other := range j.others(name) {
		if rev := j.snapshot().Revision(other); rev.Exists() {
			limit = max(limit, rev.Value.Template.DrainTime()+commandWait)
		}
	}
	return limit + service.StrayAfter
}

// stopOthers stops what runs beside the named revision, once no gateway may
// route there, and waits for the end of its processes.
func (j *job) stopOthers(ctx context.Context, r *saga.Run, name string) error {
	for _, other := range j.others(name) {
		if !j.snapshot().Revision(other).Exists() {
			continue
		}
		if err := j.stopForGood(ctx, r, other, "it gives way to "+name); err != nil {
			return err
		}
	}
	return j.stopPredecessors(ctx, r, j.snapshot().Revision(name).Value)
}

// giveBack undoes an exclusive handover by looking: where what the catalog
// names does not run any more, requests are held, what was started beside is
// stopped, and what the catalog names is started again, ready and allowed. Where
// that does not answer any more and a later intent asks for something else,
// requests stay held for what that brings.
func (j *job) giveBack(ctx context.Context, r *saga.Run, reason string) error {
	s := j.snapshot()
	lead := service.Lead(s.Catalog.Value.Traffic)
	if s.Desired.Value.Deleted {
		return nil // the deletion withdraws the routes and stops everything
	}
	if lead == "" {
		return j.putBack(ctx, reason)
	}
	// Nothing was stopped if the routes are unchanged or the serving revision still runs.
	changed := !routetable.SamePlan(s.Routes.Value.Plan, s.CatalogRoutes())
	if changed && !j.bears(service.CatalogPart{Revision: lead, Percent: 100}) {
		placed, err := j.startLead(ctx, lead, reason)
		if err != nil {
			return err
		}
		err = j.awaitReady(ctx, nil, placed.Slots, j.puttingBack(placed), placed.Template.ReadyDeadline()+putBackPatience)
		if s := j.snapshot(); err != nil && ctx.Err() == nil && s.AbortedBy(r.Record) == "" && s.Superseded(r.Record) != "" {
			j.c.log.Warn("what served before does not answer; requests wait for what is asked for now", "revision", lead, "why", err)
			return nil
		}
		if f := (*saga.Failure)(nil); errors.As(err, &f) && service.IsReleaseFailure(f.Code) {
			// Retrying the compensation would only block a fix. The hosts keep restarting the
			// revision, and route repair releases the queued requests once it is live.
			note := fmt.Sprintf("; the previous revision %s failed to restart (%s)", lead, f.Code)
			r.Record.Error = strings.TrimSuffix(r.Record.Error, note) + note
			return nil
		}
		if err != nil {
			return err
		}
	}
	return j.putBack(ctx, reason)
}

// startLead has the revision started again, alone, with requests held.
func (j *job) startLead(ctx context.Context, lead, reason string) (service.Revision, error) {
	var none service.Revision
	s := j.snapshot()
	if hold := service.Held(s.CatalogRoutes()); !routetable.SamePlan(s.Routes.Value.Plan, hold) {
		if _, err := j.apply(ctx, essential{}, j.routesWrite(s, hold, "", reason), checkDoc(service.KindCatalog, j.service, s.Catalog)); err != nil {
			return none, fmt.Errorf("cannot hold requests: %w", err)
		}
	}
	if err := j.confirm(ctx); err != nil {
		return none, err
	}
	if err := j.stopOthers(ctx, nil, lead); err != nil {
		return none, err
	}
	s = j.snapshot()
	rev, n := s.Revision(lead), s.Stands().Instances
	placed, err := leaveLost(rev.Value, j.world()).Yield(n, j.world()).Grow(n, j.world())
	if err != nil {
		return none, err
	}
	if _, err := j.apply(ctx, essential{}, putRevision(service.Doc[service.Revision]{Value: placed, Version: rev.Version})); err != nil {
		return none, err
	}
	return placed, j.assign(ctx, nil, placed, placed.Slots)
}

// swapSlots queues requests, then records next, in which new slots replace running ones.
// Assigning the new slots stops the old ones first.
func (j *job) swapSlots(ctx context.Context, r *saga.Run, next service.Doc[service.Revision], staged ...any) error {
	if err := j.prepare(ctx, r, next.Value); err != nil {
		return err
	}
	if err := j.queueRequests(ctx, r, "", j.snapshot().CatalogRoutes()); err != nil {
		return err
	}
	r.Stage(append(staged, putRevision(next))...)
	return r.Checkpoint(ctx)
}

// restartExclusive stops all processes of the revision, then starts new ones on the same hosts.
// The restart generation is recorded with the new slots, so repair completes an interrupted restart.
func (j *job) restartExclusive(ctx context.Context, r *saga.Run, rev service.Doc[service.Revision], round int32) error {
	if rev.Value.Round < round {
		catalog := j.snapshot().Catalog
		rev.Value = rev.Value.ReplaceSlots(rev.Value.Slots)
		rev.Value.Round, catalog.Value.Round = round, round
		if err := j.swapSlots(ctx, r, rev, putCatalog(catalog)); err != nil {
			return err
		}
	}
	next := rev.Value
	if err := j.assign(ctx, r, next, next.Slots); err != nil {
		return err
	}
	if err := j.awaitReady(ctx, r, next.Slots, j.judged(next, round, true), next.Template.ReadyDeadline()); err != nil {
		return err
	}
	return j.endHold(ctx, r)
}

// endHold publishes the catalog's routes again where this run holds requests.
func (j *job) endHold(ctx context.Context, r *saga.Run) error {
	s := j.snapshot()
	want := s.CatalogRoutes()
	if s.Routes.Value.Saga != r.Record.ID || routetable.SamePlan(s.Routes.Value.Plan, want) {
		return nil
	}
	if err := j.publish(ctx, r, want); err != nil {
		return err
	}
	_, err := j.settle(ctx, r)
	return err
}
