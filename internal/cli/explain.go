package cli

import (
	"fmt"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type explainCmd struct {
	Name string `arg:"" name:"service[/instance]" noun:"service" help:"Name of the service, optionally followed by an instance's ID, slot, name or address."`
}

func (cmd *explainCmd) Run(c *invocation, cl *client) error {
	if service, instance, ok := strings.Cut(cmd.Name, "/"); ok {
		return explainInstance(c, cl, service, instance)
	}
	req := &fairleadv1.ExplainServiceRequest{Service: cmd.Name}
	return callAndPrint(c, cl.ExplainService, req, func(m *fairleadv1.ExplainServiceResponse) {
		c.out.line("%s: %s", m.GetService(), m.GetSummary().GetMessage())
		printHealth(c.out, m.GetHealth())
		for _, s := range m.GetSections() {
			c.out.line("\n%s", c.out.colorize(bold, s.GetTitle()))
			printMessages(c.out, "  ", s.GetLines())
		}
	})
}

type eventsCmd struct {
	Name  string `arg:"" noun:"service" help:"Name of a service, pool, job or run."`
	Limit int32  `name:"limit" placeholder:"N" default:"100" help:"Number of recent events to show. Default: ${default}."`
}

func (cmd *eventsCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListEventsRequest{Service: cmd.Name, Limit: cmd.Limit}
	return callAndPrint(c, cl.ListEvents, req, func(m *fairleadv1.ListEventsResponse) {
		printRows(c.out, "TIME GENERATION REVISION KIND MESSAGE", m.GetEvents(), func(e *fairleadv1.Event) []string {
			return []string{formatTime(e.GetAt()), fmt.Sprint(e.GetGeneration()), orDash(e.GetRevision()), e.GetKind(), e.GetText()}
		})
	})
}
