package controller

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// recovery detects that the store was restored from a backup. It then holds the restored routes back
// from gateways until the revisions that they point to are running again.
type recovery struct {
	*shared
	alerts       *alertSet
	restoreAlert *alertSet
	// lostUntil has the times by which lost revisions should have stopped. Only surveyHosts uses it.
	lostUntil map[hostWorkload]time.Time
}

// withholdRestoredRoutes stops publishing routes that came from a backup, because they may lead to
// revisions that no longer run. Call it when a restore is detected. See docs/adr/0033.
func (r *recovery) withholdRestoredRoutes(ctx context.Context, services ...*service.Snapshot) error {
	w := r.cluster.clusterState()
	progress := r.restoreProgress(w)
	for batch := range slices.Chunk(services, maxBatchSize) {
		if err := retryStale(func() error { return r.withholdBatch(ctx, batch, w, progress) }); err != nil {
			return fmt.Errorf("cannot suspend publication of routes restored from a backup: %w", err)
		}
	}
	r.feed.sendTable()
	return nil
}

// withholdBatch suspends publication of restored routes whose revisions are not ready yet.
func (r *recovery) withholdBatch(ctx context.Context, batch []*service.Snapshot, w *service.ClusterState, p planner.RestoreProgress) error {
	var writes []any
	for _, s := range batch {
		s = r.cache.snapshot(s.Service)
		routes := s.Routes.Value
		if routes.Withheld || s.Routes.Version > r.leadership.FirstCommit || !planner.RestorePending(s.Restoration(), w, p) {
			continue
		}
		routes.Withheld = true
		writes = append(writes, put(service.KindRoutes, s.Service, s.Routes.Version, routes))
	}
	return r.writer.commit(ctx, writes...)
}

// releaseRestoredRoutes publishes routes from a restored backup once their revisions are ready. It
// runs outside the per-service workers, which may be busy resuming sagas from the backup.
func (r *recovery) releaseRestoredRoutes(ctx context.Context) {
	withheld := slices.DeleteFunc(r.cache.serviceSnapshots(), func(s *service.Snapshot) bool { return !s.Routes.Value.Withheld })
	r.metrics.restoringServices.Set(float64(len(withheld)))
	if len(withheld) == 0 {
		r.alerts.replace()
		return
	}
	w := r.cluster.clusterState()
	progress := r.restoreProgress(w)
	r.recordHosts(ctx, progress.Unreported)
	var pending []string
	blocked, d := "", details{}
	for _, s := range withheld {
		if planner.RestorePending(s.Restoration(), w, progress) {
			pending = append(pending, s.Service)
			primary := s.Revision(service.Primary(s.Catalog.Value.Traffic)).Value
			if primary.Exclusive() && len(progress.Unreported) > 0 {
				d["host"] = progress.Unreported[0]
				blocked = " Exclusive services cannot start: " + unreportedHostAdvice(progress.Unreported[0]) + "."
			} else if host := planner.HostWithoutRoom(s.Restoration(), primary, w); host != "" {
				d["host"] = host
				blocked = " An exclusive service keeps its newer revision until you free or repair the disk of host {host}."
			}
			continue
		}
		routes := s.Routing().NextRoutesRecord(s.Routes.Value.Current, s.Routes.Value.Saga, "restored from a backup", w)
		routes.Withheld, routes.At = false, time.Now()
		err := r.writer.commit(ctx,
			put(service.KindRoutes, s.Service, s.Routes.Version, routes),
			r.writer.serviceEventWrite(s.Service, "repair", alert.New("RoutesRestored",
				"published the restored routes: {routes}", service.RouteText(routes.Current))),
		)
		r.warn(ctx, err, "cannot publish restored routes", "service", s.Service)
	}
	if slices.Sort(pending); len(pending) > 0 {
		d["services"], d["service"] = fmt.Sprint(len(pending)), pending[0]
		r.alerts.replace(condition.RestorePending.RaiseWith(alert.Alert{Details: d}).Append(
			"Waiting for the restored revisions of " + plural(len(pending), "service") + ". Clients use cached " +
				"routes and endpoints meanwhile. Run `fairlead explain {service}`." + blocked))
	}
}

