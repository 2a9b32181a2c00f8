package cli

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type drillRebuildCmd struct{}

// Run runs a rebuild drill, and exits with ExitFailed or ExitInconclusive unless it passes.
func (cmd *drillRebuildCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.rebuild.RunRebuildDrill(c.ctx, &fairleadv1.RunRebuildDrillRequest{})
	if err != nil {
		return apiError(err)
	}
	report := resp.GetReport()
	if err := printMessage(c.out, report, c.out.printRebuildReport); err != nil {
		return err
	}
	switch report.GetResult() {
	case "passed":
		return nil
	case "inconclusive":
		return exitError{ExitInconclusive}
	}
	return exitError{ExitFailed}
}

var rebuildDrillReasons = map[string]string{
	"VerdictsDiffer":    "a new leader would arrive at other verdicts. Run `fairlead recompute --dry-run`.",
	"TooSlow":           "the rebuild missed its objective. Check the latency of the store and the bucket, and the leader's CPU.",
	"NoInstances":       "there are no running instances to compare.",
	"TooLittleEvidence": "the bucket has too little readable evidence. Check `fairlead alerts`, and retry in a few minutes.",
	"StoreUnavailable":  "the store did not respond. Check `fairlead alerts`.",
}

func (p *printer) printRebuildReport(r *fairleadv1.RebuildDrillReport) {
	if r.GetCoverage().GetSeconds() > 0 || r.GetCoverage().GetError() != "" {
		p.line("Rebuild time: %s (objective: %s)", durationText(r.GetDuration()), shortDuration(r.GetObjective().AsDuration()))
		p.printCoverage(r.GetCoverage())
		p.line("Instances compared: %d; differences: %d", r.GetCompared(), r.GetDifferenceCount())
	}
	p.printSkipped("Not compared", r.GetSkipped())
	p.printVerdictDifferences(r.GetDifferences(), int(r.GetDifferenceCount()))
	if r.GetResult() == "passed" {
		p.line("%s", p.colorize(green, "Drill passed: the store and the bucket reproduce the live verdicts."))
		return
	}
	p.line("%s", p.colorize(red, "Drill "+r.GetResult()+": "+cmp.Or(rebuildDrillReasons[r.GetReason()], r.GetReason())))
}

type drillListCmd struct{}

func (cmd *drillListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.rebuild.ListRebuildDrills, &fairleadv1.ListRebuildDrillsRequest{}, func(m *fairleadv1.ListRebuildDrillsResponse) {
		c.out.printDrillSchedule(m.GetSchedule())
		var rows [][]string
		for _, r := range m.GetReports() {
			rows = append(rows, []string{
				formatTime(r.GetStartedAt()), cmp.Or(r.GetRequestedBy(), "(schedule)"), r.GetResult(), durationText(r.GetDuration()),
				fmt.Sprint(r.GetCompared()), fmt.Sprint(r.GetDifferenceCount()), coverageText(r.GetCoverage()), orDash(r.GetReason()),
			})
		}
		if len(rows) == 0 {
			c.out.line("No rebuild drill has finished yet. To run one now: fairlead cluster drill rebuild")
			return
		}
		c.out.printTable("STARTED BY RESULT DURATION COMPARED DIFFERENCES EVIDENCE REASON", rows)
		if latest := m.GetReports()[0]; latest.GetResult() != "passed" {
			c.out.line("\nLatest drill:")
			c.out.printRebuildReport(latest)
		}
	})
}

func (p *printer) printDrillSchedule(s *fairleadv1.RebuildDrillSchedule) {
	if s.GetInterval() == nil {
		p.line("Scheduled rebuild drills are off.")
	} else {
		p.line("Rebuild drills run every %s. Next: %s", shortDuration(s.GetInterval().AsDuration()), formatTimeToMinute(s.GetNextAt()))
	}
	if s.GetRunning() {
		p.line("A drill is running.")
	}
}

type drillScheduleCmd struct {
	Interval string `arg:"" help:"Time between drills, from 10m to 90d, or off. A new cluster uses 24h."`
}

func (cmd *drillScheduleCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.SetRebuildDrillScheduleRequest{Off: cmd.Interval == "off"}
	if !req.Off {
		d, err := parseDuration(cmd.Interval)
		if err != nil {
			return errcode.New(errcode.Invalid, "use an interval such as 12h or 7d, or off", "invalid interval %q", cmd.Interval)
		}
		req.Interval = durationpb.New(d)
	}
	return callAndPrint(c, cl.rebuild.SetRebuildDrillSchedule, req, func(m *fairleadv1.SetRebuildDrillScheduleResponse) {
		c.out.printDrillSchedule(m.GetSchedule())
	})
}
