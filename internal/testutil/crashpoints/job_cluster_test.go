package crashpoints_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
	"github.com/fairlead-platform/fairlead/view"
)

// jobCluster runs the real job controller and task queues against two simulated hosts. It restarts
// the control plane whenever that crashes.
type jobCluster struct {
	controller.Hosts // only Prepare, Assign and Stop are implemented

	t     *testing.T
	ctx   context.Context
	store store.Store
	// task returns how long an attempt takes, and its failure if any.
	task       func(a workload.Assignment, attempt workload.TaskAttempt) (time.Duration, string)
	goroutines sync.WaitGroup
	failures   service.FailureLog

	mu         sync.Mutex
	control    *jobcontroller.Controller
	crash      func()
	downtime   time.Duration // before the next restart, in addition to the usual delay
	connection uint64
	refusal    fleet.ExitReason // reported with every task
	lost       map[string]bool
	draining   map[string]bool
	workers    map[string]*jobWorker // by slot
	started    map[string][]string   // "INDEX/ATTEMPT" of every process, by run
	accepted   map[string][]int      // indexes whose success was acknowledged, by run
}

type jobWorker struct {
	host       string
	assignment workload.Assignment
	stop       context.CancelFunc
	busy       bool // it has a process or an undelivered result
}

var jobHosts = []string{"h1", "h2"}

func (c *jobCluster) runControl(injector *crashpoints.PlanInjector) {
	for first := true; c.ctx.Err() == nil; first = false {
		ctx, kill := context.WithCancel(c.ctx)
		process := injector.NewProcess(first, kill)
		st := process.Store(c.store)
		elector := leader.New(leader.Config{Store: st, Name: "control", ExclusiveStore: true})
		queues := taskqueue.New(elector, taskqueue.Config{Store: st})
		jobs := jobcontroller.New(elector, jobcontroller.Config{Queues: queues, Hosts: process.Hosts(c), HostStates: c.hostStates, Placer: c})
		c.mu.Lock()
		c.control, c.crash = jobs, process.Crash
		c.connection++
		c.mu.Unlock()
		elector.Run(ctx, queues, jobs)
		var downtime time.Duration
		c.locked(func() { downtime, c.downtime = c.downtime, 0 })
		retry.Sleep(c.ctx, downtime+300*time.Millisecond)
	}
}

func (c *jobCluster) jobs() *jobcontroller.Controller {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.control
}

func (c *jobCluster) hostStates() (states []fleet.HostState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range jobHosts {
		h := fleet.HostState{Host: fleet.Host{Name: name}, Connected: !c.lost[name], Reported: true, FullReports: c.connection}
		h.Volumes = []string{"alias"}
		for slot, w := range c.workers {
			if a := w.assignment; w.host == name && w.busy {
				h.Tasks = append(h.Tasks, &fleet.Instance{Slot: slot, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, ExitReason: c.refusal})
			}
		}
		states = append(states, h)
	}
	return states
}

func (c *jobCluster) Place(_ context.Context, place func(*service.ClusterState) error) error {
	cs := &service.ClusterState{Observer: service.ReportsOnly{}, Now: time.Now(), Hosts: map[string]fleet.HostState{}, Failures: &c.failures}
	for _, h := range c.hostStates() {
		cs.Hosts[h.Name] = h
	}
	c.mu.Lock()
	cs.Expired, cs.Draining = maps.Clone(c.lost), maps.Clone(c.draining)
	c.mu.Unlock()
	return place(cs)
}

func (*jobCluster) BindVolumes(context.Context, service.Revision, string) error { return nil }

func (c *jobCluster) Prepare(_ context.Context, _ view.Epoch, _, _ string, t workload.Template) error {
	if t.Command[0] == "missing" {
		return errcode.Invalid
	}
	return nil
}

func (c *jobCluster) Assign(_ context.Context, _ view.Epoch, host string, a workload.Assignment) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lost[host] || c.ctx.Err() != nil {
		return errcode.Unavailable
	}
	if c.workers[a.Slot] == nil {
		ctx, stop := context.WithCancel(c.ctx)
		w := &jobWorker{host: host, assignment: a, stop: stop}
		c.workers[a.Slot] = w
		c.goroutines.Go(func() { c.work(ctx, w) })
	}
	return nil
}

func (c *jobCluster) Stop(_ context.Context, _ view.Epoch, _ string, s workload.Stop) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if w := c.workers[s.Slot]; w != nil {
		w.stop()
	}
	return nil
}

// loseHost kills a host with its tasks.
func (c *jobCluster) loseHost(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lost[name] = true
	for _, w := range c.workers {
		if w.host == name {
			w.stop()
		}
	}
}

// work follows the host's side of the task protocol until the slot is stopped.
func (c *jobCluster) work(ctx context.Context, w *jobWorker) {
	a := w.assignment
	grant := fleet.Placement{Host: w.host, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Slot: a.Slot, Queue: a.Tasks.Queue, QueueID: a.Tasks.QueueID}
	defer c.locked(func() { delete(c.workers, a.Slot) })
	for ctx.Err() == nil {
		attempt, err := c.jobs().LeaseTask(ctx, grant)
		if errors.Is(err, errcode.Forbidden) {
			return
		}
		if attempt == nil || !c.begin(ctx, w, *attempt) {
			retry.Sleep(ctx, 200*time.Millisecond)
			continue
		}
		duration, failure := c.task(a, *attempt)
		if !retry.Sleep(ctx, duration) {
			retry.Sleep(c.ctx, time.Second) // the process takes a while to exit
			return
		}
		for c.ctx.Err() == nil {
			err := c.jobs().FinishTask(c.ctx, grant, attempt.Lease, failure)
			if err == nil && failure == "" {
				c.locked(func() { c.accepted[a.Revision] = append(c.accepted[a.Revision], attempt.Index) })
			}
			if err == nil || errors.Is(err, errcode.Conflict) || errors.Is(err, errcode.Forbidden) {
				break
			}
			retry.Sleep(c.ctx, 200*time.Millisecond)
		}
		c.locked(func() { w.busy = false })
	}
}

// begin records the start of an attempt, and checks that it may run beside the others.
func (c *jobCluster) begin(ctx context.Context, w *jobWorker, attempt workload.TaskAttempt) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	a, parallel := w.assignment, 1
	for _, other := range c.workers {
		switch {
		case !other.busy || c.lost[other.host]:
		case other.assignment.RevisionUID == a.RevisionUID:
			parallel++
		case other.assignment.Tasks.Queue == a.Tasks.Queue:
			c.t.Errorf("%s started a task while %s had one from the same queue", a.Revision, other.assignment.Revision)
		}
	}
	if parallel > jobParallelism {
		c.t.Errorf("%s runs %d tasks at once", a.Revision, parallel)
	}
	w.busy = true
	c.started[a.Revision] = append(c.started[a.Revision], fmt.Sprintf("%d/%d", attempt.Index, attempt.Attempt))
	slices.Sort(c.started[a.Revision])
	return true
}

func (c *jobCluster) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// until retries a request, as a client would, until it succeeds.
func (c *jobCluster) until(what string, request func(*jobcontroller.Controller) error) {
	c.t.Helper()
	for deadline := time.Now().Add(10 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
		err := request(c.jobs())
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("%s: %v", what, err)
		}
	}
}
