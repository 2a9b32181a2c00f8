package cli

import (
	"fmt"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type eventsCmd struct {
	Name  string `arg:"" noun:"service" help:"Name of the service."`
	Limit int32  `name:"limit" placeholder:"N" default:"100" help:"Number of recent events to show. Default: ${default}."`
}

func (cmd *eventsCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListEventsRequest{Service: cmd.Name, Limit: cmd.Limit}
	return show(c, cl.ListEvents, req, func(m *fairleadv1.ListEventsResponse) {
		var rows [][]string
		for _, e := range m.GetEvents() {
			rows = append(rows, []string{formatTime(e.GetAt()), fmt.Sprint(e.GetGeneration()), orDash(e.GetRevision()), e.GetKind(), e.GetText()})
		}
		c.out.printTable("TIME GENERATION REVISION KIND MESSAGE", rows)
	})
}
