package cli

import (
	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type scaleCmd struct {
	Name      string `arg:"" noun:"service" help:"Name of the service."`
	Instances int32  `arg:"" help:"Desired number of instances."`
	waitFlags
}

func (cmd *scaleCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.ScaleService(c.ctx, connect.NewRequest(&fairleadv1.ScaleServiceRequest{Service: cmd.Name, Instances: cmd.Instances}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "scale", wait: cmd.waitFlags})
}

type restartCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *restartCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.RestartService(c.ctx, connect.NewRequest(&fairleadv1.RestartServiceRequest{Service: cmd.Name}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "restart", wait: cmd.waitFlags})
}

type deleteCmd struct {
	Name     string `arg:"" noun:"service" help:"Name of the service."`
	Revision string `name:"revision" placeholder:"REV" help:"Delete only this revision. Fails if it is still in use."`
	waitFlags
}

func (cmd *deleteCmd) Run(c *invocation, cl *client) error {
	if cmd.Revision != "" {
		req := &fairleadv1.DeleteRevisionRequest{Service: cmd.Name, Revision: cmd.Revision}
		resp, err := cl.DeleteRevision(c.ctx, connect.NewRequest(req))
		if err != nil {
			return apiError(err)
		}
		if !c.out.isTable() {
			return c.out.printProto(resp.Msg)
		}
		c.out.line("%s deleted", cmd.Revision)
		return nil
	}
	resp, err := cl.DeleteService(c.ctx, connect.NewRequest(&fairleadv1.DeleteServiceRequest{Service: cmd.Name}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "delete", wait: cmd.waitFlags})
}
