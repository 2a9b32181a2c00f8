package cli

import (
	"strconv"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type trafficCmd struct {
	Name   string   `arg:"" noun:"service" help:"Name of the service or pool."`
	Shares []string `arg:"" optional:"" name:"revision=percent" help:"Percentage of traffic for each revision, or for each of the service's sources, totalling 100. LATEST is the revision that was last deployed or rolled back to, so LATEST=100 sends all traffic to each new deploy. Omit to keep the current split."`
	Tag    []string `sep:"none" placeholder:"TAG=REV" help:"Route the host name TAG---NAME to a revision or source; TAG- removes the tag. May be repeated."`
	Force  bool     `help:"Give traffic to a source that has no healthy instance, or to a revision with mTLS that some clients cannot call."`

	Move moveFlags `embed:"" group:"Moving between sources"`
	followFlags
}

func (cmd *trafficCmd) Run(c *invocation) error {
	req := &fairleadv1.SetTrafficRequest{Service: cmd.Name, Tags: map[string]string{}, Force: cmd.Force}
	m := cmd.Move
	strategy, err := strategyFlags{
		Canary: m.Canary, PauseAt: m.PauseAt, StepDuration: m.StepDuration, MinRequests: m.MinRequests, NoCanary: m.NoCanary, AutoRollback: m.AutoRollback,
	}.override()
	if req.Strategy = workloadpb.StrategyProto(strategy); err != nil {
		return err
	}
	for _, s := range cmd.Shares {
		share, err := parseTrafficTarget(s)
		if err != nil {
			return err
		}
		req.Traffic = append(req.Traffic, share)
	}
	for _, t := range cmd.Tag {
		tag, revision, ok := strings.Cut(t, "=")
		if removed, cut := strings.CutSuffix(t, "-"); !ok && cut {
			tag, ok = removed, true
		}
		if !ok || tag == "" {
			return errcode.New(errcode.Invalid, "use TAG=REVISION to set a tag, or TAG- to remove one", "invalid --tag value %q", t)
		}
		req.Tags[tag] = revision
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	op := cmd.operation(cmd.Name, "traffic", 0)
	op.follow = cmd.Verify
	before, _ := c.findService(cl, cmd.Name) // only for the note
	if err = submitAndWait(c, cl, cl.SetTraffic, req, op); err == nil {
		c.mentionStragglers(cl, before)
		warnOfListeners(c, cl, cmd.Name) // a route may need a tag that it removes
	}
	return err
}

// moveFlags override the service's sourceRollout for one move.
type moveFlags struct {
	Canary  *string `placeholder:"5,25,50" help:"Give the gaining source these percentages first, and roll back if it is worse than the losing one."`
	PauseAt *string `placeholder:"25" help:"Canary steps that wait for 'fairlead promote' after they have passed."`

	StepDuration *time.Duration `placeholder:"DURATION" help:"Minimum time at each canary step. Default: 1m."`
	MinRequests  *int32         `placeholder:"N" help:"Requests that each source must serve for a canary step to pass. Default: 100."`
	NoCanary     bool           `help:"Ignore the canary in the service's sourceRollout."`
	AutoRollback *bool          `negatable:"" help:"Roll back if the source fails after the move. Default: on."`
}

// parseTrafficTarget parses REVISION=PERCENT, with an optional percent sign.
func parseTrafficTarget(s string) (*fairleadv1.TrafficTarget, error) {
	revision, percent, ok := strings.Cut(s, "=")
	n, err := strconv.Atoi(strings.TrimSuffix(percent, "%"))
	if !ok || revision == "" || err != nil {
		return nil, errcode.New(errcode.Invalid,
			"use REVISION=PERCENT; for example, LATEST=100 sends all traffic to the latest revision",
			"invalid traffic target %q", s)
	}
	return &fairleadv1.TrafficTarget{Revision: revision, Percent: int32(min(max(n, -1), 101))}, nil
}

type rollbackCmd struct {
	Name string `arg:"" optional:"" noun:"service" help:"Name of the service or pool."`
	App  string `placeholder:"APP" help:"Undo this application's latest release instead, except databases and new workloads."`
	To   string `placeholder:"REV" help:"Revision to roll back to. Default: the previously serving revision."`

	OldSecrets bool `help:"Also return to the values that its secrets had then. By default, it gets the current ones."`
	DryRun     bool `help:"Show which revision would be chosen, without rolling back."`
	waitFlags
}

// Validate requires a name or --app.
func (cmd *rollbackCmd) Validate() error {
	return checkNameOrApp(cmd.Name, cmd.App, "--to", cmd.To != "")
}

func (cmd *rollbackCmd) Run(c *invocation, cl *client) error {
	if cmd.App != "" {
		return cmd.rollBackApplication(c, cl)
	}
	req := &fairleadv1.RollbackServiceRequest{Service: cmd.Name, To: cmd.To, DryRun: true, OldSecrets: cmd.OldSecrets}
	choice, err := cl.RollbackService(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	if cmd.DryRun && !c.out.isTable() {
		return c.out.printProto(choice)
	}
	current, err := cl.GetService(c.ctx, &fairleadv1.GetServiceRequest{Service: cmd.Name})
	if err != nil && choice.GetGeneration() != 0 {
		return apiError(err)
	}
	printRollbackPlan(c, cmd.Name, workload.WorkloadKind(current.GetService().GetTemplate().GetKind()), choice)
	c.mentionSiblings(cl, current.GetService(), choice.GetRevision())
	if cmd.DryRun {
		return nil
	}
	// The server rejects the rollback if it would no longer choose the printed revision.
	req = &fairleadv1.RollbackServiceRequest{
		Service: cmd.Name, To: cmd.To, ExpectedGeneration: choice.GetGeneration(), ExpectedRevision: choice.GetRevision(),
		OldSecrets: cmd.OldSecrets,
	}
	return submitAndWait(c, cl, cl.RollbackService, req, operation{service: cmd.Name, verb: "rollback", wait: cmd.waitFlags})
}

func renewalText(secrets []string) string {
	return "with the current value of " + strings.Join(secrets, " and ")
}

func printRollbackPlan(inv *invocation, name string, kind workload.WorkloadKind, choice *fairleadv1.RollbackServiceResponse) {
	sanitizeFields(choice)
	out := inv.out
	if !out.isTable() { // keep stdout machine-readable
		out = &printer{Writer: inv.env.Stderr}
	}
	defer printMessages(out, "warning: ", choice.GetWarnings())
	if secrets := choice.GetRenewedSecrets(); len(secrets) > 0 {
		out.line("Rollback target for %s is %s: %s; a copy of it is deployed, %s", name, choice.GetRevision(), choice.GetReason(), renewalText(secrets))
		return
	}
	if kind == workload.PoolWorkload || choice.GetGeneration() == 0 { // or a source
		out.line("Rollback target for %s is %s: %s", name, choice.GetRevision(), choice.GetReason())
		return
	}
	plan := "the revision will be started before traffic moves"
	if choice.GetWarm() {
		plan = "the revision is still running, so only the routes change"
	}
	out.line("Rollback target for %s is %s: %s; %s", name, choice.GetRevision(), choice.GetReason(), plan)
	out.line("A rollback restores the revision's configuration, and keeps the traffic on it until the next deploy.")
}
