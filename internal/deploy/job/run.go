package job

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	// MaxUnfinishedRuns limits the pending and running runs of one job.
	MaxUnfinishedRuns = 100
	// MaxFailedTasks is the number of finally failed tasks at which a run is stopped early. It bounds
	// the records that a broken program can accumulate.
	MaxFailedTasks = 1000
)

// Phase is the step of its lifecycle that a run has reached.
type Phase string

const (
	Pending  Phase = "pending"  // nothing has been published
	Running  Phase = "running"  // the queue is recorded; tasks are published and workers placed
	Stopping Phase = "stopping" // the result is recorded; workers are being stopped
	Settling Phase = "settling" // the counts are recorded; the queue is being cleaned up
	Finished Phase = "finished"
)

// Result is the outcome of a run.
type Result string

const (
	Succeeded Result = "succeeded"
	Failed    Result = "failed"
	Cancelled Result = "cancelled"
)

// Run is one execution of a job.
type Run struct {
	Name string `json:"name"`
	Job  string `json:"job"`
	// UID is a ULID that distinguishes runs that reuse a name.
	UID string `json:"uid"`
	// Number orders the runs of a job.
	Number int32 `json:"number"`
	// Spec is the job's definition when the run was created, with overrides and defaults.
	Spec      Spec   `json:"spec"`
	RequestID string `json:"requestID,omitempty"`
	By        string `json:"by,omitempty"`
	Tenant    string `json:"tenant,omitempty"` // see [service.Author]

	// DeployDigest is set for a run on deploy. It is the [Deployment.Digest] of its template.
	DeployDigest string `json:"deployDigest,omitempty"`

	UserNumber workload.UserNumber `json:"userNumber,omitzero"` // of the job

	ScheduledFor time.Time `json:"scheduledFor,omitzero"`
	CreatedAt    time.Time `json:"createdAt"`
	StartedAt    time.Time `json:"startedAt,omitzero"`
	FinishedAt   time.Time `json:"finishedAt,omitzero"`

	// Suspended keeps an open run from starting tasks. A restore sets it, because they may have run since.
	Suspended bool `json:"suspended,omitempty"`

	Phase  Phase  `json:"phase"`
	Result Result `json:"result,omitempty"`
	// Cause explains a result other than success.
	Cause alert.Alert `json:"cause,omitzero"`

	// QueueID identifies the queue that holds the tasks. PublishedBefore is that queue's published
	// count before the run's first publish; the run's tasks are found by scanning from there.
	QueueID         string `json:"queueID,omitempty"`
	PublishedBefore int64  `json:"publishedBefore,omitempty"`

	Workers Workers `json:"workers,omitzero"`
	// Progress is recorded on entering [Settling]. Until then, the queue has the current values.
	Progress Progress `json:"progress,omitzero"`
}

// Workers places a run on hosts. Each slot is a worker, which runs one task at a time.
type Workers struct {
	Slots []service.Slot `json:"slots,omitempty"`
	// Leaving lists the slots that may no longer lease tasks, until their processes have exited.
	Leaving   []service.Slot `json:"leaving,omitempty"`
	NextIndex int            `json:"nextIndex,omitempty"`
	// Hosts lists every host that has had a slot, and so may have logs.
	Hosts []string `json:"hosts,omitempty"`
	// LostHosts lists the hosts whose slots were given up without a confirmed stop.
	LostHosts []string `json:"lostHosts,omitempty"`
}

// Find returns the active or leaving slot with the given ID.
func (w Workers) Find(id string) (service.Slot, bool) {
	for _, slots := range [][]service.Slot{w.Slots, w.Leaving} {
		if i := slices.IndexFunc(slots, func(s service.Slot) bool { return s.ID == id }); i >= 0 {
			return slots[i], true
		}
	}
	return service.Slot{}, false
}

// Progress counts a run's tasks by state. The remaining tasks have not started.
type Progress struct {
	Running   int `json:"running,omitempty"`
	Retrying  int `json:"retrying,omitempty"`
	Succeeded int `json:"succeeded,omitempty"`
	Failed    int `json:"failed,omitempty"`
	// Tasks describes some of the failed, running and retrying tasks.
	Tasks []Task `json:"tasks,omitempty"`
}

