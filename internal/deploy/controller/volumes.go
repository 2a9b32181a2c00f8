package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func (sc *storeCache) volume(name string) service.Doc[service.Volume] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.volumes[name]
}

// bindVolumes records that host has the data of t's local volumes. It must succeed before an instance
// of t is assigned there, and fails if the data is on another host.
func (w *writer) bindVolumes(ctx context.Context, t service.Template, host string, cs *service.ClusterState) error {
	var writes []any
	for _, name := range t.LocalVolumes() {
		v := w.cache.volume(name)
		if home := cs.HostOfVolume(name); home != "" && home != host {
			return fmt.Errorf("cannot use volume %s on host %s: its data is on host %s", name, host, home)
		}
		if v.Value.Host == "" {
			writes = append(writes, put(service.KindVolume, name, v.Version, service.Volume{Host: host}))
		}
	}
	return w.commit(ctx, writes...)
}

// BindVolumes records that host has the data of the local volumes of a job's run, whose worker another
// controller is about to assign to it. It fails if the data is on another host, or as
// [service.ClusterState.CheckVolumes] does.
func (c *Controller) BindVolumes(ctx context.Context, run service.Revision, host string) error {
	term, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	cs := term.cluster.clusterState()
	isOwn := func(writerHost string, w fleet.VolumeWriter) bool {
		return w.RevisionUID == run.UID && writerHost == host
	}
	if err := cs.CheckVolumes(run.Template, isOwn); err != nil {
		return err
	}
	return term.writer.bindVolumes(ctx, run.Template, host, cs)
}

// checkVolumeMove fails if starting the revision would reverse a [service.VolumeMove].
func (op *operation) checkVolumeMove(revision string) error {
	if s, cs := op.snapshot(), op.clusterState(); s.Restoration().UsesOldVolume(revision, cs) {
		return newFailure(service.FailureVolumeMoved, "cannot start %s: %s", revision, s.Restoration().VolumeMove(cs).Advice(s.Service))
	}
	return nil
}

// awaitVolumes returns the error of [service.Snapshot.CheckVolumes], unless it ends within reportTimeout.
// Hosts report the end of a writer only with their next heartbeat.
func (st *starter) awaitVolumes(ctx context.Context, t service.Template, host string) error {
	if len(t.AllVolumes()) == 0 {
		return nil
	}
	var problem error
	err := st.op.await(ctx, nil, reportTimeout+st.op.cluster.tracker.arrivalTimeLeft(), func() (bool, time.Duration, error) {
		problem = st.op.snapshot().CheckVolumes(t, host, st.op.clusterState())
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
		return service.ErrHostsReconnecting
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
	onNetwork := func(name string) bool { return service.VolumeMount{Name: name}.OnNetwork() }
	return strings.Join(slices.DeleteFunc(slices.Sorted(slices.Values(names)), onNetwork), " ")
}

// recordVolumes stores what hosts know about volumes and the store does not, so that later leaders need
// not hear from those hosts.
func (r *recovery) recordVolumes(ctx context.Context) {
	o := r.cluster.newObserver()
	w, table := &o.state, o.table
	var writes []any
	for name, host := range table.writtenOn {
		if v := r.cache.volume(name); v.Value.Host == "" {
			writes = append(writes, put(service.KindVolume, name, v.Version, service.Volume{Host: host}))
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
