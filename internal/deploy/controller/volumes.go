package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// volumeProblems returns the [volume.Problem] of each managed volume that has one.
func (sc *storeCache) volumeProblems(state func() *service.ClusterState) map[string]string {
	out := map[string]string{}
	for name, v := range docsOf(sc.tables.Load(), service.KindVolume) {
		if !v.Value.Managed {
			continue
		}
		cs := state()
		unknown := cs.HostsArriving && !cs.Hosts[v.Value.Host].Reported && !v.Value.Missing
		if problem := volume.Problem(cs, name); problem != "" && !unknown {
			out[name] = problem
		}
	}
	return out
}

// volumeAlerts returns an alert for each managed volume whose data is gone or in doubt. An unreachable host has its own,
// and so has a volume that is returning from a backup.
func (sc *storeCache) volumeAlerts(cs *service.ClusterState) (out condition.Alerts) {
	for name, problem := range sc.volumeProblems(func() *service.ClusterState { return cs }) {
		if volume.IsReturning(cs, name) {
			continue
		}
		v := cs.Volume(name)
		if problem == volume.HostUnreachable && v.Missing {
			problem = volume.DataMissing
		}
		if problem == volume.CopyConflict {
			out.Raise(condition.VolumeDataLost, "The data of volume {volume} on host {host} may be outdated ({cause}): {advice}.",
				name, v.Host, problem, volume.LostDataHint(cs, name))
		} else if problem != volume.HostUnreachable {
			out.Raise(condition.VolumeDataLost, "The data of volume {volume} was on host {host}, and is gone ({cause}): {advice}.",
				name, v.Host, problem, volume.LostDataHint(cs, name))
		}
	}
	return out
}

// volumesOfHosts returns what hosts declare and report about volumes. Only a connected host can reveal a managed
// volume, because an operator may have given up those of the others.
func volumesOfHosts(hosts map[string]fleet.HostState, stored iter.Seq2[string, service.Doc[fleet.Host]]) map[string]service.Volume {
	all, retired := map[string]service.Volume{}, map[string]bool{}
	declare := func(name string) { all[name] = service.Volume{Host: all[name].Host, Declared: true} }
	for host, record := range stored {
		if record.Value.Retired {
			retired[host] = true
		} else if !hosts[host].Connected {
			for name := range strings.FieldsSeq(record.Value.DeclaredVolumes) {
				declare(name)
			}
		}
	}
	for host, h := range hosts {
		for _, name := range h.WrittenVolumes {
			all[name] = service.Volume{Host: max(all[name].Host, host), Declared: true}
		}
		for _, name := range h.Volumes {
			if h.Connected || !retired[host] {
				declare(name)
			}
		}
	}
	for host, h := range hosts {
		for _, name := range h.ManagedVolumes {
			if h.Connected && host > all[name].Host {
				all[name] = service.Volume{Host: host, Managed: true}
			}
		}
	}
	return all
}

func (o *observer) Volume(name string) service.Volume {
	stored, reported := o.cache.volume(name).Value, o.table.volumes[name]
	if host := o.movedTo(name, stored); host != "" {
		return service.Volume{Host: host, Managed: true}
	}
	if stored.Host != "" || stored.Declared && !reported.Declared {
		stored.Rival = o.rival(name, stored)
		return stored
	}
	return reported
}

// rival returns the current [service.Volume.Rival]. A host remains that while it is disconnected.
func (o *observer) rival(name string, stored service.Volume) string {
	cs := &o.state
	if h := cs.Hosts[stored.Rival]; stored.Rival != "" && !cs.IsRetired(stored.Rival) &&
		(!h.Connected || !h.Reported || slices.Contains(h.ManagedVolumes, name)) {
		return stored.Rival
	}
	undated := o.restoreDetected.Load() && !stored.Created.IsZero() && stored.Created.Before(o.termStart) // a copy of the database
	if !undated && !cs.LostPeriod.EndedAfter(stored.Created) {
		return ""
	}
	if copies := slices.DeleteFunc(volume.Copies(cs, name, stored.Host), cs.IsRetired); len(copies) > 0 {
		return copies[len(copies)-1]
	}
	return ""
}

