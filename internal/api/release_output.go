package api

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// lastOutputTimeout limits how long the end of a release command's output may delay the report of its result.
const lastOutputTimeout = 5 * time.Second

var errHostSkipped = errors.New("the host is not connected")

// releaseOutput sends the output of a release command to one watcher of its deploy, from the first line. It is
// best effort, because the deploy does not depend on it. Its methods are not safe for concurrent use.
type releaseOutput struct {
	api     *serviceAPI
	service string
	send    func(lines []string) error

	stopFollowing func() // nil unless a goroutine follows the output, and owns the fields below
	last          time.Time
	sentAtLast    int // lines with that time
}

// update follows the output while the release step runs, and sends the rest before its end is reported.
func (o *releaseOutput) update(ctx context.Context, p state.Progress) {
	i := slices.IndexFunc(p.Steps, func(s saga.Step) bool { return s.Name == service.StepRelease && s.State != "paused" })
	if i < 0 {
		return
	}
	o.stop()
	q, ok := o.query(ctx, p.Revision)
	if !ok {
		return
	}
	if q.Follow = p.Steps[i].State == "running"; !q.Follow {
		ctx, cancel := context.WithTimeout(ctx, lastOutputTimeout)
		defer cancel()
		_ = o.read(ctx, q)
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	o.stopFollowing = func() { cancel(); <-done }
	go func() {
		defer close(done)
		for again := true; again; again = retry.Sleep(ctx, time.Second) {
			_ = o.read(ctx, q)
		}
	}()
}

func (o *releaseOutput) stop() {
	if o.stopFollowing != nil {
		o.stopFollowing()
		o.stopFollowing = nil
	}
}

// query selects the output of the revision's release command. ok is false if that has no host. A traffic change has no
// revision, and selects the deferred command that started last.
func (o *releaseOutput) query(ctx context.Context, revision string) (q workload.LogQuery, ok bool) {
	revisions, _ := o.api.state.Revisions(ctx, o.service)
	if revision == "" && len(revisions) > 0 {
		revision = slices.MaxFunc(revisions, func(a, b service.Revision) int { return cmp.Compare(a.Release.Generation, b.Release.Generation) }).Name
	}
	for _, r := range revisions {
		if host := r.Release.Slot.Host; r.Name == revision && host != "" {
			return workload.LogQuery{
				Service: o.service, Revision: r.Name, RevisionUIDs: []string{r.UID}, Hosts: []string{host},
				Task: new(int32), Tail: math.MaxInt32,
			}, true
		}
	}
	return q, false
}

// read sends the lines that have not been sent yet. It ends if the host disconnects, since lines would be missed.
func (o *releaseOutput) read(ctx context.Context, q workload.LogQuery) error {
	authorize := func() error { return o.api.authorizer.permissions(ctx).check(ctx, rbac.ReadLogs, o.service) }
	if err := authorize(); err != nil {
		return err
	}
	q.Since = o.last
	repeated := o.sentAtLast
	return o.api.Logs.Logs(ctx, q, func(batch workload.LogBatch) error {
		var lines []string
		for _, l := range batch.Lines {
			if repeated > 0 && l.Time.Equal(q.Since) {
				repeated--
				continue
			}
			if !l.Time.Equal(o.last) {
				o.last, o.sentAtLast = l.Time, 0
			}
			lines, o.sentAtLast = append(lines, strings.ToValidUTF8(l.Text, "\uFFFD")), o.sentAtLast+1
		}
		err := authorize() // the service may have another owner by now
		if err == nil && len(lines) > 0 {
			err = o.send(lines)
		}
		if err == nil && len(batch.SkippedHosts) > 0 {
			err = errHostSkipped
		}
		return err
	})
}
