package cli

import (
	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type retryCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *retryCmd) Run(c *call, cl *client) error {
	resp, err := cl.RetryService(c.ctx, connect.NewRequest(&fairleadv1.RetryServiceRequest{Service: cmd.Name}))
	if err != nil {
		return remote(err)
	}
	return c.follow(cl, following{service: cmd.Name, generation: resp.Msg.GetGeneration(), verb: "retry", wait: cmd.waitFlags})
}