// movedTo returns the host to which a managed volume was moved after the backup that has its record, or "". A copy
// alone may be an old one, so the evidence is a writer that is newer than the backup.
func (o *observer) movedTo(name string, stored service.Volume) string {
	cs := &o.state
	if !stored.Managed || stored.Created.IsZero() || !o.wasRestored(cs) {
		return ""
	}
	if restored, err := ulid.Parse(cs.LostPeriod.To); err == nil && stored.Created.After(restored.Timestamp()) {
		return ""
	}
	if stored.IsInUseAfter(cs.LostPeriod) { // both copies may have writes of their own, so the other becomes its rival
		return ""
	}
	for _, host := range volume.Copies(cs, name, stored.Host) {
		isNewer := func(w fleet.VolumeWriter) bool {
			rev := o.cache.snapshot(w.Service).Revision(w.Revision).Value
			return w.Volume == name && (cs.LostPeriod.Created(w.RevisionUID) || len(placement.UnrecordedSlots(rev, host, cs)) > 0)
		}
		if o.mayHaveLostVolumesOf(host, cs) && slices.ContainsFunc(cs.Hosts[host].VolumeWriters, isNewer) {
			return host
		}
	}
	return ""
}

// followVolumes moves the slots of work.Revision to the host that has its volumes, or their replacements.
func (rp *repairer) followVolumes(ctx context.Context, work planner.Work) error {
	rev, cs := rp.op.snapshot().Revision(work.Revision), rp.op.clusterState()
	moved, host := placement.FollowVolumes(rev.Value, cs)
	if host == "" {
		return nil
	}
	// This comes first, because recording the slots removes the evidence that observer.movedTo relies on.
	if err := rp.op.writer.bindVolumes(ctx, rev.Value.Template, host, cs); err != nil {
		return err
	}
	return rp.op.commit(ctx, putSlots(rev, moved), rp.op.serviceEventWrite("repair", alert.New("SlotsMoved", "{cause}; its instances run there", work.Reason)))
}

// pinNewVolumes chooses the host of t's new volumes, and of the new ones that other workloads mount with them. That
// is the given host, unless one of those volumes already has another. All are pinned in one commit, so concurrent
// deploys agree.
func (w *writer) pinNewVolumes(ctx context.Context, t workload.Template, host string, cs *service.ClusterState) error {
	names := slices.DeleteFunc(t.VolumeNames(), func(name string) bool { return !volume.IsNew(cs, name) })
	if len(names) == 0 {
		return nil
	}
	if err := cs.CheckReconciled(); err != nil {
		return fmt.Errorf("cannot create volume %s yet: %w", names[0], err)
	}
	definitions, _, err := state.References(ctx, w.leadership.Reader())
	if err != nil {
		return err
	}
	return retryStale(func() error {
		group, home := volume.Group(cs, names, append(state.Templates(definitions), t))
		var writes []any
		for _, name := range group {
			if version := w.cache.volume(name).Version; volume.IsNew(cs, name) {
				writes = append(writes, put(service.KindVolume, name, version, service.Volume{Host: cmp.Or(home, host), Managed: true}))
			} else if home == "" && !cs.IsRetired(volume.HostOf(cs, name)) && volume.HostOf(cs, name) != "" {
				return saga.ErrStale // it was pinned just now
			}
		}
		return w.commit(ctx, writes...)
	})
}

// bindVolumes records that host has the data of t's managed and local volumes. It must succeed just before an
// instance of t is assigned there, and fails as [volume.CheckHost] does.
func (w *writer) bindVolumes(ctx context.Context, t workload.Template, host string, cs *service.ClusterState) error {
	if err := w.pinNewVolumes(ctx, t, host, cs); err != nil {
		return err
	}
	return retryStale(func() error {
		var writes []any
		for _, name := range t.VolumeNames() {
			old := w.cache.volume(name)
			next := cs.Volume(name)
			if next.Host == "" && slices.Contains(t.LocalVolumes(), name) {
				next.Host = host
			}
			if next != old.Value && (next.Host != "" || workload.CanManageVolume(name)) {
				writes = append(writes, put(service.KindVolume, name, old.Version, next))
			}
		}
		if err := volume.CheckHost(cs, t, host); errors.Is(err, volume.ErrHostAway) {
			return errcode.Wrap(errcode.Unavailable, "", err)
		} else if err != nil {
			return err
		}
		return w.commit(ctx, writes...)
	})
}

