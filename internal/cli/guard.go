package cli

import (
	"cmp"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type guardCmd struct {
	Accept  guardAcceptCmd  `cmd:"" help:"Follow health: what it keeps out is withdrawn."`
	Decline guardDeclineCmd `cmd:"" help:"Do not follow health: what was in rotation stays."`
}

type guardFlags struct {
	Name  string `arg:"" noun:"service" help:"Name of the service."`
	Group string `name:"group" placeholder:"GROUP" help:"Of this request group only."`
	Zone  string `name:"zone" placeholder:"ZONE" help:"In this zone only."`
}

type guardAcceptCmd struct{ guardFlags }

func (cmd *guardAcceptCmd) Run(c *call, cl *client) error {
	return c.decideGuard(cl, cmd.guardFlags, true)
}

type guardDeclineCmd struct{ guardFlags }

func (cmd *guardDeclineCmd) Run(c *call, cl *client) error {
	return c.decideGuard(cl, cmd.guardFlags, false)
}

func (c *call) decideGuard(cl *client, f guardFlags, accept bool) error {
	req := &fairleadv1.DecideGuardRequest{Service: f.Name, Group: f.Group, Zone: f.Zone, Accept: accept}
	return show(c, cl.DecideGuard, req, func(m *fairleadv1.DecideGuardResponse) {
		c.out.tellGuards(f.Name, m.GetDecided())
	})
}

// tellGuards says what the guards of a service do that have tripped.
func (p *printer) tellGuards(name string, all []*fairleadv1.GuardState) {
	for _, g := range all {
		where := cmp.Or(g.GetZone(), "its small zones")
		p.line("guard     of %s in %s only %d of %d are in rotation by their verdicts, since %s: %s", g.GetGroup(), where, g.GetIn(), g.GetCounted(), clock(g.GetSince()), guardDoes(name, g))
	}
}

func guardDoes(name string, g *fairleadv1.GuardState) string {
	switch {
	case g.GetMode() == "honour":
		return "health is followed all the same (honour)"
	case g.GetMode() != "hold":
		return "health is disregarded, and all that count are served (serve-all)"
	case g.GetDecision() == "":
		return "what was in rotation stays until a person decides (hold): fairlead health guard accept " + name + ", or decline"
	case g.GetDecision() == "accepted":
		return "health is followed, accepted by " + orDash(g.GetBy())
	}
	return "what was in rotation stays, declined by " + orDash(g.GetBy())
}
