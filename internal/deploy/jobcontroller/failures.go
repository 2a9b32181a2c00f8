package jobcontroller

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// maxPrepareFailures is how often in a row a host may fail to fetch a program before the run avoids it.
const maxPrepareFailures = 3

// hostChoice tells which hosts should get a run's tasks. The zero value has no preference.
type hostChoice struct {
	revision service.Revision
	failures *service.FailureLog
	usable   []string // hosts that have a worker or room for one; not necessarily all
}

func newHostChoice(r job.Run, cs *service.ClusterState) hostChoice {
	c := hostChoice{revision: r.Revision(), failures: cs.Failures}
	c.usable = placement.OtherHosts(c.revision, 2, cs)
	for _, s := range r.Workers.Slots {
		if cs.Hosts[s.Host].Reachable() && !slices.Contains(c.usable, s.Host) {
			c.usable = append(c.usable, s.Host)
		}
	}
	return c
}

// hasAlternative reports whether the run can use a host other than this one.
func (c hostChoice) hasAlternative(host string) bool {
	return slices.ContainsFunc(c.usable, func(other string) bool { return other != host && !c.failures.Blames(c.revision, other) })
}

// shuns reports whether the host's workers must leave all tasks to others.
func (c hostChoice) shuns(host string) bool {
	return c.failures.Blames(c.revision, host) && c.hasAlternative(host)
}

// hostChoiceOf returns the latest choice for the run with the given UID.
func (t *term) hostChoiceOf(runUID string) hostChoice {
	v, _ := t.hostChoices.Load(runUID)
	c, _ := v.(hostChoice)
	return c
}

// misplacedWorkers returns the idle workers that should be replaced on other hosts, and the hosts on
// which the tasks that await a retry have failed.
func (c hostChoice) misplacedWorkers(tasks taskqueue.Progress, cs *service.ClusterState) (_ []service.Slot, failedOn map[string]bool) {
	busy, failedOn := map[string]bool{}, map[string]bool{}
	for _, task := range tasks.Tasks {
		if task.State == taskqueue.TaskLeased {
			busy[task.Holder] = true
		} else if task.State == taskqueue.TaskRetrying {
			failedOn[task.Host] = true
		}
	}
	idle := slices.DeleteFunc(slices.Clone(c.revision.Slots), func(s service.Slot) bool { return busy[s.ID] })
	stranded := len(idle) > 0 && tasks.Ready == 0 && !slices.ContainsFunc(idle, func(s service.Slot) bool { return !failedOn[s.Host] })
	if shunned := slices.DeleteFunc(slices.Clone(idle), func(s service.Slot) bool { return !c.shuns(s.Host) }); len(shunned) > 0 {
		if len(placement.OtherHosts(c.revision, 1, cs)) > 0 {
			return shunned, failedOn
		}
	} else if stranded && len(placement.OtherHosts(c.revision, 1, cs.Avoiding(failedOn))) > 0 {
		return idle[:1], failedOn
	}
	return nil, failedOn
}

// recordPrepareFailures logs the hosts that have workers of r, but cannot get its program.
func (m *workerManager) recordPrepareFailures(r job.Run, cs *service.ClusterState) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, c := range m.hosts {
		hasWorker := slices.ContainsFunc(r.Workers.Slots, func(s service.Slot) bool { return s.Host == name })
		if hasWorker && (errors.Is(c.prepareErr, errcode.Invalid) || c.prepareFailures >= maxPrepareFailures) {
			cs.Failures.Fail(r.Revision(), name, "the program cannot be installed", cs.Now)
			c.failureRecorded = true
		}
	}
}

// volumeFailure reports whether a host has refused a task because a service or pool writes to its volume, which
// the host may know under another name. No other host is tried, since it would not see that writer.
func (m *workerManager) volumeFailure(r job.Run) (cause alert.Alert, failed bool) {
	if len(r.Spec.Template.AllVolumes()) == 0 {
		return alert.Alert{}, false
	}
	for _, h := range m.HostStates() {
		for _, i := range h.Tasks {
			if i.RevisionUID == r.UID && i.ExitReason == fleet.ExitVolumeTaken {
				return alert.New("VolumeInUse", "Host {host} refused a task: {error}. "+
					"Mount the volume read-only, or use another directory.", h.Name, i.Detail), true
			}
		}
	}
	return alert.Alert{}, false
}

// podConditions returns what keeps the runtime h from starting r's tasks. It sets podFailure once all of r's pods have
// had an obstacle for too long that room in the cluster would not remove.
func (m *workerManager) podConditions(r job.Run, h fleet.HostState) (conditions alert.List) {
	since, hopeless := cmp.Or(m.blockedSince, time.Now()), true
	if m.blockedSince = (time.Time{}); h.PauseReason() != "" {
		return alert.List{alert.New("RuntimePaused", "The run is {cause}.", h.PauseReason())}
	}
	for _, i := range h.Tasks {
		if w := service.PodWaitOf(r.Spec.Template, *i); i.RevisionUID == r.UID {
			if hopeless = hopeless && w.Blocked() && !w.Expected && w.Reason != fleet.WaitQuota; w.Blocked() && conditions == nil {
				conditions.Add(alert.Reason(w.Reason), "A task cannot start: {error}. "+service.PodAdvice(saga.Code(w.Reason)), strings.TrimSuffix(w.Text, "."))
			}
		}
	}
	if hopeless && conditions != nil {
		if m.blockedSince = since; time.Since(since) >= r.Spec.Template.EffectiveReadyTimeout() {
			m.podFailure = conditions[0]
		}
	}
	return conditions
}

// startFailure reports whether a host has found that the run's template cannot work, and no other host is
// worth trying.
func (m *workerManager) startFailure(r job.Run) (cause alert.Alert, failed bool) {
	choice := m.hostChoiceOf(r.UID)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.hosts)) {
		c := m.hosts[name]
		hasWorker := slices.ContainsFunc(r.Workers.Slots, func(s service.Slot) bool { return s.Host == name })
		if hasWorker && c.failureRecorded && errors.Is(c.prepareErr, errcode.Invalid) && !choice.shuns(name) {
			return alert.New("CannotStart", "Tasks cannot start on host {host}: {error}", name, c.prepareErr), true
		}
	}
	return m.podFailure, m.podFailure.Reason != ""
}
