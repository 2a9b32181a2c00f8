package cli

import (
	"cmp"
	"time"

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
