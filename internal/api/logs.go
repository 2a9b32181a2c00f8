package api

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	defaultTailLines = 100
	// runPollInterval is how often a request that follows logs checks whether the run has finished.
	runPollInterval = 200 * time.Millisecond
)

// lineSelection is what the requests for the logs of services and of runs have in common.
type lineSelection interface {
	GetTailLines() int32
	GetSince() *timestamppb.Timestamp
	GetGrep() string
}

func newLogQuery(req lineSelection) (workload.LogQuery, error) {
	q := workload.LogQuery{Tail: int(req.GetTailLines()), Grep: req.GetGrep()}
	if q.Tail < 0 {
		return q, errcode.New(errcode.Invalid, "", "invalid number of log lines %d: must not be negative", q.Tail)
	}
	if req.GetSince() != nil {
		q.Since = req.GetSince().AsTime()
	}
	if q.Searches() {
		q.Tail = cmp.Or(q.Tail, math.MaxInt32)
	}
	q.Tail = cmp.Or(q.Tail, defaultTailLines)
	_, err := workload.CompileLogPattern(q.Grep)
	return q, err
}

// StreamLogs sends the output of a service's or a pool's instances.
func (a *serviceAPI) StreamLogs(ctx context.Context, req *fairleadv1.StreamLogsRequest, stream *connect.ServerStream[fairleadv1.StreamLogsResponse]) error {
	q, err := a.serviceLogQuery(ctx, req)
	if err != nil {
		return err
	}
	// Flush the headers, so that the client knows that the stream is open.
	if err := stream.Send(&fairleadv1.StreamLogsResponse{}); err != nil {
		return err
	}
	return a.Logs.Logs(ctx, q, func(batch workload.LogBatch) error {
		out := &fairleadv1.StreamLogsResponse{SkippedHosts: batch.SkippedHosts}
		for _, l := range batch.Lines {
			out.Entries = append(out.Entries, &fairleadv1.LogEntry{
				Instance: l.Instance, Revision: l.Revision, Time: timestamppb.New(l.Time),
				Text: strings.ToValidUTF8(l.Text, "\uFFFD"), // required of protobuf strings
			})
		}
		return stream.Send(out)
	})
}

func (a *serviceAPI) serviceLogQuery(ctx context.Context, req *fairleadv1.StreamLogsRequest) (workload.LogQuery, error) {
	d, _, err := a.state.Desired(ctx, req.GetService())
	q, invalid := newLogQuery(req)
	if err := cmp.Or(err, invalid); err != nil {
		return q, err
	}
	q.Service, q.Revision, q.Instance = req.GetService(), req.GetRevision(), req.GetInstance()
	if q.Follow, q.Previous = req.GetFollow(), req.GetPrevious(); q.Previous && q.Follow {
		return q, errcode.New(errcode.Invalid, "", "cannot follow the logs of previous processes: they have exited")
	}
	hasRevision, err := a.state.PrepareLogQuery(ctx, d, &q)
	if err != nil || !q.ReadsHistory() {
		return q, err
	}
	cluster, err := a.state.ClusterState(ctx)
	if err != nil {
		return q, err
	}
	if hasRevision && slices.ContainsFunc(cluster.InstancesOf(q.Service), func(i fleet.Instance) bool { return i.ID == q.Instance }) {
		return q, nil
	}
	q.Hosts = withAllHosts(q.Hosts, cluster)
	switch {
	case !hasRevision:
		err = a.checkLogsExist(ctx, q, errcode.New(errcode.NotFound, "run `fairlead rollout history "+q.Service+"`",
			"service %s has no revision %q, and no host has its logs", q.Service, q.Revision))
	case q.Instance != "":
		err = a.checkLogsExist(ctx, q, errcode.New(errcode.NotFound, "to list instances, run: fairlead instances "+q.Service,
			"service %s has no instance %q, and no host has its logs", q.Service, q.Instance))
	}
	return q, err
}