// addOrphanAlerts adds an alert for each workload that was created after the restored backup and still
// runs, unless alerts already has one because a gateway routes to it.
func (r *recovery) addOrphanAlerts(alerts condition.Alerts) condition.Alerts {
	w := r.cluster.clusterState()
	for _, name := range r.cluster.tracker.index.serviceNames() {
		s := r.cache.snapshot(name)
		if s.Desired.Exists() || slices.ContainsFunc(alerts, func(a condition.Alert) bool {
			return a.Reason == condition.OrphanedService.Reason && a.Details["service"] == name
		}) {
			continue
		}
		if slices.ContainsFunc(w.InstancesOf(name), func(i fleet.Instance) bool { return s.Restoration().Orphaned(i, w) && !i.Displaced() }) {
			alerts.Raise(condition.OrphanedService, "The service or pool {service} is not in the store, which was restored or replaced. "+
				"It keeps running, but is not managed and leases no tasks. Deploy it again, or run `fairlead delete {service}`.", name)
		}
	}
	return alerts
}

// lostStopMargin allows for a lost revision's stop time, which is unknown, being longer than its successor's.
const lostStopMargin = 10 * time.Minute

// surveyHosts maintains [fleet.Host.LostWorkloads]. Only a host's first report after a restore adds to it, so the host
// cannot regain a workload by claiming to run it.
func (r *recovery) surveyHosts(ctx context.Context) {
	w := r.cluster.clusterState()
	if w.LostPeriod.To == "" {
		return
	}
	var writes []any
	for name, record := range r.cache.hostRecords() {
		h, next := w.Hosts[name], record.Value
		surveyed := next.Surveyed == w.LostPeriod.To
		if surveyed && next.LostWorkloads == "" || !surveyed && !h.Reported {
			continue
		}
		var running []string
		report := r.cluster.tracker.index.host(name)
		for _, i := range slices.Concat(report.Instances, report.Tasks) {
			if w.LostPeriod.Created(i.RevisionUID) && !i.Ended() {
				running = append(running, i.Service)
			}
		}
		workloads := slices.Compact(slices.Sorted(slices.Values(running)))
		if surveyed {
			workloads = slices.DeleteFunc(strings.Fields(next.LostWorkloads), func(workload string) bool {
				return r.lostRevisionEnded(hostWorkload{name, workload}, h.Reported && !slices.Contains(running, workload))
			})
		}
		if next.Surveyed, next.LostWorkloads = w.LostPeriod.To, strings.Join(workloads, " "); next != record.Value {
			writes = append(writes, put(service.KindHost, name, record.Version, next))
		}
	}
	err := r.writer.commit(ctx, writes[:min(len(writes), maxBatchSize)]...) // the rest follows at the next check
	r.warn(ctx, ignoreError(err, saga.ErrStale), "cannot record what hosts run after the restore")
}

// lostRevisionEnded reports whether a workload's lost revisions on a host have had time to stop since the workload was
// deleted, its routes were published, or the host reported them as gone.
func (r *recovery) lostRevisionEnded(key hostWorkload, gone bool) bool {
	s := r.cache.snapshot(key.workload)
	until, stopping := r.lostUntil[key]
	switch {
	case s.Routes.Value.Withheld:
		delete(r.lostUntil, key)
		return false
	case !stopping && (gone || s.Desired.Value.Deleted || s.Routes.Exists()):
		r.lostUntil[key] = time.Now().Add(longestStop(s.Desired.Value.Template) + lostStopMargin)
	}
	return stopping && time.Now().After(until)
}

// hostWithLostRevision returns a host that has not reported to this leader, and may run a revision of the workload
// that the latest restore has lost. It returns "" if there is none.
func (c *cluster) hostWithLostRevision(workload string) string {
	w := c.clusterState()
	if w.LostPeriod.To == "" {
		return ""
	}
	for _, name := range c.unreportedHosts(w) {
		if h := c.cache.hostRecord(name).Value; h.Surveyed != w.LostPeriod.To || slices.Contains(strings.Fields(h.LostWorkloads), workload) {
			return name
		}
	}
	return ""
}

