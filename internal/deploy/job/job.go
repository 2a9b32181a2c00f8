// Package job defines the records of jobs and their runs, and the rules for validating and scheduling
// them. A [Job] is a definition, and a [Run] is one execution of its tasks. The package uses no clock,
// I/O or goroutines.
package job

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Kinds of stored records.
var (
	KindJob    = kind.New[Job]("job")           // by job
	KindStatus = kind.New[Status]("job-status") // by job
	KindRun    = kind.New[Run]("job-run")       // by JOB/RUN
)

// Defaults and limits of a [Spec].
const (
	DefaultMaxRetries   = 3
	defaultParallelism  = 100
	defaultTaskTimeout  = 10 * time.Minute
	defaultHistoryLimit = 20

	MaxParallelism  = 1000
	maxTasks        = 10_000_000
	maxRetries      = 100
	maxTaskTimeout  = 7 * 24 * time.Hour
	maxHistoryLimit = 1000
)

// Job is the requested state of a job. Every change increments Generation.
type Job struct {
	Name       string     `json:"name"`
	Generation int32      `json:"generation"`
	Spec       Spec       `json:"spec"`
	Deployment Deployment `json:"deployment,omitzero"`
	// UserNumber selects the same IDs until the job is deleted.
	UserNumber workload.UserNumber `json:"userNumber,omitzero"`
	// Tenant is as in [service.Desired].
	Tenant string `json:"tenant,omitempty"`
	// ScheduleSince is when the schedule's times last changed or it was resumed. Earlier times create no
	// runs.
	ScheduleSince time.Time `json:"scheduleSince,omitzero"`
	// SuspendedByRestore is set until an operator has suspended or resumed the schedule again.
	SuspendedByRestore bool `json:"suspendedByRestore,omitempty"`
	// Deleted requests the job's deletion. The controller removes this record last.
	Deleted bool      `json:"deleted,omitempty"`
	By      string    `json:"by,omitempty"`
	At      time.Time `json:"at"`
}

// CheckNotDeleted returns an errcode.Conflict error if the job is being deleted.
func (j Job) CheckNotDeleted() error {
	if j.Deleted {
		return errcode.New(errcode.Conflict, "wait until `fairlead get jobs` no longer shows it", "job %s is being deleted", j.Name)
	}
	return nil
}

// Status is the controller's record of a job. It is written in every commit that creates a run.
type Status struct {
	// LastNumber is the number of the newest run.
	LastNumber int32 `json:"lastNumber,omitempty"`
	// Handled lists the periods whose scheduled times have been handled, in order. The schedule continues
	// after the last one that has begun. A single cursor would stop it after the clock was ahead.
	Handled []Period `json:"handled,omitempty"`
	// Skipped explains why the time that was handled last created no run. It is zero if it created one.
	Skipped alert.Alert `json:"skipped,omitzero"`
}

// Period is a run of consecutive scheduled times, including both ends.
type Period struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// QueueMode selects the queue that holds a run's tasks.
type QueueMode string

const (
	SharedQueue QueueMode = "shared"  // one queue for the job; runs take turns
	PerRunQueue QueueMode = "per-run" // one queue for each run; runs may overlap
)

// Spec defines a job. Except for MaxRetries, zero fields select defaults.
type Spec struct {
	Template    workload.Template `json:"template"`
	Tasks       int               `json:"tasks,omitempty"`
	Parallelism int               `json:"parallelism,omitempty"`
	// MaxRetries is the number of attempts that each task gets after its first.
	MaxRetries  int           `json:"maxRetries"`
	TaskTimeout time.Duration `json:"taskTimeout,omitempty"` // for each attempt
	QueueMode   QueueMode     `json:"queueMode,omitempty"`
	Schedule    Schedule      `json:"schedule,omitzero"`
	// HistoryLimit is the number of finished runs to keep.
	HistoryLimit int               `json:"historyLimit,omitempty"`
	Labels       map[string]string `json:"labels,omitempty"`
	Annotations  map[string]string `json:"annotations,omitempty"`
	// RunOnDeploy starts one run for each new template, once the releases of DependsOn have succeeded.
	RunOnDeploy bool     `json:"runOnDeploy,omitempty"`
	DependsOn   []string `json:"dependsOn,omitempty"`
}

