package cli

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
)

type failoverCmd struct {
	Start   failoverStartCmd   `cmd:"" help:"Move traffic away from a zone or region; exit 4 if some services have nowhere to go."`
	Restore failoverRestoreCmd `cmd:"" help:"Return traffic to a zone or region in steps."`
	Confirm failoverConfirmCmd `cmd:"" help:"Take the last step of a shift-back, to 100%."`
	Status  failoverStatusCmd  `cmd:"" help:"Show evacuations, and what each is waiting for."`
}

type failoverTargetFlags struct {
	Zone   string `placeholder:"NAME" help:"A zone of this region."`
	Region string `placeholder:"NAME" help:"This region or a peer. Naming a peer affects only the traffic that this region sends to it."`
}

func (f failoverTargetFlags) target() shiftback.Target { return shiftback.Target(f) }

// defaultFailoverWait limits --wait if it has no value.
const defaultFailoverWait = 30 * time.Minute

type failoverStartCmd struct {
	failoverTargetFlags
	Reason string   `required:"" placeholder:"TEXT" help:"Why the evacuation is needed. It is recorded in the audit log."`
	DryRun bool     `help:"Check the request and list the services that would not move, without changing anything."`
	Force  bool     `help:"Evacuate a region even if the peers that last admitted traffic are disconnected."`
	Wait   waitFlag `xor:"wait" help:"Wait until clients acknowledge the change or time out, as by default. A duration after the flag limits the wait. Default: 30m."`
	NoWait bool     `xor:"wait" help:"Return without waiting for clients."`
	signalKeyFlag
	Automatic bool `help:"With --signal-key: a program made this decision, so the shift-back needs no confirmation."`
}

