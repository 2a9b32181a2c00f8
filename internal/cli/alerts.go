package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type alertsCmd struct {
	List     alertsListCmd `cmd:"" default:"withargs" help:"List current alerts with their owner, severity, age and delivery state."`
	Receiver receiverCmd   `cmd:"" help:"Deliver alerts to Alertmanager or to signed webhooks."`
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
		var rows [][]string
		for _, a := range m.GetAlerts() {
			severity := a.GetSeverity()
			if severity == "critical" {
				severity = c.out.colorize(red, severity)
			}
			rows = append(rows, []string{a.GetReason(), orDash(a.GetService()), a.GetOwner(), severity, timeSinceText(a.GetSince()), deliveryText(a)})
		}
		c.out.printTable("ALERT SERVICE OWNER SEVERITY AGE DELIVERY", rows)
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
	var states []string
	for _, d := range a.GetDeliveries() {
		states = append(states, d.GetReceiver()+": "+d.GetState())
	}
	switch {
	case a.GetSeverity() == "info":
		return "-"
	case a.GetState() == "pending":
		return "pending"
	}
	return cmp.Or(strings.Join(states, ", "), "no receiver")
}

type receiverCmd struct {
	Add    receiverAddCmd    `cmd:"" help:"Add or update a receiver."`
	List   receiverListCmd   `cmd:"" help:"List receivers with their state."`
	Remove receiverRemoveCmd `cmd:"" help:"Remove a receiver."`
	Test   receiverTestCmd   `cmd:"" help:"Send a test alert; exit 1 if it is not accepted."`
}

type receiverAddCmd struct {
	Alertmanager receiverAddAlertmanagerCmd `cmd:"" help:"Send alerts to Prometheus Alertmanager."`
	Webhook      receiverAddWebhookCmd      `cmd:"" help:"Send alerts to a URL, signed according to Standard Webhooks."`
}

// receiverFlags are common to all types of receiver.
type receiverFlags struct {
	Name       string   `arg:"" noun:"receiver" help:"Name of the receiver."`
	Owners     []string `name:"owner" sep:"none" placeholder:"OWNER" help:"Send only this owner's alerts; repeatable. 'default' stands for the cluster and for services whose owner has no receiver. Default: all alerts."`
	CAFile     string   `name:"ca-file" placeholder:"FILE" help:"PEM certificates that verify the receiver. Default: the control plane's system roots."`
	RunbookURL string   `name:"runbook-url" placeholder:"URL" help:"Address of your own copy of the runbook."`
	DryRun     bool     `name:"dry-run" help:"Validate the receiver, and change nothing."`
}

func (f *receiverFlags) add(c *invocation, cl *client, spec *fairleadv1.AlertReceiverSpec) (err error) {
	spec.Owners, spec.RunbookUrl = f.Owners, f.RunbookURL
	if spec.Ca, err = readFlagFile("--ca-file", f.CAFile, c.env.Stdin); err != nil {
		return err
	}
	req := &fairleadv1.SetAlertReceiverRequest{Name: f.Name, Spec: spec, DryRun: f.DryRun}
	return callAndPrint(c, cl.alerts.SetAlertReceiver, req, func(m *fairleadv1.SetAlertReceiverResponse) {
		if f.DryRun {
			c.out.line("Dry run: receiver %s would be %s.", f.Name, m.GetResult())
		} else {
			c.out.line("Receiver %s %s. To check it, run: fairlead alerts receiver test %s", f.Name, m.GetResult(), f.Name)
		}
	})
}

// readFlagFile returns the trimmed text of the file that a flag names, or "" if the flag is not set.
// The name "-" selects stdin.
func readFlagFile(flag, name string, stdin io.Reader) (_ string, err error) {
	var data []byte
	switch name {
	case "":
		return "", nil
	case "-":
		data, err = io.ReadAll(stdin)
	default:
		data, err = os.ReadFile(name)
	}
	text := strings.TrimSpace(string(data))
	if err != nil {
		return "", errcode.New(errcode.Invalid, "", "cannot read %s: %w", flag, err)
	} else if text == "" {
		return "", errcode.New(errcode.Invalid, "", "%s is empty", flag)
	}
	return text, nil
}

