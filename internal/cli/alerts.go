package cli

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

type alertsCmd struct {
	List alertsListCmd   `cmd:"" default:"withargs" help:"List current alerts with their owner, severity, age and delivery state."`
	Test receiverTestCmd `cmd:"" help:"Send a test alert to a receiver; exit 1 if it is not accepted."`
}

type alertsListCmd struct {
	Service string `arg:"" optional:"" help:"Show only the alerts of this service, and the cluster's that can affect it."`
}

func (cmd *alertsListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.alerts.ListAlerts, &fairleadv1.ListAlertsRequest{Service: cmd.Service}, func(m *fairleadv1.ListAlertsResponse) {
		if len(m.GetAlerts()) == 0 {
			c.out.line("No alerts.")
			return
		}
		printRows(c.out, "ALERT SERVICE OWNER SEVERITY AGE DELIVERY", m.GetAlerts(), func(a *fairleadv1.Alert) []string {
			severity := a.GetSeverity()
			if severity == "critical" {
				severity = c.out.colorize(red, severity)
			}
			return []string{a.GetReason(), orDash(a.GetService()), a.GetOwner(), severity, timeSinceText(a.GetSince()), deliveryText(a)}
		})
		c.out.line("")
		for _, a := range m.GetAlerts() {
			c.out.line("%s: %s", cmp.Or(a.GetService(), "cluster"), a.GetMessage())
			for _, change := range a.GetHistory() {
				c.out.line("  %s", change)
			}
		}
	})
}

func timeSinceText(t *timestamppb.Timestamp) string {
	if t == nil {
		return "-"
	}
	return formatDuration(max(time.Since(t.AsTime()), 0).Round(time.Second))
}

func deliveryText(a *fairleadv1.Alert) string {
	states := wire.MapSlice(a.GetDeliveries(), func(d *fairleadv1.AlertDelivery) string { return d.GetReceiver() + ": " + d.GetState() })
	switch {
	case a.GetSeverity() == "info":
		return "-"
	case a.GetState() == "pending":
		return "pending"
	case a.GetCoveredBy() != "" && len(states) == 0:
		return "covered by another"
	}
	return cmp.Or(strings.Join(states, ", "), "no receiver")
}

type receiverTestCmd struct {
	Name string `arg:"" noun:"receiver" help:"Name of the receiver."`
}

func (cmd *receiverTestCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.alerts.TestAlertReceiver(c.ctx, &fairleadv1.TestAlertReceiverRequest{Name: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	rejected := false
	for _, e := range resp.GetEndpoints() {
		rejected = rejected || e.GetError() != ""
	}
	return printOutcome(c.out, resp, exitIf(rejected, ExitFailed), func(m *fairleadv1.TestAlertReceiverResponse) {
		for _, e := range m.GetEndpoints() {
			c.out.line("%s: %s", e.GetAddress(), cmp.Or(e.GetError(), "accepted"))
		}
	})
}