// ObsoleteSlots returns the IDs of the slots that a host must give up, of those that it found on its
// disk; see [service.Restoration.ObsoleteSlot]. hostEpoch is the highest epoch that the host has seen.
func (c *Controller) ObsoleteSlots(hostEpoch view.Epoch, stored []fleet.Instance) (ids []string) {
	t := c.term.Load()
	if t == nil || len(stored) == 0 {
		return nil
	}
	// If the host knows more than the store does, the store alone is no evidence against its slots.
	e := t.leadership.Epoch()
	hostKnowsMore := hostEpoch != e && (hostEpoch.Incarnation != e.Incarnation || hostEpoch.Number >= t.leadership.FirstEpoch)
	w := t.cluster.clusterState()
	settled := time.Since(t.cluster.termStart) >= reportTimeout // gateways have had time to reveal a restore
	for _, i := range stored {
		mayBeRouted := i.State.HasProcess() || w.LostPeriod.Created(i.RevisionUID)
		r := t.cache.snapshot(i.Service).Restoration()
		if (r.WouldOverlap(i, w) || !hostKnowsMore && (settled || !mayBeRouted)) && r.ObsoleteSlot(i, w) {
			ids = append(ids, i.Slot)
		}
	}
	return ids
}

// AssignmentOf returns the assignment for which a pod of a service was started. ok is false if its slot may no longer
// receive traffic.
func (c *Controller) AssignmentOf(i fleet.Instance) (a workload.Assignment, ok bool) {
	t := c.term.Load()
	if t == nil {
		return a, false
	}
	s := t.cache.snapshot(i.Service)
	rev := s.Revision(i.Revision).Value
	inSlot := func(slot service.Slot) bool { return slot.ID == i.Slot && slot.Host == i.Host }
	if !rev.Owns(i) || !rev.Template.HasPort() || !slices.ContainsFunc(rev.ActiveSlots(), inSlot) {
		return a, false
	}
	a = rev.Assignment(i.Slot, c.cfg.MinReady)
	a.RestartGeneration, a.Sleep = i.RestartGeneration, i.Sleep
	a.ProbeHostNames, a.Budget = s.ProbeHostNames(), t.cache.policy(i.Service).Value.DisruptionBudget
	return a, true
}

// unreportedHostAdvice returns advice about a host that has not reported since a store restore.
func unreportedHostAdvice(host string) string {
	if host == unknownHost {
		return "a host that joined after the backup may run an instance; shut down any that is unreachable, and run `fairlead cluster confirm`"
	}
	return fmt.Sprintf("host %s has not reported since the store was restored and may run an instance; "+
		"reconnect it, or shut it down and run `fairlead cluster hosts retire %[1]s`. "+
		"A volume that was added to it after the backup then starts without its data on another host", host)
}

// recordHosts stores the hosts that joined after the backup. They then remain known if gateways
// lose contact with them or the leader changes, and an operator can retire them.
func (r *recovery) recordHosts(ctx context.Context, names []string) {
	for _, name := range names {
		if name != unknownHost && !r.cache.hostRecord(name).Exists() {
			err := r.writer.commit(ctx, put(service.KindHost, name, 0, fleet.Host{Name: name, Joined: time.Now()}))
			r.warn(ctx, ignoreError(err, saga.ErrStale), "cannot record a host that joined after the backup", "host", name)
		}
	}
}

// restoreProgress summarizes which hosts and instances are back after a restore from backup.
func (r *recovery) restoreProgress(w *service.ClusterState) planner.RestoreProgress {
	elapsed := time.Since(r.cluster.termStart)
	awaited := func(host string) bool { return !w.Hosts[host].Reported && !w.Expired[host] && !w.IsRetired(host) }
	return planner.RestoreProgress{
		Elapsed:    elapsed,
		Unreported: r.cluster.unreportedHosts(w),
		// Hosts that joined after the backup are not in the store, so allow them time to connect.
		HostsReported: elapsed >= reportTimeout && !slices.ContainsFunc(r.cache.hostNames(), awaited),
		Ready: func(i fleet.Instance) bool {
			v := r.verdicts.Lookup(i.Service, i.ID)
			return i.State == fleet.InstanceLive && w.LiveFor(i) >= r.minReady && (v.Ready || v.Overridden)
		},
	}
}

