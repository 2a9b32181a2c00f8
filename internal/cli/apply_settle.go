package cli

import (
	"cmp"
	"errors"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

const (
	defaultReadyWait    = 15 * time.Second
	defaultDeletionWait = 2 * time.Minute
)

// connectsElsewhere reports whether a resource of the kind works only once it has reached another system.
func connectsElsewhere(kind string) bool { return kind == "Source" || kind == "Sink" }

// settleResults waits for the sources and sinks that an apply declares, and for the resources that it deletes.
func (cmd *applyCmd) settleResults(c *invocation, cl *client, results []*pb.ResourceResult) (failed error) {
	if cmd.NoWait || cmd.watching {
		return nil
	}
	for _, result := range results {
		r := ref{apikind.Lookup(result.GetKind()), result.GetName()}
		switch action := result.GetAction(); {
		case r.name == "":
		case action == pb.ResourceResult_ACTION_DELETING && result.GetKind() == "Workload":
			failed = cmp.Or(failed, c.awaitDeletion(cmd.Wait, r.name, c.workloadGone(cl, r.name)))
		case action == pb.ResourceResult_ACTION_DELETING && r.kind != nil:
			failed = cmp.Or(failed, c.awaitDeletion(cmd.Wait, r.String(), c.resourceGone(cl, r)))
		case action < pb.ResourceResult_ACTION_DELETED && result.GetKind() == kindBackupSchedule:
			failed = cmp.Or(failed, awaitFirstBackup(c, cl, r.name, cmd.Wait.limit))
		case action < pb.ResourceResult_ACTION_DELETED && connectsElsewhere(result.GetKind()):
			failed = cmp.Or(failed, awaitReady(c, cl, r, cmp.Or(cmd.Wait.limit, defaultReadyWait)))
		}
	}
	return cmp.Or(failed, requireGateways(results...))
}

// requireGateways ends a command with [ExitInconclusive] if a gateway may still serve what its changes have replaced.
// The notes of the results, which name the gateways, must have been printed.
func requireGateways(results ...*pb.ResourceResult) error {
	for _, result := range results {
		for _, note := range result.GetNotes() {
			if note.GetReason() == apikind.ReasonGatewaysPending {
				return exitError{ExitInconclusive}
			}
		}
	}
	return nil
}

func (inv *invocation) awaitDeletion(wait waitFlag, name string, gone func() (bool, error)) error {
	return inv.settle(wait, pendingChange{"the deletion of " + name, "fairlead status " + name, defaultDeletionWait, gone})
}

func (inv *invocation) resourceGone(cl *client, r ref) func() (bool, error) {
	return func() (bool, error) {
		current, err := inv.getResource(cl, r)
		if errors.Is(err, errcode.NotFound) {
			return true, nil
		}
		return current.GetState() != pb.Resource_STATE_DELETING, err
	}
}

// workloadGone checks for the end of the deletion of a service, pool or job.
func (inv *invocation) workloadGone(cl *client, name string) func() (bool, error) {
	return func() (bool, error) {
		s, err := inv.findService(cl, name)
		if err != nil || s != nil {
			return !s.GetService().GetDeleted(), err
		}
		job, err := inv.findJob(cl, name)
		return !job.GetDeleting(), err
	}
}
