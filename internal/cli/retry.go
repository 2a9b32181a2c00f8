package cli

import (
	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type retryCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *retryCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.RetryService(c.ctx, connect.NewRequest(&fairleadv1.RetryServiceRequest{Service: cmd.Name}))
	if err != nil {
		return apiError(err)
	}
	return c.waitFor(cl, operation{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "retry", wait: cmd.waitFlags})
}