// WithDefaults fills in the unset fields, and limits Parallelism to the number of tasks.
func (s Spec) WithDefaults() Spec {
	s.Tasks = cmp.Or(s.Tasks, 1)
	if s.Template.SingleWriter() {
		s.Parallelism = cmp.Or(s.Parallelism, 1)
	}
	s.Parallelism = min(cmp.Or(s.Parallelism, defaultParallelism), s.Tasks)
	s.TaskTimeout = cmp.Or(s.TaskTimeout, defaultTaskTimeout)
	s.QueueMode = cmp.Or(s.QueueMode, SharedQueue)
	s.HistoryLimit = cmp.Or(s.HistoryLimit, defaultHistoryLimit)
	if s.Schedule.Cron != "" {
		s.Schedule = s.Schedule.withDefaults()
	}
	return s
}

// Equal reports whether two specs have the same fields. Nil and empty collections are equal.
func (s Spec) Equal(o Spec) bool {
	return s.Template.Equal(o.Template) && s.Tasks == o.Tasks && s.Parallelism == o.Parallelism &&
		s.MaxRetries == o.MaxRetries && s.TaskTimeout == o.TaskTimeout && s.QueueMode == o.QueueMode &&
		s.Schedule == o.Schedule && s.HistoryLimit == o.HistoryLimit &&
		s.RunOnDeploy == o.RunOnDeploy && slices.Equal(s.DependsOn, o.DependsOn) &&
		maps.Equal(s.Labels, o.Labels) && maps.Equal(s.Annotations, o.Annotations)
}

// Validate returns an error if the job cannot be run.
func (s Spec) Validate() error {
	for _, f := range []struct {
		name            string
		value, min, max int
	}{
		{"number of tasks", s.Tasks, 1, maxTasks},
		{"parallelism", s.Parallelism, 1, MaxParallelism},
		{"number of retries", s.MaxRetries, 0, maxRetries},
		{"history limit", s.HistoryLimit, 1, maxHistoryLimit},
	} {
		if f.value < 0 || f.value > f.max {
			return naming.Invalidf("", "invalid %s %d: must be between %d and %d", f.name, f.value, f.min, f.max)
		}
	}
	switch {
	case s.TaskTimeout != 0 && (s.TaskTimeout < time.Second || s.TaskTimeout > maxTaskTimeout):
		return naming.Invalidf("", "invalid task timeout %s: must be between 1s and 168h", s.TaskTimeout)
	case s.QueueMode != "" && s.QueueMode != SharedQueue && s.QueueMode != PerRunQueue:
		return naming.Invalidf("use shared or per-run; a job cannot use a named queue, but a worker pool can",
			"unknown queue mode %q", s.QueueMode)
	case s.Schedule.Overlap == OverlapAllow && s.QueueMode != PerRunQueue:
		return naming.Invalidf("add --queue per-run, or choose another overlap policy",
			"overlapping runs cannot share a queue")
	}
	return cmp.Or(s.Schedule.validate(), naming.CheckLabels(s.Labels), naming.CheckAnnotations(s.Annotations),
		s.Template.Validate(), s.checkWriters())
}

// checkWriters rejects the settings under which two tasks would write to a volume that allows one writer.
func (s Spec) checkWriters() error {
	if s.Schedule.Overlap == OverlapAllow {
		return s.Template.CheckWriters(2, "overlapping runs", "choose another overlap policy")
	}
	return s.Template.CheckWriters(s.Parallelism, fmt.Sprintf("%d tasks at once", s.Parallelism), "set the parallelism to 1")
}

// WithSpec returns the job's next generation.
func (j Job) WithSpec(spec Spec, author service.Author) Job {
	before, after := j.Spec.Schedule.withDefaults(), spec.Schedule.withDefaults()
	if before.Cron != after.Cron || before.TimeZone != after.TimeZone || before.Suspended != after.Suspended {
		j.ScheduleSince = author.At
	}
	j.SuspendedByRestore = j.SuspendedByRestore && after.Suspended
	j.Generation++
	j.Spec, j.By, j.At, j.Tenant = spec, author.By, author.At, cmp.Or(author.Tenant, j.Tenant)
	return j
}

// Overrides changes a job's settings for one run. Zero fields change nothing.
type Overrides struct {
	Tasks, Parallelism int
	TaskTimeout        time.Duration
	Env                map[string]string // added to the template's
}

// Apply returns s with the overrides, or an error if the result is invalid.
func (o Overrides) Apply(s Spec) (Spec, error) {
	s.Tasks, s.Parallelism = cmp.Or(o.Tasks, s.Tasks), cmp.Or(o.Parallelism, s.Parallelism)
	s.TaskTimeout = cmp.Or(o.TaskTimeout, s.TaskTimeout)
	if len(o.Env) > 0 {
		env := map[string]string{}
		maps.Copy(env, s.Template.Env)
		maps.Copy(env, o.Env)
		s.Template.Env = env
	}
	return s, s.Validate()
}
