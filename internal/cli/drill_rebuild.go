package cli

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type drillRebuildCmd struct{}

// Run runs a rebuild drill, and exits with ExitFailed or ExitInconclusive unless it passes.
func (cmd *drillRebuildCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.rebuild.RunRebuildDrill(c.ctx, &fairleadv1.RunRebuildDrillRequest{})
	if err != nil {
		return apiError(err)
	}
	result := resp.GetReport().GetResult()
	outcome := cmp.Or(exitIf(result == "inconclusive", ExitInconclusive), exitIf(result != "passed", ExitFailed))
	return printOutcome(c.out, resp.GetReport(), outcome, withPrinter(c.out, printRebuildReport))
}

var rebuildDrillReasons = map[string]string{
	"VerdictsDiffer":    "a new leader would arrive at other verdicts. Run `fairlead discovery recompute --dry-run`.",
	"TooSlow":           "the rebuild missed its objective. Check the latency of the store and the bucket, and the leader's CPU.",
	"NoInstances":       "there are no running instances to compare.",
	"TooLittleEvidence": "the bucket has too little readable evidence. Check `fairlead alerts`, and retry in a few minutes.",
	"StoreUnavailable":  "the store did not respond. Check `fairlead alerts`.",
}

func printRebuildReport(p *printer, r *fairleadv1.RebuildDrillReport) {
	if total := r.GetDuration(); total.AsDuration() > 0 {
		basis := "computed from the rate limit"
		if r.GetReconnectionMeasured() {
			basis = "measured when this leader took over"
		}
		p.line("Recovery time: %s (objective: %s)", durationText(total), shortDuration(r.GetObjective().AsDuration()))
		p.line("  election: %s", durationText(r.GetElection()))
		p.line("  rebuild: %s", durationText(durationpb.New(total.AsDuration()-r.GetElection().AsDuration()-r.GetReconnection().AsDuration())))
		p.line("  reconnection: %s (%s)", durationText(r.GetReconnection()), basis)
	}
	if r.GetCoverage().GetSeconds() > 0 || r.GetCoverage().GetError() != "" {
		printCoverage(p, r.GetCoverage())
		p.line("Instances compared: %d; differences: %d", r.GetCompared(), r.GetDifferenceCount())
	}
	printSkipped(p, "Not compared", r.GetSkipped())
	printVerdictDifferences(p, r.GetDifferences(), int(r.GetDifferenceCount()))
	if r.GetResult() == "passed" {
		p.line("%s", p.colorize(green, "Drill passed: the store and the bucket reproduce the live verdicts."))
		return
	}
	p.line("%s", p.colorize(red, "Drill "+r.GetResult()+": "+cmp.Or(rebuildDrillReasons[r.GetReason()], r.GetReason())))
}

type drillListCmd struct{}

func (cmd *drillListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.rebuild.ListRebuildDrills, &fairleadv1.ListRebuildDrillsRequest{}, func(m *fairleadv1.ListRebuildDrillsResponse) {
		printDrillSchedule(c.out, m.GetSchedule())
		const heading = "STARTED BY RESULT DURATION COMPARED DIFFERENCES EVIDENCE REASON"
		const ifEmpty = "No rebuild drill has finished yet. To run one now: fairlead cluster drill rebuild"
		printList(c.out, heading, ifEmpty, m.GetReports(), func(r *fairleadv1.RebuildDrillReport) []string {
			return []string{
				formatTime(r.GetStartedAt()), cmp.Or(r.GetRequestedBy(), "(schedule)"), r.GetResult(), durationText(r.GetDuration()),
				fmt.Sprint(r.GetCompared()), fmt.Sprint(r.GetDifferenceCount()), coverageText(r.GetCoverage()), orDash(r.GetReason()),
			}
		})
		if all := m.GetReports(); len(all) > 0 && all[0].GetResult() != "passed" {
			c.out.line("\nLatest drill:")
			printRebuildReport(c.out, all[0])
		}
	})
}

func printDrillSchedule(p *printer, s *fairleadv1.RebuildDrillSchedule) {
	if s.GetInterval() == nil {
		p.line("Scheduled rebuild drills are off.")
	} else {
		p.line("Rebuild drills run every %s. Next: %s", shortDuration(s.GetInterval().AsDuration()), formatTimeToMinute(s.GetNextAt()))
	}
	if s.GetRunning() {
		p.line("A drill is running.")
	}
}
