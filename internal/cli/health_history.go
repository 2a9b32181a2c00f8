package cli

import (
	"cmp"
	"fmt"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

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

// historyRows merges verdict transitions and policy changes in chronological order.
func historyRows(m *fairleadv1.ListTransitionsResponse) (rows [][]string) {
	policies := m.GetPolicies()
	for _, t := range m.GetTransitions() {
		for len(policies) > 0 && !policies[0].GetAt().AsTime().After(t.GetAt().AsTime()) {
			rows, policies = append(rows, policyRow(policies[0])), policies[1:]
		}
		rows = append(rows, []string{formatTime(t.GetAt()), t.GetInstance(), t.GetFrom(), t.GetTo(), t.GetRule(), t.GetExplanation()})
	}
	for _, p := range policies {
		rows = append(rows, policyRow(p))
	}
	return rows
}

func policyRow(p *fairleadv1.PolicyChange) []string {
	author := cmp.Or(p.GetAuthor(), "unknown")
	return []string{formatTime(p.GetAt()), "-", "-", "-", p.GetKind(), "set by " + author + ": " + strings.Join(fieldChanges(p), ", ")}
}

func fieldChanges(p *fairleadv1.PolicyChange) (out []string) {
	for _, f := range p.GetChanges() {
		out = append(out, fmt.Sprintf("%s %s → %s", f.GetField(), cmp.Or(f.GetOld(), "none"), cmp.Or(f.GetNew(), "none")))
	}
	return out
}

type healthFlapsCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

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
