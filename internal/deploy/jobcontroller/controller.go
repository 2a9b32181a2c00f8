// Package jobcontroller runs jobs on the leader. One goroutine per job follows its schedule and trims
// its history, and one per unfinished run publishes the tasks, places workers on hosts and cleans up.
// Hosts lease the tasks through [Controller.LeaseTask]. See docs/adr/0049.
//
// All effects go through the store, [Queues] and [Hosts], so that tests can simulate a crash at each.
package jobcontroller

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Intervals, timeouts and limits.
const (
	progressInterval  = 100 * time.Millisecond // between checks of a run's tasks
	hostInterval      = time.Second            // between checks of a run's hosts
	reassignInterval  = time.Minute            // between repetitions of a slot's assignment
	clockInterval     = 10 * time.Second       // between checks of a schedule, in case the clock jumps
	commandTimeout    = 15 * time.Second       // for a host to accept an assign or stop command
	prepareTimeout    = 30 * time.Minute       // for a host to download a program or an image
	leaseWait         = 20 * time.Second       // for a task, before a worker must ask again
	resultTimeout     = 10 * time.Second       // for hosts to give a new leader the results that waited for it
	orphanAlertPeriod = time.Hour              // after the last sign of a run that the restored store lacks
	initialBackoff    = time.Second
	maxBackoff        = 30 * time.Second
	maxListedTasks    = 100
	maxBatchSize      = 100 // deletions per commit
)

// Queues stores the tasks of runs. [taskqueue.Manager] implements and documents it. A call that
// returns an error may still have taken effect.
type Queues interface {
	Ensure(ctx context.Context, spec taskqueue.Spec) (taskqueue.Info, error)
	Delete(ctx context.Context, ref taskqueue.Ref) error
	PublishRange(ctx context.Context, ref taskqueue.Ref, r taskqueue.Range) error
	Scan(ctx context.Context, ref taskqueue.Ref, run string, from int64, limit int) (taskqueue.Progress, error)
	Withdraw(ctx context.Context, ref taskqueue.Ref, run string, from int64) error
	Lease(ctx context.Context, ref taskqueue.Ref, req taskqueue.LeaseRequest) ([]taskqueue.Task, error)
	Complete(ctx context.Context, ref taskqueue.Ref, holder, lease string) error
	Fail(ctx context.Context, ref taskqueue.Ref, holder, lease, message string) error
	Release(ctx context.Context, ref taskqueue.Ref, holder string, refund bool, message string) error
}

// Hosts sends commands to hosts. They are idempotent, and one that returns an error may still have
// taken effect.
type Hosts interface {
	Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error
	Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error
	// Stop returns nil once the host has persisted the command and reported the slot's process.
	Stop(ctx context.Context, e view.Epoch, host string, s workload.Stop) error
}

// Placer shares the cluster's capacity with other workloads.
type Placer interface {
	// Place calls place with the current state of the cluster. No other workload can reserve memory
	// until place returns.
	Place(ctx context.Context, place func(*service.ClusterState) error) error
	// BindVolumes records that host has the data of the run's local volumes. It fails if another host has,
	// or if a volume may have another writer.
	BindVolumes(ctx context.Context, run service.Revision, host string) error
}

// Config configures a Controller. Logger and Metrics are optional.
type Config struct {
	Queues Queues
	Hosts  Hosts
	// HostStates returns the last reported state of every host. It is called often.
	HostStates func() []fleet.HostState
	Placer     Placer
	Logger     *slog.Logger
	Metrics    *prometheus.Registry
}

// Controller runs jobs while its replica is the leader. It is safe for
// concurrent use. On a standby, its methods return errcode.Unavailable.
type Controller struct {
	cfg     Config
	elector *leader.Elector
	metrics *metrics
	term    leader.Local[term]
}

// New returns a controller whose Task must be run by elector.
func New(elector *leader.Elector, cfg Config) *Controller {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	c := &Controller{cfg: cfg, elector: elector}
	c.metrics = newMetrics(cfg.Metrics, c.snapshots)
	return c
}

// Index implements [leader.Indexer].
func (c *Controller) Index(leadership *leader.Term) table.Index {
	c.term.Set(leadership, &term{Config: c.cfg, leadership: leadership, metrics: c.metrics, index: newIndex(), started: time.Now()})
	return c.term.Latest().index
}

// Lead implements [leader.Component].
func (c *Controller) Lead(leadership *leader.Term) { leadership.Go(c.term.Latest().run) }

// snapshots returns all jobs, or nil on a standby.
func (c *Controller) snapshots() []*snapshot {
	if t := c.term.Load(); t != nil {
		return t.index.all()
	}
	return nil
}

// The label is job_name because Prometheus sets job to the scrape target's.
const jobLabel = "job_name"

type metrics struct {
	runs, attempts, skipped *prometheus.CounterVec
}

func newMetrics(r *prometheus.Registry, jobs func() []*snapshot) *metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		runs:     counter("fairlead_job_runs_total", "Finished runs, by result: succeeded, failed or cancelled.", jobLabel, "result"),
		attempts: counter("fairlead_job_task_attempts_total", "Results that hosts reported for attempts: succeeded or failed.", jobLabel, "result"),
		skipped:  counter("fairlead_job_skipped_runs_total", "Scheduled times that created no run.", jobLabel),
	}
	state := &telemetry.Collector{Prefix: "fairlead_job_"}
	unfinished := state.Desc("unfinished_runs", "Runs that are pending, running or stopping.", jobLabel)
	lastSuccess := state.Desc("last_success_timestamp_seconds", "When the newest successful run finished, as a Unix time.", jobLabel)
	state.Scrape = func(out telemetry.Samples) {
		for _, s := range jobs() {
			out.Gauge(unfinished, float64(len(s.unfinished())), s.name)
			if at := s.latestWith(job.Succeeded).FinishedAt; !at.IsZero() {
				out.Gauge(lastSuccess, float64(at.Unix()), s.name)
			}
		}
	}
	if r != nil {
		r.MustRegister(m.runs, m.attempts, m.skipped, state)
	}
	return m
}

// forget removes a deleted job's series.
func (m *metrics) forget(name string) {
	for _, c := range []*prometheus.CounterVec{m.runs, m.attempts, m.skipped} {
		c.DeletePartialMatch(prometheus.Labels{jobLabel: name})
	}
}