// pinVolumes chooses the host of the new volumes of a revision that has been placed and prepared. It reports whether
// the revision must be placed again, because that is another host.
func (st *starter) pinVolumes(ctx context.Context, rev service.Revision) (again bool, err error) {
	if len(rev.Template.AllVolumes()) == 0 {
		return false, nil
	}
	cs := st.op.clusterState()
	if first, err := placement.Grow(rev, 1, cs); err == nil { // a revision without instances may get some later
		if err := st.op.writer.pinNewVolumes(ctx, rev.Template, first.Slots[0].Host, cs); err != nil {
			return false, err
		}
	}
	return len(placement.SlotsAwayFromVolumes(cs, rev.Template, rev.Slots)) > 0, nil
}

// BindVolumes records that host has the data of the local volumes of a job's run, whose worker another
// controller is about to assign to it. It fails if the data is on another host, or as
// [volume.CheckWriters] does.
func (c *Controller) BindVolumes(ctx context.Context, run service.Revision, host string) error {
	return c.bindVolumes(ctx, run.Service, run.Template, host, func(w fleet.VolumeWriter) bool {
		return w.RevisionUID == run.UID || service.IsCommandOf(run.Service, w)
	})
}

// BindOneOffVolumes is [Controller.BindVolumes] for a one-off instance of r, which does not write the mounts in
// readOnly. Its host decides whether it may run beside the workload's other instances there.
func (c *Controller) BindOneOffVolumes(ctx context.Context, r service.Revision, readOnly []string, host string) error {
	return c.bindVolumes(ctx, r.Service, r.Template.WithReadOnly(readOnly), host, func(w fleet.VolumeWriter) bool { return w.Service == r.Service })
}

// bindVolumes disregards the writers on host for which isOwn is true.
func (c *Controller) bindVolumes(ctx context.Context, workloadName string, t workload.Template, host string, isOwn func(fleet.VolumeWriter) bool) error {
	term, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	cs := term.cluster.clusterState()
	isOwnOnHost := func(writerHost string, w fleet.VolumeWriter) bool { return writerHost == host && isOwn(w) }
	if err := volume.CheckWriters(cs, workloadName, t, isOwnOnHost); err != nil {
		return err
	}
	return term.writer.bindVolumes(ctx, t, host, cs)
}

// checkVolumeMove fails if starting the revision would reverse a [service.VolumeMove].
func (op *operation) checkVolumeMove(revision string) error {
	if s, cs := op.snapshot(), op.clusterState(); s.Restoration().UsesOldVolume(revision, cs) {
		return newFailure(service.FailureVolumeMoved, "cannot start %s: %s", revision, s.Restoration().VolumeMove(cs).Advice(s.Service))
	}
	return nil
}

// awaitVolumes returns the error of [volume.CheckWriters], unless it ends within reportTimeout.
// Hosts report the end of a writer only with their next heartbeat.
func (st *starter) awaitVolumes(ctx context.Context, t workload.Template, host string) error {
	if len(t.AllVolumes()) == 0 {
		return nil
	}
	var problem error
	err := st.op.await(ctx, nil, reportTimeout+st.op.cluster.tracker.arrivalTimeLeft(), func() (bool, time.Duration, error) {
		problem = volume.CheckWritersOf(st.op.snapshot(), t, host, st.op.clusterState())
		return problem == nil, pollInterval, nil
	})
	if errors.Is(err, errWaitTimeout) {
		return problem
	}
	return err
}

// wasRestored reports whether the store is known to have been restored from a backup, however long ago.
func (c *cluster) wasRestored(w *service.ClusterState) bool {
	return w.LostPeriod.To != "" || c.restoreDetected.Load()
}