// TaskState is the state of a task that has started but not succeeded.
type TaskState string

const (
	TaskRunning  TaskState = "running"
	TaskRetrying TaskState = "retrying"
	TaskFailed   TaskState = "failed"
)

// Task describes one task of a run.
type Task struct {
	Index     int       `json:"index"`
	State     TaskState `json:"state"`
	Attempts  int       `json:"attempts"`
	Host      string    `json:"host,omitempty"` // while running
	LastError string    `json:"lastError,omitempty"`
	RetryAt   time.Time `json:"retryAt,omitzero"`
}

// NewRun returns a pending run of spec. A scheduled run is named after its time, in UTC, and any other
// after its number.
func NewRun(jobName string, spec Spec, number int32, uid string, scheduledFor, now time.Time) Run {
	name := workload.RevisionName(jobName, number)
	if !scheduledFor.IsZero() {
		name = jobName + "-" + scheduledFor.UTC().Format("20060102t150405")
	}
	return Run{
		Name: name, Job: jobName, UID: uid, Number: number, Spec: spec.WithDefaults(),
		ScheduledFor: scheduledFor, CreatedAt: now, Phase: Pending,
	}
}

// Key returns the name of the run's record.
func (r Run) Key() string { return r.Job + "/" + r.Name }

// OwnerOf returns the job to which the run with the given record name belongs.
func OwnerOf(runKey string) string {
	name, _, _ := strings.Cut(runKey, "/")
	return name
}

var runNamePattern = regexp.MustCompile(`.-(\d{5,}|\d{8}t\d{6})$`)

// IsRunName reports whether [NewRun] could have chosen name.
func IsRunName(name string) bool { return runNamePattern.MatchString(name) }

// JobOf returns the job to which a run with the given name would belong.
func JobOf(runName string) string { return runName[:max(strings.LastIndexByte(runName, '-'), 0)] }

// SharedQueueName returns the name of the queue that a job's runs share.
func SharedQueueName(jobName string) string { return jobName + "/shared" }

// QueueName returns the name of the queue for the run's tasks.
func (r Run) QueueName() string {
	if r.Spec.QueueMode == PerRunQueue {
		return r.Job + "/" + r.Name
	}
	return SharedQueueName(r.Job)
}

// Open reports whether the run's result is still undecided.
func (r Run) Open() bool { return r.Phase == Pending || r.Phase == Running }

// WaitsFor reports whether r must not start yet because of another run of its job.
func (r Run) WaitsFor(other Run) bool {
	takesTurns := r.Spec.QueueMode == SharedQueue || !r.ScheduledFor.IsZero() && r.Spec.Schedule.Overlap != OverlapAllow
	takesTurns = takesTurns || r.Spec.Template.SingleWriter() || other.Spec.Template.SingleWriter()
	return takesTurns && other.Number < r.Number && other.Phase != Finished
}

// Close returns the run with its result recorded and all workers marked to stop.
func (r Run) Close(result Result, cause alert.Alert) Run {
	r.Phase, r.Result, r.Cause, r.Suspended = Stopping, result, cause, false
	r.Workers.Slots, r.Workers.Leaving = nil, slices.Concat(r.Workers.Leaving, r.Workers.Slots)
	return r
}

// Revision presents the run as a revision, so that it shares the rules for placement and for access
// to artifacts and secrets.
func (r Run) Revision() service.Revision {
	return service.Revision{
		Name: r.Name, Service: r.Job, UID: r.UID, State: service.RevisionServing, Template: r.Spec.Template,
		Digest: r.Spec.Template.Digest(""), UserNumber: r.UserNumber,
		Slots: r.Workers.Slots, Leaving: r.Workers.Leaving, NextIndex: r.Workers.NextIndex,
	}
}

