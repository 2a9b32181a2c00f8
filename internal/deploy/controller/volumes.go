package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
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
			writes = append(writes, put(key(service.KindVolume, name), v.Version, service.Volume{Host: host}))
		}
	}
	if len(writes) == 0 {
		return nil
	}
	_, err := w.commit(ctx, writes...)
	return err
}

// BindVolumes records that host has the data of the local volumes of a job's run, whose worker another
// controller is about to assign to it. It fails if the data is on another host, or as
// [service.ClusterState.CheckVolumes] does.
func (c *Controller) BindVolumes(ctx context.Context, run service.Revision, host string) error {
	term, err := c.awaitTerm(ctx)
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

// awaitVolumes returns the error of [service.Snapshot.CheckVolumes], unless it ends within reportTimeout.
// Hosts report the end of a writer only with their next heartbeat.
func (st *starter) awaitVolumes(ctx context.Context, t service.Template, host string) error {
	if len(t.Container.Volumes) == 0 {
		return nil
	}
	var problem error
	err := st.op.await(ctx, nil, reportTimeout+st.op.cluster.hosts.arrivalTimeLeft(), func() (bool, time.Duration, error) {
		problem = st.op.snapshot().CheckVolumes(t, host, st.op.clusterState())
		return problem == nil, pollInterval, nil
	})
	if errors.Is(err, errWaitTimeout) {
		return problem
	}
	return err
}

// checkReconciled implements [service.ClusterState.CheckReconciled].
func (c *cluster) checkReconciled(w *service.ClusterState) error {
	// A copy that was made with the database's own tools has no lost period, and is noticed only once.
	unmarked := w.LostPeriod.To == ""
	if unmarked && !c.restoreDetected.Load() {
		return nil
	}
	if c.hosts.arrivalTimeLeft() > 0 { // the store does not list the hosts that joined after the backup
		return service.ErrHostsReconnecting
	}
	for _, name := range c.unreportedHosts(w) {
		if unmarked || c.cache.hostRecord(name).Value.Reconciled != w.LostPeriod.To {
			return newFailure(service.FailureHostUnreachable, "%s", unreportedHostAdvice(name))
		}
	}
	return nil
}

// recordVolumes stores what hosts know about volumes and a restored store does not, so that later
// leaders need not hear from those hosts.
func (r *recovery) recordVolumes(ctx context.Context) {
	w, table := r.cluster.stateAndTable()
	var writes []any
	for name, host := range table.writtenOn {
		if v := r.cache.volume(name); v.Value.Host == "" {
			writes = append(writes, put(key(service.KindVolume, name), v.Version, service.Volume{Host: host}))
		}
	}
	for name, h := range w.Hosts {
		unrecorded := func(v fleet.VolumeWriter) bool {
			rev := r.cache.snapshot(v.Service).Revision(v.Revision).Value
			return rev.UID != v.RevisionUID || len(slotsOn(name, rev.Slots)) == 0
		}
		record := r.cache.hostRecord(name)
		if h.Reported && record.Exists() && record.Value.Reconciled != w.LostPeriod.To && !slices.ContainsFunc(h.VolumeWriters, unrecorded) {
			record.Value.Reconciled = w.LostPeriod.To
			writes = append(writes, put(key(service.KindHost, name), record.Version, record.Value))
		}
	}
	if len(writes) == 0 {
		return
	}
	_, err := r.writer.commit(ctx, writes[:min(len(writes), maxBatchSize)]...) // the rest follows at the next check
	if err != nil && !errors.Is(err, saga.ErrStale) && ctx.Err() == nil {
		r.log.Warn("cannot record the volumes that hosts report", "error", err)
	}
}
