package cli

import (
	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type scaleCmd struct {
	Name      string `arg:"" noun:"service" help:"Name of the service or pool."`
	Instances *int32 `arg:"" optional:"" help:"Fixed number of instances; 0 stops it. Turns autoscaling off."`

	Autoscaling autoscalingFlags `embed:"" group:"Autoscaling"`
	waitFlags
}

func (cmd *scaleCmd) Run(c *invocation, cl *client) error {
	if err := cmd.Autoscaling.check(cmd.Instances); err != nil {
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
	Name string `arg:"" noun:"service" help:"Name of the service or pool."`
	waitFlags
}

func (cmd *restartCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.RestartServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.RestartService, req, operation{service: cmd.Name, verb: "restart", wait: cmd.waitFlags})
}