// Place returns the run's workers after marking the misplaced ones and those on lost and draining hosts to stop, and adding
// others until there are n. If not all fit, it adds those that do, and returns the reason.
func (r Run) Place(n int, misplaced []service.Slot, cs *service.ClusterState) (Workers, error) {
	before := r.Revision()
	p := placement.Place(before, placement.WorkerGoal(before, n, r.Spec.Parallelism, misplaced, cs), cs)
	rev := p.Revision
	hosts := slices.Clone(r.Workers.Hosts)
	for i := len(rev.Slots) - len(p.Added); i < len(rev.Slots); i++ {
		// The suffix keeps a host from confusing the slot with that of an earlier workload of this name.
		rev.Slots[i].ID += "." + r.UID
		hosts = append(hosts, rev.Slots[i].Host)
	}
	slices.Sort(hosts)
	w := r.Workers
	w.Slots, w.Leaving, w.NextIndex, w.Hosts = rev.Slots, rev.Leaving, rev.NextIndex, slices.Compact(hosts)
	return w, p.Shortage
}

// Assignment returns the command that makes a host run the run's tasks in a slot.
func (r Run) Assignment(slot string) workload.Assignment {
	a := r.Revision().Assignment(slot, 0)
	a.Tasks = workload.TaskSource{Queue: r.QueueName(), QueueID: r.QueueID, Count: r.Spec.Tasks, Timeout: r.Spec.TaskTimeout}
	if !r.ScheduledFor.IsZero() {
		a.Tasks.ScheduledTime = r.ScheduledFor.UTC().Format(time.RFC3339)
	}
	return a
}

// Outcome returns the result that a run with this progress has reached, or "" if it continues.
func (r Run) Outcome(p Progress) (Result, alert.Alert) {
	logs := fmt.Sprintf(" To see their output, run `fairlead logs %s`.", r.Name)
	switch {
	case p.Succeeded == r.Spec.Tasks:
		return Succeeded, alert.Alert{}
	case p.Succeeded+p.Failed == r.Spec.Tasks:
		return Failed, alert.New("TasksFailed", "{failed} of {tasks} tasks failed."+logs, p.Failed, r.Spec.Tasks)
	case p.Failed >= MaxFailedTasks:
		return Failed, alert.New("TooManyFailures", "The run was stopped after {failed} tasks failed."+logs, p.Failed)
	}
	return "", alert.Alert{}
}

// ScheduleDecision is what to do about a job's due times.
type ScheduleDecision struct {
	Start   []time.Time // create a run for each
	Replace bool        // cancel all open runs
	// Skipped explains why the latest due time creates no run. It is zero if it does.
	Skipped alert.Alert
}

// Decide applies a schedule's policies to the due times, which must not be empty, and to the job's
// unfinished runs.
func (s Schedule) Decide(due []time.Time, unfinished []Run, now time.Time) ScheduleDecision {
	s = s.withDefaults()
	latest := due[len(due)-1]
	skip := func(reason alert.Reason, cause string, values ...any) ScheduleDecision {
		return ScheduleDecision{Skipped: alert.New(reason, "The run for {time} was skipped ", latest).Append(cause, values...)}
	}
	waiting := slices.IndexFunc(unfinished, func(r Run) bool { return r.Phase == Pending && !r.ScheduledFor.IsZero() })
	room := MaxUnfinishedRuns - len(unfinished)
	switch {
	case s.CatchUp == CatchUpNone && now.Sub(latest) > LateAfter:
		return skip("ScheduleMissed", "because the control plane was unavailable and catch-up is off.")
	case s.Overlap == OverlapSkip && len(unfinished) > 0:
		return skip("PreviousRunUnfinished", "because run {run} had not finished.", unfinished[0].Name)
	case s.Overlap == OverlapWait && s.CatchUp != CatchUpAll && waiting >= 0:
		return skip("RunAlreadyWaiting", "because run {run} was already waiting to start.", unfinished[waiting].Name)
	case room <= 0:
		return skip("TooManyRuns", "because the job had {runs} unfinished runs.", len(unfinished))
	}
	count := 1
	if s.CatchUp == CatchUpAll {
		count = min(len(due), room)
	}
	return ScheduleDecision{Start: due[len(due)-count:], Replace: s.Overlap == OverlapReplace}
}
