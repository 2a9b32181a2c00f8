package cli

import fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"

type retryCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *retryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.RetryServiceRequest{Service: cmd.Name}
	return submit(c, cl, cl.RetryService, req, operation{service: cmd.Name, verb: "retry", wait: cmd.waitFlags})
}
