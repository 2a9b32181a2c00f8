package cli

import (
	"cmp"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type guardCmd struct {
	Accept  guardAcceptCmd  `cmd:"" help:"Remove the unhealthy instances from rotation."`
	Decline guardDeclineCmd `cmd:"" help:"Keep the unhealthy instances in rotation."`
}

type guardFlags struct {
	Name  string `arg:"" noun:"service" help:"Name of the service."`
	Group string `name:"group" placeholder:"GROUP" help:"Apply only to this request group."`
	Zone  string `name:"zone" placeholder:"ZONE" help:"Apply only to this zone."`
}

type guardAcceptCmd struct{ guardFlags }

func (cmd *guardAcceptCmd) Run(c *invocation, cl *client) error {
	return c.decideGuard(cl, cmd.guardFlags, true)
}

type guardDeclineCmd struct{ guardFlags }

func (cmd *guardDeclineCmd) Run(c *invocation, cl *client) error {
	return c.decideGuard(cl, cmd.guardFlags, false)
}

func (c *invocation) decideGuard(cl *client, f guardFlags, accept bool) error {
	req := &fairleadv1.DecideGuardRequest{Service: f.Name, Group: f.Group, Zone: f.Zone, Accept: accept}
	return show(c, cl.DecideGuard, req, func(m *fairleadv1.DecideGuardResponse) {
		c.out.printGuards(f.Name, m.GetDecided())
	})
}

// printGuards prints each tripped fraction guard and its effect.
func (p *printer) printGuards(name string, all []*fairleadv1.GuardState) {
	for _, g := range all {
		zone := cmp.Or(g.GetZone(), "the pooled small zones")
		p.line("guard     tripped for %s in %s, %d of %d instances healthy, since %s: %s", g.GetGroup(), zone, g.GetInRotation(), g.GetCounted(), formatTime(g.GetSince()), guardEffectText(name, g))
	}
}

func guardEffectText(name string, g *fairleadv1.GuardState) string {
	switch {
	case g.GetMode() == "honor":
		return "unhealthy instances are still removed (mode honor)"
	case g.GetMode() != "hold":
		return "routing to all instances regardless of health (mode serve-all)"
	case g.GetDecision() == "":
		return "removals need operator approval (mode hold); run `fairlead health guard accept|decline " + name + "`"
	case g.GetDecision() == "accepted":
		return "removals accepted by " + orDash(g.GetDecidedBy())
	}
	return "unhealthy instances stay in rotation; removals declined by " + orDash(g.GetDecidedBy())
}