type receiverAddAlertmanagerCmd struct {
	receiverFlags
	URLs            []string `name:"url" required:"" sep:"none" placeholder:"URL" help:"Base URL as seen from the control plane. Repeat it for each replica."`
	Username        string   `name:"username" placeholder:"NAME" help:"User name for basic authentication."`
	PasswordFile    string   `name:"password-file" placeholder:"FILE" help:"File with the password, or - for standard input."`
	BearerTokenFile string   `name:"bearer-token-file" placeholder:"FILE" help:"File with a bearer token, or - for standard input."`
}

func (cmd *receiverAddAlertmanagerCmd) Run(c *invocation, cl *client) (err error) {
	am := &fairleadv1.AlertmanagerReceiver{Urls: cmd.URLs, Username: cmd.Username}
	if am.Password, err = readFlagFile("--password-file", cmd.PasswordFile, c.env.Stdin); err != nil {
		return err
	}
	if am.BearerToken, err = readFlagFile("--bearer-token-file", cmd.BearerTokenFile, c.env.Stdin); err != nil {
		return err
	}
	return cmd.add(c, cl, &fairleadv1.AlertReceiverSpec{Type: &fairleadv1.AlertReceiverSpec_Alertmanager{Alertmanager: am}})
}

type receiverAddWebhookCmd struct {
	receiverFlags
	URL        string `name:"url" required:"" placeholder:"URL" help:"URL to which the control plane posts events."`
	SecretFile string `name:"secret-file" required:"" placeholder:"FILE" help:"File with the signing secret (whsec_...), or - for standard input."`
}

func (cmd *receiverAddWebhookCmd) Run(c *invocation, cl *client) error {
	secret, err := readFlagFile("--secret-file", cmd.SecretFile, c.env.Stdin)
	if err != nil {
		return err
	}
	webhook := &fairleadv1.WebhookReceiver{Url: cmd.URL, Secret: secret}
	return cmd.add(c, cl, &fairleadv1.AlertReceiverSpec{Type: &fairleadv1.AlertReceiverSpec_Webhook{Webhook: webhook}})
}

type receiverListCmd struct{}

func (*receiverListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.alerts.ListAlertReceivers, &fairleadv1.ListAlertReceiversRequest{}, func(m *fairleadv1.ListAlertReceiversResponse) {
		var rows [][]string
		for _, r := range m.GetReceivers() {
			for _, e := range r.GetEndpoints() {
				state := "ok"
				if e.GetError() != "" {
					state = c.out.colorize(red, "failing for "+timeSinceText(e.GetFailingSince())) + ": " + e.GetError()
				} else if e.GetQueued() > 0 {
					state = "sending"
				} else if e.GetLastSuccess() == nil {
					state = "idle"
				}
				rows = append(rows, []string{
					r.GetName(), orDash(r.GetType()), cmp.Or(strings.Join(r.GetOwners(), ", "), "(all)"), e.GetAddress(), fmt.Sprint(e.GetQueued()), state,
				})
			}
		}
		if len(rows) == 0 {
			c.out.line("No receivers. To add one, run: fairlead alerts receiver add")
			return
		}
		c.out.printTable("NAME TYPE OWNERS ADDRESS QUEUED STATE", rows)
	})
}

type receiverRemoveCmd struct {
	Name string `arg:"" noun:"receiver" help:"Name of the receiver."`
}

func (cmd *receiverRemoveCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.alerts.DeleteAlertReceiver, &fairleadv1.DeleteAlertReceiverRequest{Name: cmd.Name}, func(*fairleadv1.DeleteAlertReceiverResponse) {
		c.out.line("Removed receiver %s.", cmd.Name)
	})
}

type receiverTestCmd struct {
	Name string `arg:"" noun:"receiver" help:"Name of the receiver."`
}

func (cmd *receiverTestCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.alerts.TestAlertReceiver(c.ctx, &fairleadv1.TestAlertReceiverRequest{Name: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	err = printMessage(c.out, resp, func(m *fairleadv1.TestAlertReceiverResponse) {
		for _, e := range m.GetEndpoints() {
			c.out.line("%s: %s", e.GetAddress(), cmp.Or(e.GetError(), "accepted"))
		}
	})
	for _, e := range resp.GetEndpoints() {
		if err == nil && e.GetError() != "" {
			return exitError{ExitFailed}
		}
	}
	return err
}
