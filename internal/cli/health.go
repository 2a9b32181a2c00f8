package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

var healthReasons = map[service.HealthReason]string{
	service.ReasonNotObserved:         "not observed yet",
	service.ReasonNoRevision:          "no revision has traffic",
	service.ReasonRestoring:           "restoring from a backup",
	service.ReasonNoInstances:         "no instances",
	service.ReasonHostUnreachable:     "host unreachable",
	service.ReasonHostRevoked:         "host revoked",
	service.ReasonInstancesUnhealthy:  "instances unhealthy",
	service.ReasonInstancesNotRunning: "instances not running",
}

// healthState returns the state with its reason, such as "down (host unreachable)".
func healthState(h *fairleadv1.ServiceHealth) string {
	text := strings.ToLower(strings.TrimPrefix(h.GetState().String(), "HEALTH_STATE_"))
	if code := h.GetReasonCode(); code != "" {
		text += " (" + cmp.Or(healthReasons[service.HealthReason(code)], code) + ")"
	}
	return text
}

// healthCount formats the healthy and desired instance counts, such as "2/3".
func healthCount(h *fairleadv1.ServiceHealth) string {
	return fmt.Sprintf("%d/%d", h.GetHealthy(), h.GetDesired())
}

func healthText(h *fairleadv1.ServiceHealth) string {
	text := fmt.Sprintf("%s, %s healthy", healthState(h), healthCount(h))
	if hosts := h.GetUnreachableHosts(); len(hosts) > 0 {
		text += "; no contact with " + strings.Join(hosts, ", ")
	}
	return text
}

func (p *printer) printHealth(h *fairleadv1.ServiceHealth) {
	if h != nil {
		p.line("health         %s", healthText(h))
	}
}

// verdictText returns an instance's health state, with a note if its host is unreachable.
func verdictText(i *fairleadv1.InstanceHealth) string {
	if i.GetHostUnreachable() {
		return i.GetVerdict() + "," + string(service.InstanceHostUnreachable)
	}
	return i.GetVerdict()
}

// guardCmd lets an operator decide whether unhealthy instances stop receiving traffic, when so many
// have failed at once that a safety limit (the guard) blocks their automatic removal.
type guardCmd struct {
	Accept  guardAcceptCmd  `cmd:"" help:"Remove the unhealthy instances from rotation."`
	Decline guardDeclineCmd `cmd:"" help:"Keep the unhealthy instances in rotation."`
}

// guardFlags selects the unhealthy instances that an operator decides to remove from traffic or keep.
// A request group is a set of revisions that share one request queue.
type guardFlags struct {
	Name  string `arg:"" noun:"service" help:"Name of the service."`
	Group string `name:"group" placeholder:"GROUP" help:"Apply only to this request group."`
	Zone  string `name:"zone" placeholder:"ZONE" help:"Apply only to this zone."`
}

// guardAcceptCmd overrides the safety limit on taking many unhealthy instances out of traffic at
// once.
type guardAcceptCmd struct{ guardFlags }

// Run approves taking the selected unhealthy instances out of traffic.
func (cmd *guardAcceptCmd) Run(c *invocation, cl *client) error {
	return c.decideGuard(cl, cmd.guardFlags, true)
}

// guardDeclineCmd keeps sending traffic to unhealthy instances when too many failed at once.
type guardDeclineCmd struct{ guardFlags }

// Run keeps the selected unhealthy instances in traffic.
func (cmd *guardDeclineCmd) Run(c *invocation, cl *client) error {
	return c.decideGuard(cl, cmd.guardFlags, false)
}

// decideGuard approves or declines taking the unhealthy instances that f selects out of traffic, and
// prints the result.
func (c *invocation) decideGuard(cl *client, f guardFlags, accept bool) error {
	req := &fairleadv1.DecideGuardRequest{Service: f.Name, Group: f.Group, Zone: f.Zone, Accept: accept}
	return show(c, cl.DecideGuard, req, func(m *fairleadv1.DecideGuardResponse) {
		c.out.printGuards(f.Name, m.GetDecided())
	})
}