// detectRestoreByEpoch compares a peer's epoch with the leader's. A newer or conflicting epoch means
// that the store was restored from a backup. The leader then alerts, holds back the restored routes
// and raises its own epoch above the peer's.
func (r *recovery) detectRestoreByEpoch(ctx context.Context, peer string, peerEpoch view.Epoch) error {
	order := peerEpoch.Compare(r.leadership.Epoch())
	if peerEpoch.IsZero() || order != view.Newer && order != view.Conflicting {
		return nil
	}
	if peerEpoch.Number > r.leadership.FirstEpoch+maxEpochGap {
		return errcode.New(errcode.Invalid, "move that node's data directory away and join it to the cluster again, or revoke its identity",
			"%s reports an implausible leader term %d, more than %d above this leader's initial term %d",
			peer, peerEpoch.Number, maxEpochGap, r.leadership.FirstEpoch)
	}
	if err := r.leadership.YieldToLaterEpoch(); err != nil {
		return err
	}
	r.restoreAlert.replace(condition.StoreRestored.Raise(
		"The store appears to be restored from a backup: {peer} has followed a leader (epoch {peer_epoch}) "+
			"that this store (epoch {epoch}) has no record of. Recent changes may be lost. Run `fairlead get`.",
		peer, fmt.Sprint(peerEpoch.Number), fmt.Sprint(r.leadership.Epoch().Number)))
	r.cluster.restoreDetected.Store(true)
	if err := r.withholdRestoredRoutes(ctx, r.cache.serviceSnapshots()...); err != nil {
		return err
	}
	if err := r.leadership.RaiseEpoch(ctx, peerEpoch.Number); err != nil {
		return fmt.Errorf("cannot raise the leader term above %d after a store restore: %w", peerEpoch.Number, err)
	}
	r.feed.sendTable()
	r.feed.notifyHosts()
	return nil
}

// detectRestoreByTable raises an alert if a gateway's route table is newer than the store. That means
// that the store was restored from a backup and later changes are lost.
func (r *recovery) detectRestoreByTable(g routing.GatewayState) {
	at := r.cache.lastSequence()
	if g.Serving.Incarnation != r.leadership.Epoch().Incarnation || g.Serving.Counter <= at {
		return
	}
	r.restoreAlert.replace(condition.StoreRestored.Raise(
		"The store appears to be restored from a backup: {peer} has routes from commit {peer_commit}, but the "+
			"store is at commit {commit}. Later changes are lost. Run `fairlead get`.",
		"gateway "+g.Name, fmt.Sprint(g.Serving.Counter), fmt.Sprint(at)))
}

// checkGatewayEpochs starts recovery if any gateway has seen a newer epoch than the leader's, which
// means that the store was restored from a backup.
func (r *recovery) checkGatewayEpochs(ctx context.Context) {
	for _, g := range r.gateways.States() {
		err := r.detectRestoreByEpoch(ctx, "gateway "+g.Name, g.Epoch)
		r.warn(ctx, err, "gateway has seen a newer leader term, which suggests a store restore, but recovery failed", "gateway", g.Name)
	}
}

// resolveRestoreAlert clears the StoreRestored alert once every gateway is reachable and holds only
// route tables from the restored store. It first adds the restore to each service's event history.
func (r *recovery) resolveRestoreAlert(ctx context.Context) {
	active := r.restoreAlert.list()
	if len(active) == 0 || time.Since(r.cluster.termStart) < reportTimeout {
		return
	}
	w, e := r.cluster.clusterState(), r.leadership.Epoch()
	if slices.ContainsFunc(w.Gateways, func(g service.KnownGateway) bool {
		return !g.Reachable() || g.State.Serving.Epoch != e.Number || g.HasUnknownTable(w)
	}) {
		return
	}
	var staged []any
	for _, s := range r.cache.serviceSnapshots() {
		if s.Desired.Exists() {
			staged = append(staged, r.writer.serviceEventWrite(s.Service, "store",
				alert.New(condition.StoreRestored.Reason, "All gateways are in sync again. {cause}", active[0].Message)))
		}
	}
	for part := range slices.Chunk(staged, maxBatchSize) {
		if err := r.writer.commit(ctx, part...); err != nil {
			r.warn(ctx, err, "cannot record store restore events")
			return
		}
	}
	if ctx.Err() == nil {
		r.restoreAlert.replace()
	}
}

// maxEpochGap limits how far peers can raise the leader's epoch after a store restore, in total per
// leadership term. The limit is needed because the epochs that peers report cannot be verified.
const maxEpochGap = 10_000
