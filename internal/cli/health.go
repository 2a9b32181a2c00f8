package cli

import (
	"cmp"
	"fmt"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// healthStateText formats a service's health and its reason, such as "down (host unreachable)".
func healthStateText(h *fairleadv1.ServiceHealth) string {
	if h.GetReasonCode() == string(health.ReasonStopping) {
		return "stopping"
	} else if h.GetReasonCode() == string(health.ReasonStopped) {
		if len(h.GetUnreachableHosts()) > 0 {
			return "stopping (may still run)"
		}
		return "stopped"
	}
	text := strings.ToLower(strings.TrimPrefix(h.GetState().String(), "HEALTH_STATE_"))
	if code := h.GetReasonCode(); code != "" {
		text += " (" + health.Reason(code).Summary() + ")"
	}
	return text
}

// healthyCountText formats the healthy and desired instance counts, such as "2/3".
func healthyCountText(h *fairleadv1.ServiceHealth) string {
	return fmt.Sprintf("%d/%d", h.GetHealthy(), h.GetDesired())
}

func healthText(h *fairleadv1.ServiceHealth) string {
	text := fmt.Sprintf("%s, %s healthy", healthStateText(h), healthyCountText(h))
	if h.GetReasonCode() == string(health.ReasonScaledToZero) {
		text = healthStateText(h) + ", idle until the next request"
	}
	text += formatIfSet(", %d unknown", h.GetUnknown())
	text += formatIfSet(", %d on standby", h.GetStandby())
	text += formatIfSet(", %d overridden", h.GetOverridden())
	text += formatIfSet("; no contact with %s", strings.Join(h.GetUnreachableHosts(), ", "))
	return text
}

func printHealth(p *printer, h *fairleadv1.ServiceHealth) {
	if h != nil {
		p.line("health         %s", healthText(h))
	}
}

// verdictText returns an instance's verdict, with a note if it may be outdated or has no evidence.
func verdictText(i *fairleadv1.InstanceHealth) string {
	if i.GetHostUnreachable() {
		return i.GetVerdict() + " (host unreachable)"
	}
	if i.GetTerminating() && i.GetSource() != "" {
		return i.GetVerdict() + " (terminating)"
	}
	if c := i.GetConfidence(); i.GetVerdict() == "eligible" && c != nil && len(c.GetFreshClasses()) == 0 {
		return "eligible (health unknown)"
	}
	return i.GetVerdict()
}

// fractionGuardCmd lets an operator decide whether to eject the unhealthy instances that the fraction
// guard keeps in rotation.
type fractionGuardCmd struct {
	Accept  guardDecisionCmd `cmd:"" help:"Remove the unhealthy instances from rotation."`
	Decline guardDecisionCmd `cmd:"" help:"Keep the unhealthy instances in rotation."`
}

// guardDecisionCmd is both `fairlead discovery guard accept` and `decline`, which it tells apart by name.
type guardDecisionCmd struct {
	serviceArg
	Group string `placeholder:"GROUP" help:"Apply only to this request group."`
	Zone  string `placeholder:"ZONE" help:"Apply only to this zone."`
}

func (cmd *guardDecisionCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.DecideGuardRequest{Service: cmd.Name, Group: cmd.Group, Zone: cmd.Zone, Accept: c.command.Name == "accept"}
	return callAndPrint(c, cl.DecideGuard, req, func(m *fairleadv1.DecideGuardResponse) {
		printFractionGuards(c.out, cmd.Name, m.GetDecided())
	})
}

// printFractionGuards prints a line for each request group and zone in which the fraction guard is active.
func printFractionGuards(p *printer, serviceName string, guards []*fairleadv1.FractionGuardStatus) {
	for _, g := range guards {
		p.line("guard     Only %d of %d instances of %s%s are healthy. %s. (since %s)", g.GetInRotation(), g.GetCounted(),
			g.GetGroup(), formatIfSet(" in zone %s", g.GetZone()), fractionGuardEffectText(serviceName, g), formatTime(g.GetSince()))
	}
}

// fractionGuardEffectText describes what an active fraction guard does with unhealthy instances.
func fractionGuardEffectText(serviceName string, g *fairleadv1.FractionGuardStatus) string {
	switch {
	case g.GetMode() == "honor":
		return "Unhealthy instances receive no traffic, so the others may be overloaded"
	case g.GetMode() != "hold":
		return "Unhealthy instances still receive traffic, in case the health check is wrong; less if several signals agree"
	case g.GetDecision() == "":
		return "Removing unhealthy instances from rotation needs approval: run `fairlead discovery guard accept|decline " + serviceName + "`"
	case g.GetDecision() == "accepted":
		return "Removals accepted by " + orDash(g.GetDecidedBy())
	}
	return "Unhealthy instances stay in rotation; removals declined by " + orDash(g.GetDecidedBy())
}

type healthHistoryCmd struct {
	serviceArg
	Instance string `placeholder:"ID" help:"Show only this instance."`
	Limit    int32  `placeholder:"N" default:"100" help:"Number of recent changes to show."`
}

func (cmd *healthHistoryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListTransitionsRequest{Service: cmd.Name, Instance: cmd.Instance, Limit: cmd.Limit}
	return callAndPrint(c, cl.ListTransitions, req, func(m *fairleadv1.ListTransitionsResponse) {
		c.out.printTable("TIME INSTANCE FROM TO RULE REASON", historyRows(m))
		printIfSet(c.out, "warning: the history is incomplete: %s", m.GetIncompleteReason())
	})
}

// historyRows returns table rows for instance health changes and policy changes, oldest first.
func historyRows(m *fairleadv1.ListTransitionsResponse) (rows [][]string) {
	policies := m.GetPolicies()
	for _, t := range m.GetTransitions() {
		for len(policies) > 0 && !policies[0].GetAt().AsTime().After(t.GetAt().AsTime()) {
			rows, policies = append(rows, policyChangeRow(policies[0])), policies[1:]
		}
		reason := formatIfSet("%s: ", t.GetCause()) + t.GetExplanation()
		rows = append(rows, []string{formatTime(t.GetAt()), t.GetInstance(), t.GetFrom(), t.GetTo(), t.GetRule(), reason})
	}
	for _, p := range policies {
		rows = append(rows, policyChangeRow(p))
	}
	return rows
}

func policyChangeRow(p *fairleadv1.PolicyChange) []string {
	if changes := p.GetChanges(); p.GetKind() == policy.OverrideEventKind && len(changes) == 1 {
		return []string{formatTime(p.GetAt()), "-", "-", "-", p.GetKind(), changes[0].GetNew()}
	}
	var fields []string
	for _, f := range p.GetChanges() {
		fields = append(fields, fmt.Sprintf("%s %s → %s", f.GetField(), cmp.Or(f.GetOld(), "none"), cmp.Or(f.GetNew(), "none")))
	}
	author, changes := cmp.Or(p.GetAuthor(), "unknown"), cmp.Or(strings.Join(fields, ", "), "no settings changed")
	return []string{formatTime(p.GetAt()), "-", "-", "-", p.GetKind(), "set by " + author + ": " + changes}
}

// healthFlapsCmd lists the instances that were quarantined because their health changed too often.
type healthFlapsCmd struct{ serviceArg }

// Run lists a service's quarantined instances and the health changes that caused each quarantine.
func (cmd *healthFlapsCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListFlapsRequest{Service: cmd.Name}
	return callAndPrint(c, cl.ListFlaps, req, func(m *fairleadv1.ListFlapsResponse) {
		if m.GetObserving() {
			c.out.line("Health changes in the last 10 minutes: %d", m.GetChanges())
		}
		if len(m.GetQuarantines()) == 0 {
			c.out.line("No instances have been quarantined.")
		}
		for _, q := range m.GetQuarantines() {
			state := "expired"
			if q.GetActive() {
				state = c.out.colorize(red, "active")
			}
			c.out.line("\n%s  quarantined %s for %s, %s", c.out.colorize(bold, q.GetInstance()), formatTime(q.GetAt()), durationText(q.GetDuration()), state)
			printRows(c.out, "· TIME FROM TO RULE REASON", q.GetCausedBy(), func(t *fairleadv1.Transition) []string {
				return []string{"", formatTime(t.GetAt()), t.GetFrom(), t.GetTo(), t.GetRule(), t.GetExplanation()}
			})
		}
	})
}
