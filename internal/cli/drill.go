package cli

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

type drillCmd struct {
	ControlPlane drillControlPlaneCmd `cmd:"" name:"control-plane" help:"Simulate a control-plane outage; exit 1 if requests fail, or 4 if there are none."`
	End          drillEndCmd          `cmd:"" help:"Stop the current outage drill and resume the control plane."`
	Rebuild      drillRebuildCmd      `cmd:"" help:"Check that the store and the bucket reproduce the live verdicts; exit 1 if not, or 4 if inconclusive."`
	List         drillListCmd         `cmd:"" help:"Show the schedule and the latest reports of rebuild drills."`
}

type drillControlPlaneCmd struct {
	For time.Duration `placeholder:"DURATION" default:"30s" help:"Length of the outage, from 5s to 1h."`
	Yes bool          `short:"y" help:"Skip the confirmation prompt."`
}

const drillWarning = `This drill suspends the control plane for %s. During that time:
  - Gateways, clients, relays, hosts and probers are disconnected from it.
  - Clients use cached endpoints and rely on their own failure detection.
  - The control plane does not detect failures or replace instances.
  - The API stays available. Changes are recorded and applied after the drill.
To stop early, run 'fairlead cluster drill end'. The drill finishes on time even if this
command is killed.
`

// Run starts a simulated control-plane outage and waits for it. A failed drill exits with ExitFailed.
func (cmd *drillControlPlaneCmd) Run(c *invocation, cl *client) error {
	// Check the preconditions before prompting.
	ready, err := cl.PrepareDrill(c.ctx, &fairleadv1.PrepareDrillRequest{Duration: durationpb.New(cmd.For)})
	if err != nil {
		return apiError(err)
	}
	if c.out.isTable() {
		c.out.line(drillWarning, formatDuration(cmd.For))
		printDrillWarnings(c.out, ready)
	}
	if !cmd.Yes && !c.confirm("Start the drill?") {
		return errcode.New(errcode.Invalid, "type yes at the prompt, or pass --yes", "drill not started: confirmation required")
	}
	if _, err := cl.StartDrill(c.ctx, &fairleadv1.StartDrillRequest{Duration: durationpb.New(cmd.For)}); err != nil {
		return apiError(err)
	}
	d, err := waitForDrill(c, cl)
	if err != nil {
		return err
	}
	outcome := cmp.Or(exitIf(len(d.GetVerdict().GetViolations()) > 0, ExitFailed), exitIf(!d.GetVerdict().GetPassed(), ExitInconclusive))
	return printOutcome(c.out, d, outcome, withPrinter(c.out, printDrill))
}

// printDrillWarnings lists the gateways and clients that may misroute during the outage.
func printDrillWarnings(p *printer, m *fairleadv1.PrepareDrillResponse) {
	if len(m.GetWarnings()) == 0 {
		p.line("Connections: %d. All gateways and clients are ready to route from their caches.", m.GetParticipants())
		return
	}
	p.line("Connections: %d. The following may not route correctly during the outage:", m.GetParticipants())
	for _, d := range m.GetWarnings() {
		p.line("  %s", p.colorize(red, alertText(d)))
	}
}

// confirm asks a question that must be answered with yes. It returns false if standard output is not a terminal.
func (inv *invocation) confirm(question string) bool {
	if !inv.out.terminal {
		return false
	}
	fmt.Fprint(inv.out, question+" Type yes: ")
	answer, err := bufio.NewReader(io.LimitReader(inv.env.Stdin, 100)).ReadString('\n')
	return err == nil && strings.TrimSpace(answer) == "yes"
}

