package cli

import (
	"cmp"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

type promoteCmd struct {
	serviceArg
	Full bool `help:"Skip all remaining steps. The revision is still watched afterwards."`
	followFlags
}

func (cmd *promoteCmd) Run(c *invocation, cl *client) error {
	endsRollback := c.revisionRollingBack(cl, cmd.Name) != ""
	resp, err := cl.PromoteService(c.ctx, &fairleadv1.PromoteServiceRequest{Service: cmd.Name, Full: cmd.Full})
	if err != nil {
		return apiError(err)
	}
	op := cmd.operation(cmd.Name, "promote", resp.GetGeneration())
	if resp.GetGeneration() == 0 {
		return c.followMove(cl, op)
	}
	if cmd.NoWait {
		return printAccepted(c.out, op)
	}
	f := newRolloutFollower(c, cl, op)
	f.promotedTo = resp.GetPercent()
	p := c.newProgressPrinter()
	p.out.line("%s is promoted to %d%%", sanitize(resp.GetRevision()), f.promotedTo)
	if endsRollback { // the rollout ends at once, and the traffic moves afterwards
		return c.waitFor(cl, op)
	}
	r, err := f.poll(p)
	if err != nil {
		return err
	}
	if r.GetRevision() != resp.GetRevision() {
		return f.reportSuperseded(resp.GetRevision(), r)
	}
	return f.follow(&fairleadv1.DeploymentResult{Rollout: r})
}

// revisionRollingBack returns the service's revision that is being rolled back, or "". It leaves errors to the command's
// own request.
func (inv *invocation) revisionRollingBack(cl *client, name string) string {
	if r, _ := getRollout(inv.ctx, cl, operation{service: name}); phaseOf(r) == service.PhaseRollingBack {
		return r.GetRevision()
	}
	return ""
}

type rolloutStatusCmd struct {
	serviceArg
	Wait   waitFlag `help:"Wait for the rollout, as by default. A duration after the flag limits the wait. Default: as for deploy."`
	Verify bool     `help:"Also wait until the rollback window ends. Exit with 4 if there were too few requests to verify the revision."`
}

// Run follows the service's latest change as the command that made it would have.
func (cmd *rolloutStatusCmd) Run(c *invocation, cl *client) error {
	s, err := cl.GetStatus(c.ctx, &fairleadv1.GetStatusRequest{Service: cmd.Name})
	op := followFlags{Wait: cmd.Wait, Verify: cmd.Verify}.operation(cmd.Name, "rollout", s.GetGeneration())
	if err != nil {
		if sources, _ := getSourceTraffic(c.ctx, cl, cmd.Name); sources != nil {
			return c.followMove(cl, op)
		}
		return apiError(err)
	}
	if move := s.GetSourceTraffic().GetRollout(); s.GetObservedGeneration() == s.GetGeneration() &&
		move.GetSince().AsTime().After(s.GetRollout().GetSince().AsTime()) {
		return c.followMove(cl, op)
	}
	r, failed := s.GetRollout(), s.GetFailedRelease()
	settled := s.GetObservedGeneration() == s.GetGeneration()
	if failed != nil {
		op.generation, settled = failed.GetGeneration(), failed.GetRevision() == r.GetRevision()
	}
	if r == nil || !settled {
		return c.waitFor(cl, op)
	}
	return newRolloutFollower(c, cl, op).follow(&fairleadv1.DeploymentResult{Rollout: r})
}

type abortCmd struct {
	serviceArg
	waitFlags
}

func (cmd *abortCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.AbortServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.AbortService, req, operation{service: cmd.Name, verb: "abort", wait: cmd.waitFlags})
}

type rolloutPauseCmd struct {
	serviceArg
	waitFlags
}

func (cmd *rolloutPauseCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.PauseServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.PauseService, req, operation{service: cmd.Name, verb: "pause", wait: cmd.waitFlags})
}

type rolloutResumeCmd struct {
	serviceArg
	followFlags
}

func (cmd *rolloutResumeCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ResumeServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.ResumeService, req, cmd.operation(cmd.Name, "resume", 0))
}

type rolloutHistoryCmd struct{ serviceArg }

func (cmd *rolloutHistoryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListRevisionsRequest{Service: cmd.Name}
	return callAndPrint(c, cl.ListRevisions, req, func(m *fairleadv1.ListRevisionsResponse) {
		printRevisions(c.out, m.GetRevisions())
		for _, change := range m.GetChanges() {
			printChange(c.out, "", change)
		}
	})
}

// printChange prints who changed what, and how that ended.
func printChange(p *printer, prefix string, c *fairleadv1.ServiceChange) {
	p.line("")
	p.line("%sgeneration %d, %s, by %s: %s", sanitize(prefix), c.GetGeneration(), formatTime(c.GetAt()),
		sanitize(orDash(c.GetBy())), sanitize(cmp.Or(c.GetSummary(), c.GetKind())))
	for _, d := range c.GetDiff() {
		printSettingChange(p, d.GetField(), d.GetBefore(), d.GetAfter())
	}
	if c.GetState() != "" {
		reason := strings.TrimLeft(strings.TrimPrefix(c.GetReason(), c.GetState()), ": ") // it may begin with the state
		p.line("  %s%s%s", c.GetState(), formatIfSet(" (%s)", c.GetRevision()), formatIfSet(": %s", sanitize(reason)))
	}
	for _, line := range c.GetLastLines() {
		p.line("  | %s", sanitize(line))
	}
}

type retryCmd struct {
	serviceArg
	followFlags
}

func (cmd *retryCmd) Run(c *invocation, cl *client) error {
	if handled, err := cmd.retryRelease(c, cl); handled {
		return err
	}
	req := &fairleadv1.RetryServiceRequest{Service: cmd.Name}
	op := cmd.operation(cmd.Name, "retry", 0)
	op.rollingBack = c.revisionRollingBack(cl, cmd.Name)
	return submitAndWait(c, cl, cl.RetryService, req, op)
}
