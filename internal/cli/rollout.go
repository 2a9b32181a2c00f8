package cli

import "github.com/fairlead-platform/fairlead/api/fairlead/v1"

type abortCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *abortCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.AbortServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.AbortService, req, operation{service: cmd.Name, verb: "abort", wait: cmd.waitFlags})
}

type rolloutPauseCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *rolloutPauseCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.PauseServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.PauseService, req, operation{service: cmd.Name, verb: "pause", wait: cmd.waitFlags})
}

type rolloutResumeCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *rolloutResumeCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ResumeServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.ResumeService, req, operation{service: cmd.Name, verb: "resume", wait: cmd.waitFlags})
}

type rolloutHistoryCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *rolloutHistoryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListRevisionsRequest{Service: cmd.Name}
	return callAndPrint(c, cl.ListRevisions, req, func(m *fairleadv1.ListRevisionsResponse) {
		c.out.printRevisions(m.GetRevisions())
	})
}

type retryCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	waitFlags
}

func (cmd *retryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.RetryServiceRequest{Service: cmd.Name}
	return submitAndWait(c, cl, cl.RetryService, req, operation{service: cmd.Name, verb: "retry", wait: cmd.waitFlags})
}