// waitForDrill polls until the drill finishes. If the command is interrupted, it stops the drill.
func waitForDrill(inv *invocation, cl *client) (*fairleadv1.Drill, error) {
	state := ""
	for retry.Sleep(inv.ctx, time.Second) {
		resp, err := cl.GetDrill(inv.ctx, &fairleadv1.GetDrillRequest{})
		if err != nil && inv.ctx.Err() != nil {
			break
		} else if err != nil {
			return nil, fmt.Errorf("cannot get the drill's status (the drill continues and its result will be recorded): %w", apiError(err))
		}
		d := resp.GetDrill()
		if d.GetState() != state && inv.out.isTable() {
			state = d.GetState()
			switch state {
			case "outage":
				inv.out.line("Control plane suspended; connections closed: %d.", d.GetParticipants())
			case "recovery":
				inv.out.line("Control plane resumed after %s.", durationText(d.GetElapsed()))
			}
		}
		if d.GetState() == "finished" {
			return d, nil
		}
	}
	inv.allowGrace(undoGrace)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(inv.ctx), 5*time.Second)
	defer cancel()
	if _, err := cl.StopDrill(ctx, &fairleadv1.StopDrillRequest{}); err != nil {
		return nil, fmt.Errorf("interrupted, but cannot stop the drill; it will run for its full duration: %w", apiError(err))
	}
	return nil, fmt.Errorf("drill interrupted; the control plane has resumed: %w", inv.ctx.Err())
}

func printDrill(p *printer, d *fairleadv1.Drill) {
	v := d.GetVerdict()
	p.line("Reconnected: %d of %d, the last after %s", d.GetReconnected(), d.GetParticipants(), durationText(v.GetRecoveryTime()))
	p.line("Requests during the outage: %d total, %d failed at an instance, %d unroutable; oldest cached endpoint list: %s",
		v.GetCalls(), v.GetFailed(), v.GetUnroutable(), durationText(v.GetMaxStaleness()))
	p.line("Gateways and clients checked: %d; least recently seen: %s ago", v.GetRoutersChecked(), durationText(v.GetMaxLastSeenAge()))
	printDrillClients(p, d.GetRouters())
	for _, n := range v.GetNotes() {
		p.line("note: %s", alertText(n))
	}
	for _, a := range v.GetViolations() {
		p.line("%s", p.colorize(red, "violation: "+alertText(a)))
	}
	switch {
	case v.GetPassed():
		p.line("%s", p.colorize(green, "Drill passed: the outage caused no request failures, and all gateways and clients recovered."))
	case len(v.GetViolations()) == 0:
		p.line("Drill inconclusive.")
	default:
		p.line("%s", p.colorize(red, "Drill failed."))
	}
}

// maxDrillRows limits the clients listed in a drill report. JSON and YAML output lists them all.
const maxDrillRows = 20

func printDrillClients(p *printer, clients []*fairleadv1.DrillRouter) {
	shown := clients[:min(len(clients), maxDrillRows)]
	printList(p, "CLIENT RECONNECTED SERVICES ROUTES LAST-SEEN VIOLATIONS", "", shown, func(r *fairleadv1.DrillRouter) []string {
		views := fmt.Sprintf("%d of %d current", r.GetCurrent(), r.GetServices())
		if r.GetServices() == 0 {
			views = "-"
		}
		violations := wire.MapSlice(r.GetViolations(), (*fairleadv1.Condition).GetMessage)
		return []string{
			r.GetRole() + "/" + r.GetName(), fmt.Sprintf("%d of %d", r.GetAfter(), r.GetBefore()), views, cmp.Or(r.GetServing(), "-"),
			durationText(r.GetLastSeenAge()), orDash(strings.Join(violations, " ")),
		}
	})
	printIfSet(p, "%d more not shown; use -o json to list all", len(clients)-len(shown))
}

type drillEndCmd struct{}

func (cmd *drillEndCmd) Run(c *invocation, cl *client) error {
	if _, err := cl.StopDrill(c.ctx, &fairleadv1.StopDrillRequest{}); err != nil {
		return apiError(err)
	}
	if c.out.isTable() {
		c.out.line("Control plane resumed.")
	}
	return nil
}