// checkReconciled implements [service.PlacementObserver.CheckReconciled].
func (c *cluster) checkReconciled(w *service.ClusterState) error {
	if !c.wasRestored(w) {
		return nil
	}
	if c.tracker.arrivalTimeLeft() > 0 { // the store does not list the hosts that joined after the backup
		return volume.ErrHostsReconnecting
	}
	for _, name := range c.unreportedHosts(w) {
		if c.mayHaveLostVolumesOf(name, w) {
			return newFailure(service.FailureHostUnreachable, "%s", unreportedHostAdvice(name))
		}
	}
	return nil
}

// mayHaveLostVolumesOf reports whether a restore may have lost records of the host's use of volumes.
func (c *cluster) mayHaveLostVolumesOf(host string, w *service.ClusterState) bool {
	if w.LostPeriod.To == "" { // a copy made with the database's own tools has none, and is noticed only once
		return c.restoreDetected.Load()
	}
	return c.cache.hostRecord(host).Value.Reconciled != w.LostPeriod.To
}

// volumesOfRetiredHosts implements [service.PlacementObserver.DoubtfulVolumes].
func (c *cluster) volumesOfRetiredHosts(retired map[string]bool) map[string]string {
	out := map[string]string{}
	for _, host := range slices.Sorted(maps.Keys(retired)) {
		if h := c.cache.hostRecord(host).Value; h.Retired {
			for name := range strings.FieldsSeq(h.DeclaredVolumes) {
				out[name] = host
			}
		}
	}
	return out
}

// localVolumeList returns the [fleet.Host.DeclaredVolumes] of a host that declares the named volumes.
func localVolumeList(names []string) string {
	onNetwork := func(name string) bool { return workload.VolumeMount{Name: name}.OnNetwork() }
	return strings.Join(slices.DeleteFunc(slices.Sorted(slices.Values(names)), onNetwork), " ")
}

// recordVolumes stores what hosts know about volumes and the store does not, so that later leaders need
// not hear from those hosts.
func (r *recovery) recordVolumes(ctx context.Context) {
	o := r.cluster.newObserver()
	w, table := &o.state, o.table
	var writes []any
	problems := r.cache.volumeProblems(func() *service.ClusterState { return w })
	names := slices.AppendSeq(slices.Collect(maps.Keys(table.volumes)), maps.Keys(problems))
	slices.Sort(names)
	surveyed := r.cluster.checkReconciled(w) == nil
	for _, name := range slices.Compact(names) {
		old := r.cache.volume(name)
		next := o.Volume(name)
		if w.Hosts[next.Host].Connected && w.Hosts[next.Host].Reported {
			next.Missing = problems[name] == volume.DataMissing
		}
		if surveyed && w.LostPeriod.EndedAfter(next.Created) {
			next.Surveyed = w.LostPeriod.To
		}
		switch home := w.Hosts[next.Host]; {
		case next.Host == "":
			continue
		case next.Managed && next.Created.IsZero() && home.Connected && slices.Contains(home.ManagedVolumes, name):
			next.Created = w.Now
		case next.Managed && slices.Contains(home.Volumes, name): // an operator has moved the data out
			next = service.Volume{Host: next.Host, Declared: true}
		}
		if next != old.Value {
			writes = append(writes, put(service.KindVolume, name, old.Version, next))
		}
	}
	for name, h := range w.Hosts {
		unrecorded := func(v fleet.VolumeWriter) bool {
			rev := r.cache.snapshot(v.Service).Revision(v.Revision).Value
			return rev.UID != v.RevisionUID || len(slotsOn(name, rev.Slots)) == 0
		}
		record := r.cache.hostRecord(name)
		next := record.Value
		if !h.Reported || !record.Exists() || next.Retired {
			continue
		}
		if next.Reconciled != w.LostPeriod.To && !slices.ContainsFunc(h.VolumeWriters, unrecorded) {
			next.Reconciled = w.LostPeriod.To
		}
		if next.DeclaredVolumes = localVolumeList(h.Volumes); next != record.Value {
			writes = append(writes, put(service.KindHost, name, record.Version, next))
		}
	}
	err := r.writer.commit(ctx, writes[:min(len(writes), maxBatchSize)]...) // the rest follows at the next check
	r.warn(ctx, ignoreError(err, saga.ErrStale), "cannot record the volumes that hosts report")
}
