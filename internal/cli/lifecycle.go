package cli

import (
	"cmp"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type scaleCmd struct {
	Name      string `arg:"" noun:"service" help:"Name of the service."`
	Instances *int32 `arg:"" optional:"" help:"Fixed number of instances. Turns autoscaling off."`

	Autoscaling autoscalingFlags `embed:"" group:"Autoscaling"`
	waitFlags
}

func (cmd *scaleCmd) Run(c *invocation, cl *client) error {
	return cmd.run(c, cl, service.ServiceWorkload)
}

func (cmd *scaleCmd) run(c *invocation, cl *client, kind service.WorkloadKind) error {
	if err := cmp.Or(cmd.Autoscaling.check(cmd.Instances), c.requireKind(cl, cmd.Name, kind, "scale")); err != nil {
		return err
	}
	req := &fairleadv1.ScaleServiceRequest{Service: cmd.Name}
	switch {
	case cmd.Instances != nil:
		req.Instances = *cmd.Instances
	case cmd.Autoscaling.given():
		resp, err := c.findService(cl, cmd.Name)
		if err != nil {
			return err
		}
		req.Autoscaling, req.ExpectedGeneration = cmd.Autoscaling.apply(resp.GetService()), resp.GetService().GetGeneration()
	default:
		return errcode.New(errcode.Invalid, "give a count, or a range with --min-instances and --max-instances", "no instance count specified")
	}
	return submitAndWait(c, cl, cl.ScaleService, req, operation{service: cmd.Name, verb: "scale", wait: cmd.waitFlags})
}

type restartCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *restartCmd) Run(c *invocation, cl *client) error {
	return cmd.run(c, cl, service.ServiceWorkload)
}

func (cmd *restartCmd) run(c *invocation, cl *client, kind service.WorkloadKind) error {
	if err := c.requireKind(cl, cmd.Name, kind, "restart"); err != nil {
		return err
	}
	req := &fairleadv1.RestartServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.RestartService, req, operation{service: cmd.Name, verb: "restart", wait: cmd.waitFlags})
}

type deleteCmd struct {
	Name     string `arg:"" noun:"service" help:"Name of the service."`
	Revision string `name:"revision" placeholder:"REV" help:"Delete only this revision. Fails if it is still in use."`
	waitFlags
}

func (cmd *deleteCmd) Run(c *invocation, cl *client) error {
	return cmd.run(c, cl, service.ServiceWorkload)
}

func (cmd *deleteCmd) run(c *invocation, cl *client, kind service.WorkloadKind) error {
	if err := c.requireKind(cl, cmd.Name, kind, "delete"); err != nil {
		return err
	}
	if cmd.Revision != "" {
		req := &fairleadv1.DeleteRevisionRequest{Service: cmd.Name, Revision: cmd.Revision}
		return callAndPrint(c, cl.DeleteRevision, req, func(*fairleadv1.DeleteRevisionResponse) {
			c.out.line("%s deleted", cmd.Revision)
		})
	}
	req := &fairleadv1.DeleteServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.DeleteService, req, operation{service: cmd.Name, verb: "delete", wait: cmd.waitFlags})
}
