package autoscaling

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/autoscaling"
	"github.com/aws/smithy-go"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

const (
	// hookName is the name of the only lifecycle hook that Fairlead acts on.
	hookName = "fairlead"
	// heartbeatInterval is a third of the shortest heartbeat timeout that a hook can have.
	heartbeatInterval = 10 * time.Second
	callTimeout       = 15 * time.Second
)

// hooks completes lifecycle actions. It identifies an action by its instance and not by the token in
// its notification, so it needs neither the notification nor state from an earlier leader.
type hooks struct {
	ctx      context.Context // of the provider, which outlasts a listing
	running  *sync.WaitGroup
	client   operations
	reporter orchestrator.Reporter
	log      *slog.Logger
	started  map[string]context.CancelFunc // by instance ID
}

// sync starts to drain the waiting instances, which must have been reported as terminating, and
// stops for those that have left their group or restarted. It is not safe for concurrent use.
func (h *hooks) sync(groups map[string]*group) {
	leaving := map[string]bool{}
	for _, g := range groups {
		for id, m := range g.members {
			leaving[id] = m.phase.leaving()
			if m.waiting && h.started[id] == nil {
				ctx, cancel := context.WithCancel(h.ctx)
				h.started[id] = cancel
				h.running.Go(func() { h.drain(ctx, g.name, id) })
			}
		}
	}
	for id, cancel := range h.started {
		if !leaving[id] {
			cancel()
			delete(h.started, id)
		}
	}
}

// drain extends an instance's lifecycle action until the instance is withdrawn, and then completes it.
func (h *hooks) drain(ctx context.Context, group, id string) {
	subject := "instance " + group + "/" + id
	defer h.reporter.SetProblem(subject, nil)
	// call reports whether f succeeded or has nothing to do.
	call := func(ctx context.Context, action string, f func(context.Context) error) bool {
		callCtx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		err := f(callCtx)
		// The group has no such hook, or the action has been completed or has timed out.
		if e, ok := errors.AsType[smithy.APIError](err); ok && e.ErrorCode() == "ValidationError" {
			h.log.Debug("no active lifecycle action", "group", group, "instance", id, "error", err)
			err = nil
		}
		if ctx.Err() == nil {
			h.reporter.SetProblem(subject, awsconfig.Classify(action, err))
		}
		return err == nil
	}

	heartbeatCtx, stopHeartbeats := context.WithCancel(ctx)
	var heartbeats sync.WaitGroup
	heartbeats.Go(func() {
		// The first is sent at once, because the action may be about to time out.
		for ok := true; ok; ok = retry.Sleep(heartbeatCtx, heartbeatInterval) {
			call(heartbeatCtx, "autoscaling:RecordLifecycleActionHeartbeat", func(ctx context.Context) error {
				_, err := h.client.RecordLifecycleActionHeartbeat(ctx, &autoscaling.RecordLifecycleActionHeartbeatInput{
					AutoScalingGroupName: &group, InstanceId: &id, LifecycleHookName: aws.String(hookName),
				})
				return err
			})
		}
	})
	backoff := awspoll.Backoff()
	for h.reporter.AwaitWithdrawal(ctx, id) != nil && backoff.Sleep(ctx) {
	}
	// If completion keeps failing, the hook's own timeout releases the instance.
	stopHeartbeats()
	heartbeats.Wait()

	complete := func(ctx context.Context) error {
		_, err := h.client.CompleteLifecycleAction(ctx, &autoscaling.CompleteLifecycleActionInput{
			AutoScalingGroupName: &group, InstanceId: &id, LifecycleHookName: aws.String(hookName),
			LifecycleActionResult: aws.String("CONTINUE"), // ABANDON would skip the group's other hooks
		})
		return err
	}
	for ctx.Err() == nil && !call(ctx, "autoscaling:CompleteLifecycleAction", complete) {
		backoff.Sleep(ctx)
	}
}