// withAllHosts adds the hosts that are not retired, because the store does not record where instances have run.
func withAllHosts(hosts []string, cluster *service.ClusterState) []string {
	for name := range cluster.Hosts {
		if !cluster.Retired[name] {
			hosts = append(hosts, name)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// checkLogsExist returns notFound if all hosts agree that they have no logs of what q names.
func (d *deps) checkLogsExist(ctx context.Context, q workload.LogQuery, notFound error) error {
	q.Follow, q.Previous, q.Since, q.Grep, q.Tail = false, false, time.Time{}, "", 1
	mayExist := errors.New("the logs may exist")
	err := d.Logs.Logs(ctx, q, func(batch workload.LogBatch) error {
		if len(batch.Lines)+len(batch.SkippedHosts) > 0 {
			return mayExist
		}
		return nil
	})
	if errors.Is(err, mayExist) {
		return nil
	}
	return cmp.Or(err, notFound)
}

// StreamRunLogs sends the output of the tasks of a run, or of all runs of a job.
func (a *jobAPI) StreamRunLogs(
	ctx context.Context, req *fairleadv1.StreamRunLogsRequest, stream *connect.ServerStream[fairleadv1.StreamRunLogsResponse],
) error {
	q, unfinished, err := a.runLogQuery(ctx, req)
	if err != nil {
		return err
	}
	if err := stream.Send(&fairleadv1.StreamRunLogsResponse{}); err != nil { // flushes the headers
		return err
	}
	sentUntil := map[string]time.Time{} // by instance
	send := func(batch workload.LogBatch) error {
		out := &fairleadv1.StreamRunLogsResponse{SkippedHosts: batch.SkippedHosts}
		for _, l := range batch.Lines {
			if l.Time.After(sentUntil[l.Instance]) {
				sentUntil[l.Instance] = l.Time
				out.Entries = append(out.Entries, &fairleadv1.TaskLogEntry{
					Run: l.Revision, Task: int32(l.Task), Attempt: int32(l.Attempt), Time: timestamppb.New(l.Time),
					Text: strings.ToValidUTF8(l.Text, "\uFFFD"),
				})
			}
		}
		return stream.Send(out)
	}
	if req.GetFollow() && unfinished {
		if err := a.followLogs(ctx, q, send); err != nil {
			return err
		}
		q.Tail = math.MaxInt32 // read again, for the lines that were still on their way
	}
	q.Follow = req.GetFollow() && q.Revision == "" // a job can always have another run
	return a.Logs.Logs(ctx, q, send)
}

// runLogQuery returns the query for a request, and whether it names a run that has not finished.
func (a *jobAPI) runLogQuery(ctx context.Context, req *fairleadv1.StreamRunLogsRequest) (q workload.LogQuery, unfinished bool, err error) {
	if q, err = newLogQuery(req); err != nil {
		return q, false, err
	}
	name := req.GetRun()
	if q.Task = req.Task; req.GetTask() < 0 {
		return q, false, errcode.New(errcode.Invalid, "", "%s has no task %d: the first is 0", name, req.GetTask())
	}
	if !job.IsRunName(name) && q.Searches() {
		return q, false, a.selectAllRuns(ctx, name, &q)
	}
	r, err := a.Jobs.GetRun(ctx, name)
	switch {
	case errors.Is(err, errcode.NotFound) && job.IsRunName(name): // only hosts remember it
		if q.Revision = name; a.selectAllRuns(ctx, job.JobOf(name), &q) == nil {
			err = a.checkLogsExist(ctx, q, err)
		}
		return q, false, err
	case err != nil:
		return q, false, err
	case int(req.GetTask()) >= r.Spec.Tasks:
		return q, false, errcode.New(errcode.Invalid, "", "run %s has no task %d: its tasks are 0 to %d", r.Name, req.GetTask(), r.Spec.Tasks-1)
	}
	q.Service, q.Revision, q.RevisionUIDs, q.Hosts = r.Job, r.Name, []string{r.UID}, r.Workers.Hosts
	return q, r.Phase != job.Finished, nil
}

// selectAllRuns adds to q the runs that a job has had.
func (a *jobAPI) selectAllRuns(ctx context.Context, name string, q *workload.LogQuery) error {
	j, jobErr := a.Jobs.GetJob(ctx, name)
	runs, runsErr := a.Jobs.ListRuns(ctx, name)
	cluster, err := a.state.ClusterState(ctx)
	if err := cmp.Or(jobErr, runsErr, err); err != nil {
		return err
	}
	q.Service, q.WorkloadUID, q.Hosts = name, j.UserNumber.WorkloadUID, withAllHosts(nil, cluster)
	for _, r := range runs {
		q.RevisionUIDs = append(q.RevisionUIDs, r.UID)
	}
	return nil
}

// followLogs sends a run's log lines until the run has finished.
func (a *jobAPI) followLogs(parent context.Context, q workload.LogQuery, send func(workload.LogBatch) error) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	go func() {
		for retry.Sleep(ctx, runPollInterval) {
			if r, err := a.Jobs.GetRun(ctx, q.Revision); r.Phase == job.Finished || errcode.CodeOf(err) == errcode.NotFound {
				cancel()
			}
		}
	}()
	q.Follow = true
	if err := a.Logs.Logs(ctx, q, send); ctx.Err() == nil {
		return err
	}
	return parent.Err()
}
