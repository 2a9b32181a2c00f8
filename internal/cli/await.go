package cli

import (
	"cmp"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// A command that changes something exits with 0 only once the change is in effect, unless it has --no-wait. This file
// has the wait for the changes that are not rollouts.

// settleFlags belong to the commands that wait with [invocation.settle].
type settleFlags struct {
	Wait   waitFlag `xor:"wait" help:"Wait for the change to take effect, as by default. A duration after the flag limits the wait."`
	NoWait bool     `xor:"wait" help:"Return without waiting for the change to take effect."`
}

// pendingChange is a stored change that takes effect later.
type pendingChange struct {
	activity string        // such as "the drain of host h1"
	status   string        // the command that shows its progress
	limit    time.Duration // for the wait, unless --wait has one
	inEffect func() (bool, error)
}

// settle waits until the change is in effect, and outlasts a change of leader.
func (inv *invocation) settle(wait waitFlag, change pendingChange) error {
	limit, start := cmp.Or(wait.limit, change.limit), time.Now()
	err := inv.poll(change.activity, change.status, func() (bool, error) {
		done, err := change.inEffect()
		pending := !done && err == nil
		wouldAskAgain := pending || isRetryable(err)
		if wouldAskAgain && time.Since(start) > limit {
			return false, errcode.New(errcode.Timeout, "it continues in the background; run `"+change.status+"`",
				"%s did not finish within %s", change.activity, shortDuration(limit))
		}
		return done, err
	})
	return inv.applyExitError(true, err)
}

// recoveryWait is how long a deploy that changes nothing waits for a service that is down, as during a restart.
const recoveryWait = 10 * time.Second

// awaitServing fails if the service of a deploy that changed no instance stays down.
func (inv *invocation) awaitServing(cl *client, op operation) error {
	if op.wait.NoWait {
		return nil
	}
	limit, start := cmp.Or(op.wait.Wait.limit, recoveryWait), time.Now()
	return inv.poll("the deployment of "+op.service, "fairlead status "+op.service, func() (bool, error) {
		status, err := cl.GetStatus(inv.ctx, &pb.GetStatusRequest{Service: op.service, OmitInstances: true})
		if err != nil {
			return false, err
		}
		health := status.GetHealth()
		if health.GetState() != pb.HealthState_HEALTH_STATE_DOWN {
			return true, nil
		}
		if time.Since(start) < limit {
			return false, nil
		}
		return false, errcode.New(errcode.Timeout, "run `fairlead explain "+op.service+"`",
			"%s has these settings, but it is %s", op.service, sanitize(healthText(health)))
	})
}
