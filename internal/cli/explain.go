package cli

import (
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type explainCmd struct {
	Name string `arg:"" name:"service[/instance]" noun:"service" help:"Name of the service, optionally followed by an instance ID."`
}

func (cmd *explainCmd) Run(c *invocation, cl *client) error {
	if service, instance, ok := strings.Cut(cmd.Name, "/"); ok {
		return c.explainInstance(cl, service, instance)
	}
	req := &fairleadv1.ExplainServiceRequest{Service: cmd.Name}
	return show(c, cl.ExplainService, req, func(m *fairleadv1.ExplainServiceResponse) {
		c.out.line("%s: %s", m.GetService(), m.GetSummary().GetMessage())
		c.out.printHealth(m.GetHealth())
		for _, s := range m.GetSections() {
			c.out.line("\n%s", c.out.colorize(bold, s.GetTitle()))
			for _, l := range s.GetLines() {
				c.out.line("  %s", l.GetMessage())
			}
		}
	})
}