func (cmd *failoverStartCmd) Run(c *invocation) error {
	switch {
	case cmd.SignalKey != "" && (cmd.DryRun || cmd.Force || cmd.Wait.set):
		return errcode.New(errcode.Invalid, "to check the locations, run `fairlead region signal show KEY`",
			"--dry-run, --force and --wait do not apply to --signal-key")
	case cmd.SignalKey != "":
		return cmd.writeSignal(c, cmd.target(), federation.RegionSignal{Off: true, Automatic: cmd.Automatic, Reason: cmd.Reason})
	case cmd.Automatic:
		return errcode.New(errcode.Invalid, "omit --automatic, or add --signal-key", "--automatic needs --signal-key")
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	resp, err := cl.StartFailover(c.ctx, &fairleadv1.StartFailoverRequest{
		Zone: cmd.Zone, Region: cmd.Region, Reason: cmd.Reason, DryRun: cmd.DryRun, Force: cmd.Force,
	})
	if err != nil {
		return apiError(err)
	}
	if !cmd.NoWait && !cmd.DryRun {
		resp.Evacuation, err = waitForEvacuation(c, cl, resp.GetEvacuation(), cmd.Wait.limit, func(e *fairleadv1.EvacuationStatus) (bool, error) {
			if e.GetPhase() != string(shiftback.Evacuated) {
				return false, errcode.New(errcode.Superseded, "run `fairlead region failover status`", "a shift-back to %s has begun", cmd.target())
			}
			return e.GetWaitingFor().GetReason() != string(shiftback.WaitAcknowledgements), nil
		})
		if err != nil {
			return err
		}
	}
	// A service without a failover policy was never meant to leave its region.
	stuck := slices.ContainsFunc(resp.GetStaying(), func(s *fairleadv1.Condition) bool { return s.GetReason() != string(shiftback.StaysWithoutPolicy) })
	incomplete := exitIf(stuck && !cmd.NoWait, ExitInconclusive)
	return printOutcome(c.out, resp, incomplete, func(m *fairleadv1.StartFailoverResponse) {
		switch {
		case cmd.DryRun:
			c.out.line("Would evacuate %s. Nothing was changed.", cmd.target())
		case !cmd.NoWait:
			c.out.line("Evacuated %s.", cmd.target())
		default:
			c.out.line("Evacuating %s.", cmd.target())
		}
		if len(m.GetStaying()) > 0 {
			c.out.line("These services do not move:")
		}
		printMessages(c.out, "  ", m.GetStaying())
		if !cmd.DryRun {
			c.out.line("To return its traffic: fairlead region failover restore %s", cmd.target().Flag())
		}
	})
}

type failoverRestoreCmd struct {
	failoverTargetFlags
	Steps []int32 `placeholder:"10,25,50" help:"Percentages of the usual traffic to admit before 100. Default: the control plane's --shift-back-steps."`

	StepInterval *time.Duration `placeholder:"60s" help:"How long each step must be healthy. Default: the control plane's --shift-back-interval."`
	Force        bool           `help:"Do not pause for errors, unhealthy instances or a disconnected peer."`
	Wait         waitFlag       `xor:"wait" help:"Wait until the shift-back is complete or needs confirmation, as by default. A duration after the flag limits the wait. Default: 30m."`
	NoWait       bool           `xor:"wait" help:"Return without waiting for the steps."`
	signalKeyFlag
}

func (cmd *failoverRestoreCmd) Run(c *invocation) error {
	switch {
	case cmd.SignalKey != "" && (cmd.Steps != nil || cmd.StepInterval != nil || cmd.Force || cmd.Wait.set):
		return errcode.New(errcode.Invalid, "omit them; the region's control plane sets the pace",
			"--steps, --step-interval, --force and --wait do not apply to --signal-key")
	case cmd.SignalKey != "":
		return cmd.writeSignal(c, cmd.target(), federation.RegionSignal{})
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	req := &fairleadv1.RestoreFailoverRequest{Zone: cmd.Zone, Region: cmd.Region, Steps: cmd.Steps, Force: cmd.Force}
	if cmd.StepInterval != nil {
		if *cmd.StepInterval == 0 { // the API would select the default
			return errcode.New(errcode.Invalid, "use a duration from 1s to 24h", "step interval 0s is out of range")
		}
		req.StepInterval = durationpb.New(*cmd.StepInterval)
	}
	resp, err := cl.RestoreFailover(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	if !cmd.NoWait {
		if resp.Evacuation, err = waitForShiftBack(c, cl, resp.GetEvacuation(), cmd.Wait.limit); err != nil {
			return err
		}
	}
	return printMessage(c.out, resp, func(m *fairleadv1.RestoreFailoverResponse) {
		e := m.GetEvacuation()
		if e == nil {
			c.out.line("The shift-back to %s is complete.", cmd.target())
			return
		}
		c.out.line("%s", evacuationProgress(e))
		if cmd.NoWait {
			c.out.line("Steps: %s, at least %s each. To follow them: fairlead region failover status",
				stepsText(e), shortDuration(e.GetStepInterval().AsDuration()))
		}
	})
}

// waitForShiftBack prints each step until the shift-back needs confirmation. It returns nil if the
// shift-back is complete.
func waitForShiftBack(c *invocation, cl *client, e *fairleadv1.EvacuationStatus, timeout time.Duration) (*fairleadv1.EvacuationStatus, error) {
	var shown *fairleadv1.EvacuationStatus
	return waitForEvacuation(c, cl, e, timeout, func(e *fairleadv1.EvacuationStatus) (bool, error) {
		switch {
		case e == nil, e.GetPhase() == string(shiftback.AwaitingConfirmation):
			return true, nil
		case e.GetPhase() == string(shiftback.Evacuated):
			return false, errcode.New(errcode.Superseded, "run `fairlead region failover status`", "%s was evacuated again", evacuationTarget(e))
		case c.out.isTable() && (e.GetPhase() != shown.GetPhase() || e.GetAdmitPercent() != shown.GetAdmitPercent()):
			shown = e
			sanitizeFields(e)
			c.out.line("%s", evacuationProgress(e))
		}
		return false, nil
	})
}

// waitForEvacuation polls an evacuation until done returns true or an error, and returns its last
// status. That is nil once the evacuation has ended. The wait outlasts a change of leader.
func waitForEvacuation(c *invocation, cl *client, e *fairleadv1.EvacuationStatus, timeout time.Duration,
	done func(*fairleadv1.EvacuationStatus) (bool, error),
) (*fairleadv1.EvacuationStatus, error) {
	target, deadline := evacuationTarget(e), time.Now().Add(cmp.Or(timeout, defaultFailoverWait))
	for {
		if finished, err := done(e); finished || err != nil {
			return e, err
		}
		if time.Now().After(deadline) || !retry.Sleep(c.ctx, 200*time.Millisecond) {
			return e, errcode.New(errcode.Timeout, "it continues in the background; run `fairlead region failover status`",
				"stopped waiting: %s", evacuationProgress(e))
		}
		resp, err := cl.GetFailoverStatus(c.ctx, &fairleadv1.GetFailoverStatusRequest{})
		if isUnreachable(err) || errcode.CodeOf(err) == errcode.Unavailable {
			continue
		} else if err != nil {
			return e, apiError(err)
		}
		all := resp.GetEvacuations()
		e = nil
		if i := slices.IndexFunc(all, func(e *fairleadv1.EvacuationStatus) bool { return evacuationTarget(e) == target }); i >= 0 {
			e = all[i]
		}
	}
}

func evacuationTarget(e *fairleadv1.EvacuationStatus) shiftback.Target {
	return shiftback.Target{Zone: e.GetZone(), Region: e.GetRegion()}
}

// evacuationProgress returns text such as "zone a: restoring at 10%".
func evacuationProgress(e *fairleadv1.EvacuationStatus) string {
	target, percent, waiting := evacuationTarget(e), e.GetAdmitPercent(), e.GetWaitingFor().GetMessage()
	switch shiftback.Phase(e.GetPhase()) {
	case shiftback.Paused:
		return fmt.Sprintf("%s: paused at %d%%: %s", target, percent, waiting)
	case shiftback.AwaitingConfirmation:
		return fmt.Sprintf("%s: healthy at %d%%; waiting for %s", target, percent, waiting)
	default:
		return fmt.Sprintf("%s: %s at %d%%", target, e.GetPhase(), percent)
	}
}

func stepsText(e *fairleadv1.EvacuationStatus) (text string) {
	for _, step := range e.GetSteps() {
		text += fmt.Sprintf("%d%%, ", step)
	}
	if e.GetManual() {
		return text + "then 100% on confirmation"
	}
	return text + "100%"
}

type failoverConfirmCmd struct{ failoverTargetFlags }

func (cmd *failoverConfirmCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.ConfirmFailover, &fairleadv1.ConfirmFailoverRequest{Zone: cmd.Zone, Region: cmd.Region},
		func(m *fairleadv1.ConfirmFailoverResponse) {
			c.out.line("The shift-back to %s is complete.", shiftback.Target{Zone: m.GetZone(), Region: m.GetRegion()})
		})
}

type failoverStatusCmd struct{}

// failoverEventsShown limits the events in the text output.
const failoverEventsShown = 10

func (*failoverStatusCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.GetFailoverStatus, &fairleadv1.GetFailoverStatusRequest{}, func(m *fairleadv1.GetFailoverStatusResponse) {
		printEvacuations(c.out, m.GetEvacuations())
		section := func(heading string, rows [][]string) {
			if len(rows) > 0 {
				c.out.line("")
				c.out.printTable(heading, rows)
			}
		}
		var peers, signal, events [][]string
		for _, p := range m.GetPeers() {
			peers = append(peers, []string{p.GetRegion(), yesNo(p.GetConnected()), fmt.Sprintf("%d%%", p.GetAdmitPercent())})
		}
		section("PEER CONNECTED ADMITS", peers)
		for _, s := range m.GetSignal() {
			state := "on"
			if s.GetOff() {
				state = "off"
			}
			signal = append(signal, []string{s.GetRegion(), state, fmt.Sprint(m.GetSignalSequence()), orDash(s.GetActor()), orDash(s.GetReason())})
		}
		section("REGION SIGNAL SEQUENCE BY REASON", signal)
		for _, e := range m.GetEvents()[max(0, len(m.GetEvents())-failoverEventsShown):] {
			events = append(events, []string{formatTime(e.GetSince()), e.GetMessage()})
		}
		section("TIME EVENT", events)
	})
}

func printEvacuations(p *printer, all []*fairleadv1.EvacuationStatus) {
	if len(all) == 0 {
		p.line("This region has no evacuations.")
		return
	}
	printRows(p, "TARGET PHASE ADMITS AGE BY REASON", all, func(e *fairleadv1.EvacuationStatus) []string {
		return []string{
			evacuationTarget(e).String(), e.GetPhase(), fmt.Sprintf("%d%%", e.GetAdmitPercent()), durationText(e.GetAge()), e.GetActor(), e.GetReason(),
		}
	})
	p.line("")
	for _, e := range all {
		state := "is waiting for"
		if e.GetPhase() == string(shiftback.Paused) {
			state = "is paused:"
		}
		p.line("%s %s %s", evacuationTarget(e), state, e.GetWaitingFor().GetMessage())
	}
}
