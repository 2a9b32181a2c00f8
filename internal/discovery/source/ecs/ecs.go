// Package ecs discovers the tasks of an Amazon ECS cluster.
package ecs

import (
	"context"
	"encoding/json"
	"log/slog"
	"path"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// progressRetention is how long the progress of a task is kept after the task was last seen. It
// exceeds the duration of a listing plus the delay of ECS's eventually consistent reads.
const progressRetention = 10 * time.Minute

type provider struct {
	*awspoll.Poller
	cluster string // a name or an ARN
}

// New validates spec and returns its provider. It does not contact AWS.
func New(spec *pb.ECSSource, log *slog.Logger) (orchestrator.Provider, error) {
	const hint = "set ecs.cluster to the name or ARN of an ECS cluster"
	if spec.GetCluster() == "" {
		return nil, errcode.New(errcode.Invalid, hint, "an ECS cluster is required")
	}
	if !regexp.MustCompile(`^(arn:[\w-]+:ecs:[\w-]+:\d+:cluster/)?[\w-]{1,255}$`).MatchString(spec.GetCluster()) {
		return nil, errcode.New(errcode.Invalid, hint, "invalid ECS cluster %q", spec.GetCluster())
	}
	poller, err := awspoll.New(spec, log)
	if err != nil {
		return nil, err
	}
	return &provider{Poller: poller, cluster: spec.GetCluster()}, nil
}

func (p *provider) Run(ctx context.Context, r orchestrator.Reporter) {
	p.Poll(ctx, r, func(cfg aws.Config) awspoll.Handler {
		return &tracker{client: newClient(cfg, p.cluster), inventory: awspoll.NewInventory(r), progress: map[string]progress{}}
	})
}

// tracker merges listings and events, so that a stale one cannot undo a newer one.
type tracker struct {
	client *client

	mu        sync.Mutex // not held during calls to AWS
	inventory *awspoll.Inventory
	progress  map[string]progress // by task ID
}

// progress is the highest version and phase at which a task has been seen.
type progress struct {
	version int64
	phase   phase
	seen    time.Time
}

// List implements awspoll.Handler. It also describes the known tasks, because ListTasks omits those
// that are stopping, and can miss others when tasks change between pages.
func (t *tracker) List(ctx context.Context) error {
	listed, err := t.client.listTasks(ctx)
	if err != nil {
		return err
	}
	t.mu.Lock()
	known := t.inventory.Workloads()
	t.mu.Unlock()
	tasks, missing, err := t.client.describeTasks(ctx, slices.Concat(listed, known))
	if err != nil {
		return err
	}
	if len(listed) > 0 && len(tasks) == 0 { // a new leader would otherwise report an empty cluster
		return remote.Errorf(remote.Unreachable, "if this lasts, compare `aws ecs list-tasks` with `aws ecs describe-tasks` for the cluster",
			"ecs:DescribeTasks reports all %d listed tasks as missing", len(listed))
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	problems := map[string]error{}
	for _, task := range tasks {
		t.apply(task)
		if task.problem != nil {
			problems["task definition "+task.instance.Revision] = task.problem
		}
	}
	for _, id := range missing {
		if !slices.Contains(listed, id) {
			t.inventory.Remove(id)
		}
	}
	for id, p := range t.progress {
		if time.Since(p.seen) > progressRetention && !t.inventory.Has(id) {
			delete(t.progress, id)
		}
	}
	t.inventory.ReportListing(nil, problems)
	return nil
}

// HandleEvents implements awspoll.Handler. A stop is final, so it is applied without a call to ECS.
// For any other change the task is described, because events lack its tags.
func (t *tracker) HandleEvents(ctx context.Context, events []json.RawMessage) error {
	var stops []task
	var changed []string
	for _, data := range events {
		var event struct{ ClusterArn, TaskArn, DesiredStatus, LastStatus string }
		if json.Unmarshal(data, &event) != nil || event.TaskArn == "" || path.Base(event.ClusterArn) != path.Base(t.client.cluster) {
			continue
		}
		switch id, phase := path.Base(event.TaskArn), phaseOf(event.DesiredStatus, event.LastStatus); phase {
		case stopping, stopped:
			stops = append(stops, task{id: id, phase: phase})
		case running:
			changed = append(changed, id)
		}
	}
	t.applyAndReport(stops)
	tasks, _, err := t.client.describeTasks(ctx, changed)
	t.applyAndReport(tasks)
	return err
}

func (t *tracker) applyAndReport(tasks []task) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, task := range tasks {
		t.apply(task)
	}
	t.inventory.ReportChanges()
}

func (t *tracker) apply(task task) {
	last := t.progress[task.id]
	t.progress[task.id] = progress{version: max(last.version, task.version), phase: max(last.phase, task.phase), seen: time.Now()}
	switch {
	case task.phase < last.phase, task.phase == starting:
	case task.phase == stopped:
		t.inventory.Stop(task.id)
	case task.phase == stopping:
		t.inventory.Terminate(task.id)
	case task.version < last.version:
	case task.problem != nil: // keep the instance as it is
		if r, ok := t.inventory.Inherited()[task.instance.Name]; ok {
			t.inventory.Set(r.Service, withAddress(task.instance, r.Address))
		}
	case task.service == "":
		t.inventory.Remove(task.id)
	default:
		t.inventory.Set(task.service, task.instance)
	}
}
