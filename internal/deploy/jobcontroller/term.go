package jobcontroller

import (
	"context"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// term is the controller's state during one period of leadership.
type term struct {
	Config
	leadership *leader.Term
	index      *index
	metrics    *metrics
	started    time.Time

	goroutines sync.WaitGroup
	active     sync.Map // keys of the goroutines that are running
	// conditions holds an alert.List, by job name or run UID, that says why it is not progressing.
	conditions sync.Map
	// hostChoices holds a hostChoice by run UID.
	hostChoices sync.Map
	// orphans holds an orphanedRun by run UID.
	orphans sync.Map
}

func (t *term) run(ctx context.Context) {
	defer t.goroutines.Wait()
	tick := time.NewTicker(hostInterval)
	defer tick.Stop()
	for {
		for _, s := range t.index.all() {
			t.start(s.name, func() { t.manageJob(ctx, s.name) })
		}
		t.stopStrays(ctx)
		select {
		case <-t.index.added:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// start calls f in a new goroutine, unless the one with this key is still running.
func (t *term) start(key string, f func()) {
	if _, running := t.active.LoadOrStore(key, true); !running {
		t.goroutines.Go(func() {
			defer t.active.Delete(key)
			defer t.conditions.Delete(key)
			f()
		})
	}
}

// A stepFunc does the next piece of work for a job or run. It is called again when the job's records
// change or after wait, until it returns done.
type stepFunc func(s *snapshot) (wait time.Duration, done bool, err error)

// reconcile repeats step, with backoff after errors. It reports them as conditions under key.
func (t *term) reconcile(ctx context.Context, jobName, key string, step stepFunc) {
	var backoff time.Duration
	for ctx.Err() == nil {
		s := t.index.get(jobName)
		wait, done, err := step(s)
		switch {
		case ctx.Err() != nil, done && err == nil:
			return
		case store.AsConflict(err) != nil:
			wait = progressInterval // the index is about to change
		case err != nil:
			backoff = retry.Double(backoff, initialBackoff, maxBackoff)
			wait = backoff
			t.conditions.Store(key, alert.List{alert.New("ReconcileFailed", "Retrying after an error: {error}", err)})
			t.Logger.Warn("cannot reconcile job", "job", jobName, "error", err, "retry_in", wait)
		case backoff > 0:
			backoff = 0
			t.conditions.Delete(key)
		}
		select {
		case <-s.outdated:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}

func (t *term) conditionsOf(key string) alert.List {
	v, _ := t.conditions.Load(key)
	list, _ := v.(alert.List)
	return list
}

// commit applies tx if this replica is still the leader, and waits until the index includes it.
func (t *term) commit(ctx context.Context, tx *records.Tx) error {
	if err := tx.Err(); err != nil {
		return err
	}
	sequence, err := t.leadership.Apply(ctx, tx.Transaction)
	if err != nil {
		return err
	}
	return t.waitIndexed(ctx, sequence)
}

// waitIndexed returns when the index includes a commit, or when the term ends and it never will.
func (t *term) waitIndexed(ctx context.Context, sequence uint64) error {
	bounded, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.leadership.Context(), cancel)()
	return t.leadership.WaitIndexed(bounded, sequence)
}

// saveRun replaces the given version of a run's record.
func (t *term) saveRun(ctx context.Context, r runDoc) error {
	var tx records.Tx
	tx.Essential = !r.Value.Open() // finishing a run frees space
	records.Put(&tx, job.KindRun, r.Value.Key(), r.Version, r.Value)
	return t.commit(ctx, &tx)
}

// stopStrays stops tasks that run in slots that no run has. Their hosts were lost, and have returned.
func (t *term) stopStrays(ctx context.Context) {
	hosts := t.HostStates()
	for k := range hosts {
		h := &hosts[k]
		for _, i := range h.Tasks {
			if service.IsReleaseSlot(i.Slot) {
				continue // it belongs to a deploy
			}
			r := t.index.get(i.Service).run(i.Revision).Value
			if t.noteOrphan(i.Service, i.Revision, i.RevisionUID) || r.Suspended && r.UID == i.RevisionUID {
				continue // it was started after the restored backup, and may finish
			}
			if h.Kubernetes && r.UID != i.RevisionUID {
				continue // a runtime is never lost, so the store has been replaced
			}
			_, assigned := r.Workers.Find(i.Slot)
			if assigned || !h.Reachable() || i.State == fleet.InstanceDraining || t.index.get(i.Service).check() != nil {
				continue
			}
			t.start("stop/"+i.Slot, func() {
				stop := workload.Stop{Slot: i.Slot, RevisionUID: i.RevisionUID, Reason: "the task was given up while the host was lost"}
				if err := t.stopSlot(ctx, h.Name, stop); err != nil && ctx.Err() == nil {
					t.Logger.Warn("cannot stop an unassigned task", "host", h.Name, "slot", i.Slot, "error", err)
				}
			})
		}
	}
}

// orphanedRun is a run that was created after the restored backup, and whose workers were still on hosts.
type orphanedRun struct {
	job, name string
	lastSeen  time.Time
}

// noteOrphan reports whether a worker's run is an [orphanedRun], and if so records it for an alert.
func (t *term) noteOrphan(jobName, run, uid string) bool {
	orphaned := t.index.lostPeriod().Created(uid) && t.index.get(jobName).run(run).Value.UID != uid
	if orphaned {
		t.orphans.Store(uid, orphanedRun{jobName, run, time.Now()})
	}
	return orphaned
}

func (t *term) stopSlot(ctx context.Context, host string, stop workload.Stop) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return t.Hosts.Stop(ctx, t.leadership.Epoch(), host, stop)
}
