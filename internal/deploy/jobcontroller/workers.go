package jobcontroller

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// workerManager places one run's workers, and sends hosts the commands that start and stop them.
// Commands run in the background, so that a slow host does not delay the others.
type workerManager struct {
	*term
	ctx      context.Context // of the commands
	cancel   context.CancelFunc
	commands sync.WaitGroup

	// These are used only by maintain.
	checkedAt      time.Time
	checkedVersion uint64    // of the run's record
	blockedSince   time.Time // since when none of the run's pods can start; see podConditions
	podFailure     alert.Alert

	mu    sync.Mutex
	hosts map[string]*hostCommands
}

// hostCommands records what one host has confirmed to this leader.
type hostCommands struct {
	preparing, sending bool // a goroutine is running
	prepared           bool
	assigned           map[string]bool // slot IDs
	stopped            map[string]bool // slot IDs
	connection         uint64          // the host's FullReports when assigned was last cleared
	clearedAt          time.Time
	prepareErr, err    error // the latest failures
	prepareFailures    int   // in a row
	failureRecorded    bool  // in the cluster's failure log
}

func newWorkerManager(ctx context.Context, t *term) *workerManager {
	m := &workerManager{term: t, hosts: map[string]*hostCommands{}}
	m.ctx, m.cancel = context.WithCancel(ctx)
	return m
}

func (m *workerManager) close() {
	m.cancel()
	m.commands.Wait()
}

// maintain brings the run's workers in line with its record and with the number of unfinished tasks.
func (m *workerManager) maintain(ctx context.Context, r runDoc, unfinished int) error {
	hosts := map[string]fleet.HostState{}
	for _, h := range m.HostStates() {
		hosts[h.Name] = h
	}
	if exited := m.exitedSlots(r.Value, hosts); len(exited) > 0 {
		return m.remove(ctx, r, exited)
	}
	if r.Version == m.checkedVersion && time.Since(m.checkedAt) < hostInterval {
		return nil
	}
	m.checkedVersion, m.checkedAt = r.Version, time.Now()
	conditions := m.sendCommands(r.Value, hosts)
	tasks, err := m.refundOrphanedLeases(ctx, r.Value)
	if err != nil {
		return err
	}
	var lost []service.Slot
	err = m.Placer.Place(ctx, func(cs *service.ClusterState) error {
		lost = slices.DeleteFunc(slices.Clone(r.Value.Workers.Leaving), func(s service.Slot) bool {
			return !cs.Lost(s.Host) || r.Value.Spec.Template.WritesNetworkVolume() && !cs.IsRetired(s.Host)
		})
		before := r.Value.Workers
		if len(lost) > 0 || r.Value.Phase != job.Running {
			return nil
		}
		m.recordPrepareFailures(r.Value, cs)
		choice := newHostChoice(r.Value, cs)
		m.hostChoices.Store(r.Value.UID, choice)
		misplaced, failedOn := choice.misplacedWorkers(tasks, cs)
		placed, shortage := r.Value.Place(unfinished, misplaced, cs.Avoiding(failedOn))
		if shortage != nil {
			conditions.Add("WaitingForCapacity", "Only {placed} of {wanted} tasks can run at once: {error}.",
				len(placed.Slots), min(unfinished, r.Value.Spec.Parallelism), errors.Unwrap(shortage))
		}
		if slices.Equal(placed.Slots, before.Slots) {
			return nil
		}
		r.Value.Workers = placed
		return m.saveRun(ctx, r)
	})
	m.conditions.Store(r.Value.UID, conditions)
	if err != nil || len(lost) == 0 {
		return err
	}
	for _, slot := range lost {
		// The attempt counts, so that a task that crashes its machine cannot circulate forever.
		err := m.Queues.Release(ctx, queueOf(r.Value), slot.ID, false, "host "+slot.Host+" was lost")
		if err != nil && !queueDeleted(err) {
			return err
		}
		if hosts := r.Value.Workers.LostHosts; !slices.Contains(hosts, slot.Host) {
			r.Value.Workers.LostHosts = append(slices.Clone(hosts), slot.Host)
		}
	}
	return m.remove(ctx, r, lost)
}

// exitedSlots returns the leaving slots that can no longer have a process or an unreported result.
func (m *workerManager) exitedSlots(r job.Run, hosts map[string]fleet.HostState) (exited []service.Slot) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, slot := range r.Workers.Leaving {
		h, sent := hosts[slot.Host], m.hosts[slot.Host]
		if h.Left || h.Reported && sent != nil && sent.stopped[slot.ID] &&
			!slices.ContainsFunc(h.Tasks, func(i *fleet.Instance) bool { return i.Slot == slot.ID }) {
			exited = append(exited, slot)
		}
	}
	return exited
}

func (m *workerManager) remove(ctx context.Context, r runDoc, leaving []service.Slot) error {
	r.Value.Workers.Leaving = service.SlotsExcept(r.Value.Workers.Leaving, leaving)
	return m.saveRun(ctx, r)
}

