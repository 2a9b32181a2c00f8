package cli

import (
	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type abortCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *abortCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.AbortService(c.ctx, connect.NewRequest(&fairleadv1.AbortServiceRequest{Service: cmd.Name}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "abort", wait: cmd.waitFlags})
}

type rolloutPauseCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *rolloutPauseCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.PauseService(c.ctx, connect.NewRequest(&fairleadv1.PauseServiceRequest{Service: cmd.Name}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "pause", wait: cmd.waitFlags})
}

type rolloutResumeCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *rolloutResumeCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.ResumeService(c.ctx, connect.NewRequest(&fairleadv1.ResumeServiceRequest{Service: cmd.Name}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "resume", wait: cmd.waitFlags})
}

type rolloutHistoryCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *rolloutHistoryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListRevisionsRequest{Service: cmd.Name}
	return show(c, cl.ListRevisions, req, func(m *fairleadv1.ListRevisionsResponse) {
		c.out.printRevisions(m.GetRevisions())
	})
}
