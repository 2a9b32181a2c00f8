package cli

import (
	"fmt"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type explainCmd struct {
	Name string `arg:"" name:"service[/instance]" noun:"service" help:"A service, pool or job, optionally followed by an instance's ID, slot, name or address."`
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
		printCalls(c.out, "CALLER", m.GetCallers())
		printCalls(c.out, "CALLEE", m.GetCallees())
	})
}

// printCalls prints a table of callers or callees, if there are any.
func printCalls(p *printer, heading string, calls []*fairleadv1.CallRate) {
	const maxRows = 20
	if len(calls) == 0 {
		return
	}
	p.line("")
	printRows(p, heading+" REQUESTS/S ERRORS", calls[:min(len(calls), maxRows)], func(r *fairleadv1.CallRate) []string {
		errors := "-"
		if r.ErrorsPerSecond != nil {
			errors = fmt.Sprintf("%.1f%%", 100*r.GetErrorsPerSecond()/r.GetRequestsPerSecond())
		}
		if r.GetMissing() {
			errors = "no such service"
		}
		return []string{r.GetName(), fmt.Sprintf("%.2f", r.GetRequestsPerSecond()), errors}
	})
	if len(calls) > maxRows {
		p.line("and %d more; use -o json to see all", len(calls)-maxRows)
	}
}

type eventsCmd struct {
	Name  string `arg:"" noun:"service" help:"Name of a service, pool, job or run."`
	Limit int32  `placeholder:"N" default:"100" help:"Number of recent events to show."`
}

func (cmd *eventsCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListEventsRequest{Service: cmd.Name, Limit: cmd.Limit}
	return callAndPrint(c, cl.ListEvents, req, func(m *fairleadv1.ListEventsResponse) {
		printRows(c.out, "TIME GENERATION REVISION KIND MESSAGE", m.GetEvents(), func(e *fairleadv1.Event) []string {
			return []string{formatTime(e.GetAt()), fmt.Sprint(e.GetGeneration()), orDash(e.GetRevision()), e.GetKind(), e.GetText()}
		})
	})
}