// refundOrphanedLeases frees the tasks that are leased to slots that the run no longer has, without
// counting the attempt. Such a slot was stopped on purpose, or leased the task as it was removed. It
// returns the tasks as it found them.
func (m *workerManager) refundOrphanedLeases(ctx context.Context, r job.Run) (taskqueue.Progress, error) {
	if r.Phase != job.Running {
		return taskqueue.Progress{}, nil
	}
	// Failed tasks are listed first. A run has few more than the limit, because it is then closed.
	found, err := m.Queues.Scan(ctx, queueOf(r), r.UID, r.PublishedBefore, job.MaxFailedTasks+2*job.MaxParallelism)
	for _, task := range found.Tasks {
		if _, assigned := r.Workers.Find(task.Holder); task.State == taskqueue.TaskLeased && !assigned && err == nil {
			err = m.Queues.Release(ctx, queueOf(r), task.Holder, true, "")
		}
	}
	return found, err
}

// sendCommands starts sending the commands that hosts have not confirmed, and returns the problems
// with the run's hosts.
func (m *workerManager) sendCommands(r job.Run, hosts map[string]fleet.HostState) (conditions alert.List) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range r.Workers.Hosts {
		onHost := func(slots []service.Slot) []service.Slot {
			return slices.DeleteFunc(slices.Clone(slots), func(s service.Slot) bool { return s.Host != name })
		}
		h, slots, leaving := hosts[name], onHost(r.Workers.Slots), onHost(r.Workers.Leaving)
		if len(slots)+len(leaving) == 0 {
			continue
		}
		if h.Kubernetes = r.Spec.Template.KubernetesRuntime() != ""; h.Kubernetes { // this leader may not have seen it
			h.Name = name
			conditions = append(conditions, m.podConditions(r, h)...)
		}
		if !h.Reachable() || !h.Reported {
			if !h.Kubernetes {
				conditions.Add("HostUnreachable", "Host {host} is unreachable. Its tasks keep running, and are given up if the host is lost.", name)
			}
			continue
		}
		c := m.hosts[name]
		if c == nil {
			c = &hostCommands{stopped: map[string]bool{}}
			m.hosts[name] = c
		}
		if c.connection != h.FullReports && len(r.Spec.Template.AllVolumes()) > 0 {
			c.prepared = false // the host may have returned without its data
		}
		if c.connection != h.FullReports || time.Since(c.clearedAt) >= reassignInterval {
			c.assigned, c.connection, c.clearedAt = map[string]bool{}, h.FullReports, time.Now()
		}
		if err := errors.Join(c.prepareErr, c.err); err != nil && h.PausedReason == "" {
			conditions.Add("HostCommandFailed", "Retrying on host {host}: {error}", name, err)
		} else if c.preparing && !h.Kubernetes {
			conditions.Add("Preparing", "Host {host} is downloading the program.", name)
		}
		if !c.prepared && !c.preparing && len(slots) > 0 {
			c.preparing = true
			m.commands.Go(func() { m.prepare(r, name, c) })
		}
		m.startSendingLocked(r, name, c)
	}
	return conditions
}

func (m *workerManager) prepare(r job.Run, host string, c *hostCommands) {
	ctx, cancel := context.WithTimeout(m.ctx, prepareTimeout)
	defer cancel()
	err := m.Hosts.Prepare(ctx, m.leadership.Epoch(), host, r.Name, r.Spec.Template)
	installed := err == nil
	if installed && len(r.Spec.Template.AllVolumes()) > 0 {
		err = m.Placer.BindVolumes(ctx, r.Revision(), host)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	c.preparing, c.prepared, c.prepareErr = false, err == nil, err
	if c.prepareFailures++; installed { // waiting for a volume is no failure of the host
		c.prepareFailures = 0
	}
	if c.prepared {
		m.startSendingLocked(r, host, c)
	}
}

// startSendingLocked starts a goroutine that sends a host its commands, one at a time, until one
// fails. It reads the record anew for each, so that it never assigns a slot that it has stopped.
func (m *workerManager) startSendingLocked(r job.Run, host string, c *hostCommands) {
	if c.sending {
		return
	}
	c.sending = true
	m.commands.Go(func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		defer func() { c.sending = false }()
		for {
			send, confirmed, slot := m.nextCommandLocked(m.index.get(r.Job).run(r.Name).Value, host, c)
			if send == nil {
				return
			}
			m.mu.Unlock()
			ctx, cancel := context.WithTimeout(m.ctx, commandTimeout)
			err := send(ctx)
			cancel()
			m.mu.Lock()
			if c.err = err; err != nil {
				return
			}
			confirmed[slot] = true
		}
	})
}

// nextCommandLocked returns a host's next command, or nil, and where to record its success.
func (m *workerManager) nextCommandLocked(r job.Run, host string, c *hostCommands) (send func(context.Context) error, confirmed map[string]bool, slot string) {
	epoch := m.leadership.Epoch()
	for _, s := range r.Workers.Leaving {
		if s.Host == host && !c.stopped[s.ID] {
			stop := workload.Stop{Slot: s.ID, RevisionUID: r.UID, Reason: "the run is over or the host is draining"}
			return func(ctx context.Context) error { return m.Hosts.Stop(ctx, epoch, host, stop) }, c.stopped, s.ID
		}
	}
	for _, s := range r.Workers.Slots {
		if s.Host == host && c.prepared && !c.assigned[s.ID] {
			return func(ctx context.Context) error { return m.Hosts.Assign(ctx, epoch, host, r.Assignment(s.ID)) }, c.assigned, s.ID
		}
	}
	return nil, nil, ""
}