// printGuards lists the zones with too many unhealthy instances, and whether those still get traffic.
func (p *printer) printGuards(serviceName string, all []*fairleadv1.GuardState) {
	for _, g := range all {
		zone := cmp.Or(g.GetZone(), "zones with too few instances to count separately")
		p.line("guard     tripped for %s in %s because only %d of %d instances are healthy, since %s: %s", g.GetGroup(), zone, g.GetInRotation(), g.GetCounted(), formatTime(g.GetSince()), guardEffectText(serviceName, g))
	}
}

// guardEffectText says whether a zone with too many unhealthy instances still sends them traffic.
func guardEffectText(serviceName string, g *fairleadv1.GuardState) string {
	switch {
	case g.GetMode() == "honor":
		return "unhealthy instances are still removed (mode honor)"
	case g.GetMode() != "hold":
		return "routing to all instances regardless of health (mode serve-all)"
	case g.GetDecision() == "":
		return "removals need operator approval (mode hold); run `fairlead health guard accept|decline " + serviceName + "`"
	case g.GetDecision() == "accepted":
		return "removals accepted by " + orDash(g.GetDecidedBy())
	}
	return "unhealthy instances stay in rotation; removals declined by " + orDash(g.GetDecidedBy())
}

type healthHistoryCmd struct {
	Name     string `arg:"" noun:"service" help:"Name of the service."`
	Instance string `name:"instance" placeholder:"ID" help:"Show only this instance."`
	Limit    int32  `name:"limit" placeholder:"N" default:"100" help:"Number of recent changes to show. Default: ${default}."`
}

func (cmd *healthHistoryCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListTransitionsRequest{Service: cmd.Name, Instance: cmd.Instance, Limit: cmd.Limit}
	return show(c, cl.ListTransitions, req, func(m *fairleadv1.ListTransitionsResponse) {
		c.out.printTable("TIME INSTANCE FROM TO RULE REASON", historyRows(m))
		if m.GetIncompleteReason() != "" {
			c.out.line("warning: the history is incomplete: %s", m.GetIncompleteReason())
		}
	})
}

// historyRows returns table rows for instance health changes and policy changes, oldest first.
func historyRows(m *fairleadv1.ListTransitionsResponse) (rows [][]string) {
	policies := m.GetPolicies()
	for _, t := range m.GetTransitions() {
		for len(policies) > 0 && !policies[0].GetAt().AsTime().After(t.GetAt().AsTime()) {
			rows, policies = append(rows, policyChangeRow(policies[0])), policies[1:]
		}
		rows = append(rows, []string{formatTime(t.GetAt()), t.GetInstance(), t.GetFrom(), t.GetTo(), t.GetRule(), t.GetExplanation()})
	}
	for _, p := range policies {
		rows = append(rows, policyChangeRow(p))
	}
	return rows
}

func policyChangeRow(p *fairleadv1.PolicyChange) []string {
	author := cmp.Or(p.GetAuthor(), "unknown")
	return []string{formatTime(p.GetAt()), "-", "-", "-", p.GetKind(), "set by " + author + ": " + strings.Join(formatFieldChanges(p), ", ")}
}

func formatFieldChanges(p *fairleadv1.PolicyChange) (out []string) {
	for _, f := range p.GetChanges() {
		out = append(out, fmt.Sprintf("%s %s → %s", f.GetField(), cmp.Or(f.GetOld(), "none"), cmp.Or(f.GetNew(), "none")))
	}
	return out
}

// healthFlapsCmd lists the instances that were kept out of traffic for changing health too often.
type healthFlapsCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

// Run lists the instances that were kept out of traffic for changing health too often.
func (cmd *healthFlapsCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListFlapsRequest{Service: cmd.Name}
	return show(c, cl.ListFlaps, req, func(m *fairleadv1.ListFlapsResponse) {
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
			var rows [][]string
			for _, t := range q.GetCausedBy() {
				rows = append(rows, []string{"", formatTime(t.GetAt()), t.GetFrom(), t.GetTo(), t.GetRule(), t.GetExplanation()})
			}
			c.out.printTable("· TIME FROM TO RULE REASON", rows)
		}
	})
}
