package cli

import (
	"cmp"
	"fmt"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type clientsRoutesCmd struct {
	Name  string `arg:"" noun:"service" help:"Name of the service."`
	Limit int32  `name:"limit" placeholder:"N" default:"100" help:"Maximum number of clients to list, outdated ones first. Default: ${default}."`
}

func (cmd *clientsRoutesCmd) Run(c *invocation, cl *client) error {
	return show(c, cl.ListRouters, &fairleadv1.ListRoutersRequest{Service: cmd.Name, Limit: cmd.Limit}, c.out.printClientRoutes)
}

func (p *printer) printClientRoutes(m *fairleadv1.ListRoutersResponse) {
	p.line("%s: %s", m.GetService(), cmp.Or(m.GetPlan(), "no routes"))
	p.line("route table %s; view %s, connected subscribers: %d", cmp.Or(m.GetRoutes(), "none"), cmp.Or(m.GetView(), "not published"), m.GetCallers())
	var rows [][]string
	for _, r := range m.GetRouters() {
		name := r.GetRole() + "/" + r.GetName()
		if r.GetVia() != "" {
			name += " via " + r.GetVia()
		}
		lastSeen := durationText(r.GetLastSeenAge())
		status := r.GetSummary()
		if len(r.GetMayRoute()) > 0 {
			status += "; may route to " + strings.Join(r.GetMayRoute(), ", ")
		}
		if r.GetUntil() != "" {
			status = fmt.Sprintf("%s until %s", status, r.GetUntil())
		}
		rows = append(rows, []string{name, cmp.Or(r.GetServing(), "-"), cmp.Or(r.GetPersisted(), "-"), cmp.Or(r.GetView(), "-"), lastSeen, status})
	}
	p.printTable("CLIENT ROUTES PERSISTED VIEW LAST-SEEN STATUS", rows)
	if m.GetOmitted() > 0 {
		p.line("%d more not shown; raise --limit to list them", m.GetOmitted())
	}
	if len(m.GetUnreachableRelays()) > 0 {
		p.line("%s", p.colorize(red, "the subscriber list is incomplete; no response from: "+strings.Join(m.GetUnreachableRelays(), ", ")))
	}
	for _, w := range m.GetStops() {
		p.line("pending stop: %s", w.GetMessage())
	}
}
